//! Which conditions share a line, and what that line advises.

use super::*;
use holdfast_fs_node::{Condition, Named, NextStep};
use holdfast_objstore_proto::OsdId;
use serde_json::{Value, json};

fn status(osds: Value, conditions: Vec<Condition>) -> Status {
    let left = json!({ "hosts": 0, "disks": 1 });
    let mut status: Status = serde_json::from_value(json!({ "osds": osds, "tolerance": { "data": left, "metadata": left } })).unwrap();
    status.verdict.add("", conditions);
    status
}

/// Each line with the number of its details. Checks that no condition is dropped.
fn lines(status: &Status) -> Vec<(String, usize)> {
    let causes = causes(&status.verdict.conditions, status, Audience::Operator);
    for found in &status.verdict.conditions {
        assert!(causes.iter().any(|cause| cause.text.starts_with(&found.text) || cause.details.contains(&found.text)), "{found:?}");
    }
    causes.into_iter().map(|cause| (cause.text, cause.details.len())).collect()
}

fn step(id: u16, remedy: Remedy) -> NextStep {
    NextStep { remedy, osd: OsdId(id), names_host: false }
}

fn lost(id: u16) -> Condition {
    Condition::OsdLost(OsdId(id), "EIO".into(), step(id, Remedy::ReconnectOrReplace))
}

fn node(id: &str) -> Named {
    Named::new(id, id.into())
}

#[test]
fn a_hung_disk_is_awaited() {
    let why = "a call was not answered for 30 s; it is taken back when it answers";
    let osds = json!([{ "id": "osd.1", "node": 2, "host": "b", "path": "/d/osd.1" }]);
    let status = status(osds, vec![Condition::OsdOutOfService(OsdId(1), "b".into(), why.into(), step(1, Remedy::AwaitDisk))]);
    let line = "osd.1 on b is unresponsive (/d): the cluster survives 1 more disk failure; wait, because the disk rejoins with its data \
        when it responds; if it never does, run `holdfast disk replace osd.1 NEW_DISK` there";
    assert_eq!(lines(&status), [(line.into(), 1)]);
}

#[test]
fn a_dead_disk_is_one_line_and_hides_no_other_disk() {
    let log = |dir: &str| Condition::LogCopyBehind(format!("the copy of the metadata log in {dir}/meta/wal is lost"), dir.into());
    let osds = json!([{ "id": "osd.1", "path": "/d1/osd.1", "drives": [{ "name": "ata-SERIAL" }] }]);
    let status = status(osds, vec![log("/d10"), lost(1), Condition::StripesWithoutTarget(5), log("/d1")]);
    let line = "osd.1 is lost (drive ata-SERIAL, /d1): the cluster survives 1 more disk failure; \
        reconnect the disk and restart, or run `holdfast disk replace osd.1 NEW_DISK`";
    assert_eq!(lines(&status), [(line.into(), 3), (log("/d10").to_string(), 0)]);
    assert!(causes(&status.verdict.conditions, &status, Audience::Public)[0].text.starts_with("osd.1 is lost: the cluster"));
}

#[test]
fn a_locked_disk_is_one_line_that_asks_for_its_key() {
    let osds = json!([{ "id": "osd.1", "path": "/d1/osd.1" }]);
    let status = status(osds, vec![Condition::OsdLocked(OsdId(1)), Condition::StripesWithoutTarget(5)]);
    let line = "osd.1 is encrypted and locked (/d1): the cluster survives 1 more disk failure; \
        restart its node with the right `--disk-key-file`, and do not erase the disk";
    assert_eq!(lines(&status), [(line.into(), 2)]);
}

#[test]
fn unreadable_data_comes_first_and_no_line_then_advises_a_replacement() {
    let paths = ["/d/osd.0", "/d/osd.1", "/dev/sda", "/dev/sdb"].into_iter().enumerate();
    let osds = Value::from_iter(paths.map(|(id, path)| json!({ "id": format!("osd.{id}"), "path": path })));
    let lines = lines(&status(osds, (0..4).map(lost).chain([Condition::StripesUnreadable(7)]).collect()));
    let starts = ["7 stripes", "osd.0, osd.1 are lost (/d):", "osd.2 is lost (/dev/sda):", "osd.3 is lost (/dev/sdb):"];
    assert_eq!(lines.len(), starts.len());
    assert!(lines.iter().zip(starts).all(|((line, _), start)| line.starts_with(start) && !line.contains("replace")), "{lines:?}");
}

#[test]
fn a_stopped_replica_folds_only_below_a_disk_of_its_own_node() {
    let stopped = |id: &str| Condition::ReplicaStopped(node(id), "the disk of /d has failed".into(), Some("/d".into()));
    let osds = json!([{ "id": "osd.1", "node": 2, "host": "b", "path": "/d/osd.1" }]);
    let failed = Condition::OsdOutOfService(OsdId(1), "b".into(), "EIO".into(), step(1, Remedy::ReconnectOrReplace));
    let lines = lines(&status(osds, vec![failed, stopped("node.2"), stopped("node.21")]));
    let advice = "; restart the node, which copies its metadata back, then run `holdfast disk replace osd.1 NEW_DISK` there";
    assert!(lines[0].0.ends_with(advice), "{lines:?}");
    assert_eq!(lines[1..], [(stopped("node.21").to_string(), 0)]);
}

#[test]
fn a_down_node_is_one_line_and_is_not_to_be_removed_without_a_leader() {
    let note = Condition::NodeExpectedBack(node("node.3"), "1d".into(), 3);
    let mut status = status(json!([]), vec![Condition::NodeDown(node("node.3")), Condition::RedundancyUnchecked(), note]);
    let line = "node.3 is down: the remaining redundancy is not known yet; start it, or join a new host and run `holdfast node remove 3`";
    assert_eq!(lines(&status), [(line.into(), 2)]);
    status.verdict.add("", [Condition::NoLeader(String::new())]);
    assert_eq!(lines(&status)[0], ("no leader answers".into(), 2));
}
