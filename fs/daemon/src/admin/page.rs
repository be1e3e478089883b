//! The status page of `--metrics`, and the document that it polls.
//!
//! Anyone who reaches the port may read both. The document therefore copies only listed fields of the status, and removes paths from
//! its sentences.

use crate::api;
use crate::node::rates::{History, Rates};
use crate::node::status::document::{Node, Osd};
use crate::node::{Audience, LocalNode, Status, causes};
use holdfast_fs_node::Severity;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_proto::disks::Drive;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub const HTML: &str = include_str!("page/index.html");
pub const SCRIPT: &str = include_str!("page/status.js");
pub const STYLE: &str = include_str!("page/status.css");
pub const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:";

const HIDDEN: &str = "(path hidden)";

/// Without a leader the page lists no clients. The leader measures for half a second.
const CLIENTS_TIMEOUT: Duration = Duration::from_secs(3);
/// The page lists the busiest clients and the fullest directory quotas, up to this many of each.
const ROWS_MAX: usize = 20;

/// Where the page gets what the status lacks.
pub(crate) enum Source {
    Node(Arc<LocalNode>),
    /// A remote mount knows only its own rates.
    Mount(Arc<History>),
}

/// The page's heading. Unlike the health of a [`Status`], that of a remote mount can be `unknown`.
#[derive(Serialize, Deserialize)]
struct Process {
    health: String,
    release: String,
    node: Option<u64>,
    code: Option<String>,
    bucket: Option<String>,
}

impl Source {
    pub async fn document(&self, status: impl Future<Output = Value>) -> serde_json::Result<Value> {
        let node = match self {
            Source::Node(node) => node,
            Source::Mount(history) => return document(&status.await, &[], Vec::new(), Rates::of([Some(history.samples())])),
        };
        let clients = tokio::time::timeout(CLIENTS_TIMEOUT, node.call(api::ListClientsRequest {}));
        let (status, clients, rates) = futures::join!(status, clients, Rates::of_cluster(node));
        let clients = clients.ok().and_then(Result::ok).unwrap_or_default().clients;
        document(&status, &node.storage.osds.layout().dirs, clients, rates)
    }
}

/// The places of the cluster and the directories above them, if they have a space. A longer path comes before its prefixes.
fn paths_with_spaces<'a>(osds: &'a [Osd], dirs: &'a [PathBuf]) -> Vec<&'a str> {
    let places = osds.iter().map(|osd| Path::new(&osd.path)).chain(dirs.iter().map(PathBuf::as_path));
    let mut paths =
        Vec::from_iter(places.flat_map(Path::ancestors).filter_map(Path::to_str).filter(|path| path.contains(char::is_whitespace)));
    paths.sort_by_key(|path| Reverse(path.len()));
    paths
}

/// Replaces the path of an OSD with words, unless it is only the start of a longer path.
fn with_disk_names(sentence: &str, osds: &[Osd]) -> String {
    let mut padded = format!(" {sentence} ");
    for Osd { id, path, .. } in osds.iter().filter(|osd| !osd.path.is_empty() && sentence.split([' ', ':']).any(|word| word == osd.id)) {
        let name = if sentence.starts_with(&format!("{id} ")) { "its disk".into() } else { format!("the disk of {id}") };
        for end in [' ', ':', ','] {
            padded = padded.replace(&format!(" {path}{end}"), &format!(" {name}{end}"));
        }
    }
    padded.trim().into()
}

/// Hides the `known` paths and every word that has a slash, which also covers URLs.
fn without_paths(sentence: &str, known: &[&str]) -> String {
    let sentence = known.iter().fold(sentence.to_string(), |sentence, path| sentence.replace(path, "/"));
    let hide = |word: &str| match word.contains('/') && !matches!(word.trim_start_matches('('), "Input/output" | "I/O") {
        true => format!("{HIDDEN}{}", &word[word.trim_end_matches([',', ':', ';', ')']).len()..]),
        false => word.to_string(),
    };
    Vec::from_iter(sentence.split(' ').map(hide)).join(" ")
}

/// The model and the last four characters of the serial number. The by-id name would reveal the rest.
fn drive_label(drive: &Drive) -> Option<String> {
    let end = drive.serial.as_ref().and_then(|serial| serial.get(serial.len().saturating_sub(4)..)).map(|end| format!("…{end}"));
    drive.model.clone().into_iter().chain(end).reduce(|model, end| format!("{model} {end}"))
}

fn busiest_clients(mut clients: Vec<api::Client>) -> Value {
    clients.sort_by_key(|c| Reverse(c.read_bytes_per_s.unwrap_or(0).saturating_add(c.written_bytes_per_s.unwrap_or(0))));
    let row = |c: &api::Client| {
        // A client chooses its own host name.
        let host = c.host.as_ref().or(c.address.as_ref()).map(|host| without_paths(host, &[]));
        json!({ "session": c.session, "kind": c.kind, "host": host, "bucket": c.bucket, "calls_per_s": c.calls_per_s,
                "read_bytes_per_s": c.read_bytes_per_s, "written_bytes_per_s": c.written_bytes_per_s })
    };
    json!({ "count": clients.len(), "busiest": Value::from_iter(clients.iter().take(ROWS_MAX).map(row)) })
}

