//! Groups the conditions of the status by their cause, for people. A line names what has failed, what is at risk and the remedy.
//!
//! Every condition stays visible, as a line or as a detail. Nothing is folded below a line of lesser severity.

#[cfg(test)]
mod tests;

use super::document::{Osd, Status};
use holdfast_fs_node::{Circumstances, Finding, Remedy, Severity};
use serde::Serialize;
use std::path::Path;

const DATA_FAILURES: [&str; 3] = ["StripesUnreadable", "BucketCodeExceeded", "DefaultCodeExceeded"];
/// Any missing disk or host causes these.
const REDUNDANCY: [&str; 6] =
    ["TooFewOsds", "RedundancyUnchecked", "StripesIncomplete", "StripesDegraded", "StripesInRepair", "StripesWithoutTarget"];
/// These name a directory, and follow from the loss of its disk.
const METADATA_COPIES: [&str; 3] = ["LogCopyBehind", "MetadataDirectoryMissing", "ReplicaStopped"];

#[derive(Debug, Serialize)]
pub struct Cause {
    pub severity: Severity,
    /// The start of `text`, without the risk and the remedy.
    #[serde(skip)]
    pub summary: String,
    pub text: String,
    /// The sentences of the conditions that the line stands for.
    pub details: Vec<String>,
}

impl Cause {
    fn plain(found: &Finding) -> Self {
        Cause { severity: found.severity, summary: found.text.clone(), text: found.text.clone(), details: Vec::new() }
    }
}

#[derive(Clone, Copy, PartialEq)]
pub enum Audience {
    Operator,
    /// The line of a disk names neither its drive nor its path.
    Public,
}

/// The OSDs of one drive that have the same remedy.
struct Disk<'a> {
    remedy: Remedy,
    osds: Vec<&'a Osd>,
    findings: Vec<&'a Finding>,
}

/// The gravest cause comes first. `conditions` may be older than `status`, which supplies the drives and the tolerance.
pub fn causes<'a>(conditions: impl IntoIterator<Item = &'a Finding>, status: &'a Status, audience: Audience) -> Vec<Cause> {
    let mut rest = Vec::from_iter(conditions);
    let mut causes = Vec::new();
    if let Some(found) = take(&mut rest, &["NoLeader"]).first() {
        causes.push(Cause { details: texts(&take(&mut rest, &["NodeDown"])), ..Cause::plain(found) });
    }

    let failures = take(&mut rest, &DATA_FAILURES);
    if let [first, others @ ..] = &failures[..] {
        let text = format!("{}; `holdfast admin unreadable` lists the affected files", first.text);
        causes.push(Cause { text, details: texts(others), ..Cause::plain(first) });
    }

    let has_failed = !failures.is_empty() || status.verdict.conditions.iter().any(|found| DATA_FAILURES.contains(&found.code.as_str()));
    let risk = if has_failed { "data may be unreadable".into() } else { risk(status) };
    for found in take(&mut rest, &["NodeDown"]) {
        causes.push(down_node(found, &mut rest, &risk, has_failed));
    }
    for mut disk in take_disks(&mut rest, status) {
        let copies = Vec::from_iter(rest.extract_if(.., |found| disk.explains(found)));
        disk.findings.extend(copies);
        causes.push(disk.describe(&risk, has_failed, audience));
    }

    if let Some(first) = causes.first_mut() {
        first.details.extend(texts(&take(&mut rest, &REDUNDANCY)));
    }
    causes.extend(rest.into_iter().map(Cause::plain));

    let order = [Severity::Failed, Severity::Degraded, Severity::Ok, Severity::Warning, Severity::Note];
    causes.sort_by_key(|cause| order.iter().position(|severity| *severity == cause.severity));
    causes
}

/// Removes the conditions with these codes, and returns them in that order.
fn take<'a>(rest: &mut Vec<&'a Finding>, codes: &[&str]) -> Vec<&'a Finding> {
    let mut taken = Vec::new();
    for code in codes {
        taken.extend(rest.extract_if(.., |found| found.code == *code));
    }
    taken
}

fn texts(findings: &[&Finding]) -> Vec<String> {
    findings.iter().map(|found| found.text.clone()).collect()
}

fn subject(found: &Finding) -> String {
    found.about.subject.clone().unwrap_or_default()
}

