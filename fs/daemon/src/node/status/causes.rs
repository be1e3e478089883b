//! Groups the conditions of the status by their cause, for people. A line names what has failed, what is at risk and the remedy.
//!
//! Every condition stays visible, as a line or as a detail. Nothing is folded below a line of lesser severity.
//! The grouping reads only the released document, so it also works on the status of an older node.

#[cfg(test)]
mod tests;

use super::document::{Osd, Status};
use holdfast_fs_node::{Finding, Severity};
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

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Lost,
    LostAndUnused,
    Offline,
    Locked,
    Rebuilding,
    Damaged,
    Unreachable,
}

/// The OSDs of one drive that have the same fault.
struct Disk<'a> {
    fault: Fault,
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

/// A condition of an OSD or a node begins with its id.
fn subject(found: &Finding) -> &str {
    found.text.split(' ').next().unwrap_or_default()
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
        let fault = match found.code.as_str() {
            "OsdLost" | "OsdOutOfService" => Fault::Lost,
            "UnusedOsdLost" => Fault::LostAndUnused,
            "OsdOffline" => Fault::Offline,
            "OsdLocked" => Fault::Locked,
            "OsdRebuilding" => Fault::Rebuilding,
            "OsdDamaged" => Fault::Damaged,
            "OsdUnreachable" => Fault::Unreachable,
            _ => return true,
        };
        let Some(osd) = status.osds.iter().find(|osd| osd.id == subject(found)) else { return true };
        match disks.iter_mut().find(|disk| disk.fault == fault && disk.includes(osd)) {
            Some(disk) => {
                disk.osds.push(osd);
                disk.findings.push(found);
            }
            None => disks.push(Disk { fault, osds: vec![osd], findings: vec![found] }),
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
        if !METADATA_COPIES.contains(&found.code.as_str()) || !matches!(self.fault, Fault::Lost | Fault::LostAndUnused | Fault::Locked) {
            return false;
        }
        // Hosts often have the same paths.
        let is_same_node = match (self.osds[0].node, &self.osds[0].host) {
            (Some(node), Some(host)) => {
                found.text.starts_with(&format!("{host}: ")) || found.text.starts_with(&format!("the metadata of {node} "))
            }
            _ => true,
        };
        let text = format!(" {}", found.text);
        let names = |dir: &str| text.contains(&format!(" {dir}/meta")) || text.contains(&format!(" {dir} "));
        is_same_node && self.osds.iter().any(|osd| names(place(osd)))
    }

    fn describe(&self, risk: &str, has_failed: bool, audience: Audience) -> Cause {
        let first = self.osds[0];
        let ids = Vec::from_iter(self.osds.iter().map(|osd| osd.id.as_str())).join(", ");
        let host = first.host.as_ref().map_or(String::new(), |host| format!(" on {host}"));
        let state = match self.fault {
            Fault::Lost | Fault::LostAndUnused => "lost",
            Fault::Offline => "offline",
            Fault::Locked => "encrypted and locked",
            Fault::Rebuilding => "rebuilding",
            Fault::Damaged => "damaged",
            Fault::Unreachable => "unreachable",
        };
        let summary = format!("{ids}{host} {} {state}", if self.osds.len() == 1 { "is" } else { "are" });
        let mut places = Vec::from_iter(first.drives.iter().map(|drive| format!("drive {}", drive.name)));
        places.extend(self.osds.iter().map(|osd| place(osd).to_string()));
        places.dedup();
        let places = if audience == Audience::Operator { format!(" ({})", places.join(", ")) } else { String::new() };
        let text = format!("{summary}{places}: {risk}; {}", self.remedy(has_failed));
        Cause { severity: Severity::Degraded, summary, text, details: texts(&self.findings) }
    }

    fn remedy(&self, has_failed: bool) -> String {
        let (id, each) = if let [only] = self.osds[..] { (only.id.as_str(), "") } else { ("OSD", " for each") };
        let there = if self.osds[0].host.is_some() { " there" } else { "" };
        let has_replica = self.findings.iter().any(|found| found.code == "ReplicaStopped");
        let restart = if has_replica { "restart the node, which copies its metadata back, and " } else { "" };
        match self.fault {
            Fault::Lost if has_failed => "reconnect the disk and restart, and do not erase it".into(),
            Fault::Lost => format!("reconnect the disk and restart, or {restart}run `holdfast disk replace {id} NEW_DISK`{there}{each}"),
            Fault::LostAndUnused => {
                format!("no data needs the disk, so run `holdfast disk replace {id} NEW_DISK` or `holdfast disk remove {id}`{each}")
            }
            Fault::Offline => format!("run `holdfast disk online {id}`{each}, or replace the disk"),
            Fault::Locked => "restart its node with the right `--disk-key-file`, and do not erase the disk".into(),
            Fault::Rebuilding => "wait for the repair".into(),
            Fault::Damaged => "wait for the repair, and replace the disk if this recurs".into(),
            Fault::Unreachable => "check its node, and the network to the leader".into(),
        }
    }
}