/// `dirs` are the data directories of this process.
fn document(json: &Value, dirs: &[PathBuf], clients: Vec<api::Client>, rates: Rates) -> serde_json::Result<Value> {
    let status = Status::deserialize(json)?;
    let known = paths_with_spaces(&status.osds, dirs);
    let public = |sentence: &str| without_paths(&with_disk_names(sentence, &status.osds), &known);

    let mut causes = causes(status.verdict.conditions.iter().filter(|found| found.severity != Severity::Note), &status, Audience::Public);
    for cause in &mut causes {
        cause.text = public(&cause.text);
        cause.details = cause.details.iter().map(|detail| public(detail)).collect();
    }

    let sentences = |severities: &[Severity]| {
        let wanted =
            severities.iter().flat_map(|severity| status.verdict.conditions.iter().filter(move |found| found.severity == *severity));
        Value::from_iter(wanted.map(|found| public(&found.text)))
    };
    let node = |Node { entry, release, zone, .. }: &Node| {
        json!({ "id": entry.id, "host": entry.host, "state": entry.state, "voter": entry.voter, "leader": entry.leader,
                "release": release.release, "zone": zone })
    };
    let osd = |osd @ Osd { id, host, free, space, device_class, drives, .. }: &Osd| {
        // The allocated bytes count as used, as in `holdfast status`. The status field `used` counts whole segments.
        json!({ "id": id, "host": host, "state": osd.shown_state(), "used": space.allocated, "free": free, "total": space.total,
                "saved": space.saved, "device_class": device_class, "drives": Value::from_iter(drives.iter().filter_map(drive_label)) })
    };
    let bucket = |b: api::Bucket| {
        json!({ "name": b.name, "code": b.code, "shape": b.shape, "bytes": b.bytes, "files": b.files, "quota": b.quota,
                "versions": b.versions,
                "marks": b.marks })
    };
    let quota = |q: &api::Quota| json!({ "bucket": q.bucket, "bytes": q.bytes, "files": q.files, "quota": q.quota });
    let replica = |r: &api::Replica| {
        let verified_ns = r.verified.as_ref().and_then(|verified| verified.ended_ns);
        json!({ "bucket": r.bucket, "state": r.state, "synced_ns": r.synced_ns, "verified_ns": verified_ns })
    };

    Ok(json!({
        "process": Process::deserialize(json)?,
        "reasons": sentences(&[Severity::Failed, Severity::Degraded, Severity::Ok]),
        "warnings": sentences(&[Severity::Warning]),
        "causes": causes,
        "space": status.space,
        "tolerance": status.tolerance,
        "zone_tolerance": status.zone_tolerance,
        "repair": status.repair,
        "nodes": Value::from_iter(status.nodes.iter().map(node)),
        "osds": Value::from_iter(status.osds.iter().map(osd)),
        "buckets": Value::from_iter(api::Bucket::all_in(json).into_iter().map(bucket)),
        "directory_quotas": Value::from_iter(status.quotas.iter().flatten().filter(|q| q.path != "/").take(ROWS_MAX).map(quota)),
        "snapshots": status.snapshots,
        "backups": status.backups,
        "replicas": Value::from_iter(status.replicas.iter().map(replica)),
        "scrub": status.scrub,
        "clients": busiest_clients(clients),
        "rates": rates,
        // Ages must not depend on the viewer's clock.
        "now_ns": RealClock.wall_ns(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_come_first_and_keep_the_name_of_their_error() {
        let status = json!({
            "health": "failed", "release": "0.5.0",
            "conditions": [
                { "code": "", "severity": "degraded", "text": "slow" },
                { "code": "", "severity": "failed", "text": "Input/output/file: Input/output error" },
            ],
        });
        let shown = document(&status, &[], Vec::new(), Rates::of([])).unwrap();
        assert_eq!(shown["reasons"], json!(["(path hidden): Input/output error", "slow"]));
    }

    #[test]
    fn the_document_has_the_zone_tolerance_and_the_classes() {
        let status = json!({
            "health": "ok", "release": "0.4.0",
            "zone_tolerance": { "data": 1, "metadata": 0 },
            "osds": [{ "id": "osd.1", "device_class": "hdd" }],
        });
        let shown = document(&status, &[], Vec::new(), Rates::of([])).unwrap();
        assert_eq!(shown["zone_tolerance"], status["zone_tolerance"]);
        assert_eq!(shown["osds"][0]["device_class"], "hdd");
    }

    #[test]
    fn the_document_has_no_path_even_with_spaces_in_it() {
        let status = json!({
            "health": "degraded", "release": "0.3.0",
            "conditions": [
                { "code": "", "severity": "degraded", "text": "osd.1 is lost: /mnt/my private disk/osd.1: no such file" },
                { "code": "", "severity": "degraded", "text": "/mnt/a private device/meta, which keeps it, hangs" },
                { "code": "", "severity": "warning", "text": "s3://private/prefix is slow (http://private:9000)" },
            ],
            "osds": [{ "id": "osd.1", "path": "/mnt/my private disk/osd.1", "why": "private" }],
            "mounts": ["/private"],
            "quotas": [{ "bucket": "home", "path": "/private", "bytes": 1 }],
        });
        let client = api::Client { token_name: Some("private".into()), ..Default::default() };
        let shown = document(&status, &["/mnt/a private device".into()], vec![client], Rates::of([])).unwrap();
        assert_eq!(shown["reasons"], json!(["osd.1 is lost: its disk: no such file", "(path hidden), which keeps it, hangs"]));
        assert!(!shown.to_string().contains("private"), "{shown}");
    }
}