fn risk(status: &Status) -> String {
    let is_unchecked = status.verdict.conditions.iter().any(|found| matches!(found.code.as_str(), "RedundancyUnchecked" | "NoLeader"));
    let Some(tolerance) = status.tolerance.filter(|_| !is_unchecked) else { return "the remaining redundancy is not known yet".into() };
    let has_hosts = !status.nodes.is_empty();
    // An external backend has its own redundancy.
    let data = status.more["store"].is_null().then_some(("data", tolerance.data));
    let metadata = (has_hosts || status.etcd.is_none()).then_some(("metadata", tolerance.metadata));
    let weakest = data.into_iter().chain(metadata).min_by_key(|(_, left)| (left.disks, left.hosts));
    let (kind, left) = weakest.unwrap_or(("data", tolerance.data));
    match left.disks {
        0 => format!("one more failure can make the {kind} unavailable"),
        1 => "the cluster survives 1 more disk failure".into(),
        disks => format!("the cluster survives {disks} more disk failures"),
    }
}

fn down_node(found: &Finding, rest: &mut Vec<&Finding>, risk: &str, has_failed: bool) -> Cause {
    let is_its_note =
        |note: &mut &Finding| matches!(note.code.as_str(), "NodeExpectedBack" | "NodeInMaintenance") && subject(note) == subject(found);
    let notes = Vec::from_iter(rest.extract_if(.., is_its_note));
    let remedy = if has_failed {
        "start it, and erase none of its disks".into()
    } else if notes.iter().any(|note| note.code == "NodeInMaintenance") {
        "start it after its maintenance".into()
    } else {
        format!("start it, or join a new host and run `holdfast node remove {}`", subject(found).trim_start_matches("node."))
    };
    Cause { text: format!("{}: {risk}; {remedy}", found.text), details: texts(&notes), ..Cause::plain(found) }
}

fn take_disks<'a>(rest: &mut Vec<&'a Finding>, status: &'a Status) -> Vec<Disk<'a>> {
    let mut disks: Vec<Disk<'a>> = Vec::new();
    rest.retain(|&found| {
        let about = &found.about;
        let osd = status.osds.iter().find(|osd| about.subject.as_ref() == Some(&osd.id));
        let (Some(remedy), Some(osd)) = (about.remedy, osd) else { return true };
        match disks.iter_mut().find(|disk| disk.remedy == remedy && disk.includes(osd)) {
            Some(disk) => {
                disk.osds.push(osd);
                disk.findings.push(found);
            }
            None => disks.push(Disk { remedy, osds: vec![osd], findings: vec![found] }),
        }
        false
    });
    disks
}

/// The data directory of an OSD, or its block device.
fn place(osd: &Osd) -> &str {
    let path = Path::new(&osd.path);
    path.parent().filter(|_| path.ends_with(&osd.id)).and_then(Path::to_str).unwrap_or(&osd.path)
}

impl Disk<'_> {
    fn includes(&self, osd: &Osd) -> bool {
        let first = self.osds[0];
        first.node == osd.node && (place(first) == place(osd) || !osd.drives.is_empty() && first.drives == osd.drives)
    }

    fn explains(&self, found: &Finding) -> bool {
        let is_gone = matches!(
            self.remedy,
            Remedy::ReconnectOrReplace
                | Remedy::ConnectOrReplace
                | Remedy::ReplaceOrRemove
                | Remedy::AwaitDisk
                | Remedy::FreeSpace
                | Remedy::ProvideKey
        );
        if !METADATA_COPIES.contains(&found.code.as_str()) || !is_gone {
            return false;
        }

        // Hosts often have the same paths.
        let (about, first) = (&found.about, self.osds[0]);
        let is_same_node = first.node.is_none_or(|node| about.host == first.host || about.subject == Some(node.to_string()));
        is_same_node && self.osds.iter().any(|osd| found.is_about_directory(place(osd)))
    }

    fn describe(&self, risk: &str, has_failed: bool, audience: Audience) -> Cause {
        let first = self.osds[0];
        let ids = Vec::from_iter(self.osds.iter().map(|osd| osd.id.as_str())).join(", ");
        let host = first.host.as_ref().map_or(String::new(), |host| format!(" on {host}"));
        let summary = format!("{ids}{host} {} {}", if self.osds.len() == 1 { "is" } else { "are" }, self.remedy.fault());
        let mut places = Vec::from_iter(first.drives.iter().map(|drive| format!("drive {}", drive.name)));
        places.extend(self.osds.iter().map(|osd| place(osd).to_string()));
        places.dedup();
        let places = if audience == Audience::Operator { format!(" ({})", places.join(", ")) } else { String::new() };
        let text = format!("{summary}{places}: {risk}; {}", self.advice(has_failed));
        Cause { severity: Severity::Degraded, summary, text, details: texts(&self.findings) }
    }

    fn advice(&self, has_failed: bool) -> String {
        self.remedy.advice(Circumstances {
            osd: if let [only] = self.osds[..] { Some(only.id.as_str()) } else { None },
            names_host: self.osds[0].host.is_some(),
            had_replica: self.findings.iter().any(|found| found.code == "ReplicaStopped"),
            is_data_unreadable: has_failed,
        })
    }
}
