//! The one parser of sentences, for the released messages and files that carry a fact only as text.
//!
//! No other module decides anything by one of Holdfast's sentences. Released programs look for these words too, so they never change.
//! Add none: a new fact gets a field or a variant.

use crate::disks::Observation;

pub const OSD_OFFLINE: &str = "it was taken offline";
pub const OSD_LOCKED: &str = "its directory is encrypted, and the node lacks its key";
pub const OSD_FILLING: &str = "it is new and is being filled from the others";

pub const NODE_REMOVED: &str = "this node was removed from the cluster; to join again, start with empty data directories";
pub const TOKEN_REVOKED: &str = "this client's token was revoked";
pub const TOKEN_EXPIRED: &str = "this client's token has expired";
pub const TWIN: &str = "these data directories are a copy of a running node";
pub const STILL_LEADS: &str = "still leads the cluster with the metadata from before this node's restore or recovery";

pub const UNKNOWN_NODE_REQUEST: &str = "the other node does not know this request";
pub const UNKNOWN_REPLICATION_REQUEST: &str = "the request is malformed, or comes from a newer release";
pub const FILE_UNREADABLE: &str = "a file is unreadable";
pub const MOUNT_STOPPED: &str = "has stopped after a loss";
pub const BUFFERED: &str = ", buffered";

/// The reasons of the OSDs that return by themselves, as reported and as a terminal shows them.
const RETURNING: [(&str, Observation); 6] = [
    ("it is taken back when it answers", Observation::Hung),
    ("it is taken back when it does", Observation::Late),
    ("it rejoins when it does", Observation::Late),
    ("being opened: it is taken in then", Observation::Late),
    ("being opened: it rejoins once it is open", Observation::Late),
    ("it rejoins when its filesystem has free space", Observation::AwaitsSpace),
];

/// Why an OSD is out of service, for a node before release 0.7.0. `was_open`: it has served since the startup.
pub fn osd_failure(why: &str, was_open: bool) -> Observation {
    match RETURNING.iter().find(|(words, _)| why.contains(words)) {
        Some((_, observation)) => *observation,
        None if why == OSD_OFFLINE => Observation::Offline,
        None if why == OSD_LOCKED => Observation::Locked,
        None if was_open => Observation::Failed,
        None => Observation::Missing,
    }
}

/// What an OSD in service lacks, for a node before release 0.7.0.
pub fn osd_damage(what: &str) -> Observation {
    if what == OSD_FILLING { Observation::Filling } else { Observation::Damaged }
}

/// The id of the first OSD or node that a condition names.
pub fn subject(condition: &str) -> Option<&str> {
    condition.split(|c: char| !c.is_ascii_alphanumeric() && c != '.').find(|word| word.starts_with("osd.") || word.starts_with("node."))
}

/// The host that a node puts before its own conditions.
pub fn host(condition: &str) -> Option<&str> {
    condition.split_once(": ").map(|(host, _)| host).filter(|host| !host.contains(' '))
}

/// Whether a sentence names a data directory, or the metadata in it.
pub fn names_directory(sentence: &str, dir: &str) -> bool {
    let sentence = format!(" {sentence}");
    sentence.contains(&format!(" {dir}/meta")) || sentence.contains(&format!(" {dir} "))
}

/// Whether a reason without a code says that a node's metadata has stopped.
pub fn is_stopped_replica(reason: &str) -> bool {
    reason.starts_with("the metadata of node.") && reason.contains(" has stopped: ")
}

/// The refusal that ends a process, if this is one.
pub fn expulsion(refusal: &str) -> Option<&'static str> {
    [NODE_REMOVED, TOKEN_REVOKED, TOKEN_EXPIRED].into_iter().find(|reason| refusal.contains(reason))
}

/// Whether the leader has refused a second process of one node.
pub fn is_twin_refusal(refusal: &str) -> bool {
    refusal.starts_with(TWIN)
}

/// Whether a stored refusal says that a restored node has met the leader that it was to replace.
pub fn is_rival_refusal(found: &str) -> bool {
    found.ends_with(STILL_LEADS)
}

/// Whether a node could not read a forwarded request.
pub fn is_unknown_node_request(refusal: &str) -> bool {
    refusal.starts_with(UNKNOWN_NODE_REQUEST)
}

/// Whether a process could not read the JSON of an administrative call.
pub fn is_unknown_json_request(error: &str) -> bool {
    error.contains("unknown variant")
}

/// Whether the source of a replica could not read a file.
pub fn is_unreadable_file(error: &str) -> bool {
    error.contains(FILE_UNREADABLE)
}

/// Whether an error or a log line of another process says that its mount has stopped.
pub fn is_stopped_mount(line: &str) -> bool {
    line.contains(MOUNT_STOPPED)
}

/// Whether the reply to a logged command names a conflicting path from the bucket's root.
pub fn conflict_names_path(conflict: &str) -> bool {
    conflict.starts_with('\'')
}

/// The name of a disk's encryption mechanism, and whether the kernel buffers direct I/O there.
pub fn mechanism(probed: &str) -> (&str, bool) {
    probed.strip_suffix(BUFFERED).map_or((probed, false), |name| (name, true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_failures_of_release_0_6_0_are_told_apart() {
        for (why, was_open, observation) in [
            ("it was taken offline", false, Observation::Offline),
            ("its directory is encrypted, and the node lacks its key", false, Observation::Locked),
            ("a call was not answered for 30 s; it is taken back when it answers", true, Observation::Hung),
            ("/d/osd.1 has not answered since the start: it is taken back when it does", false, Observation::Late),
            ("/d/osd.1 is slow and still being opened: it is taken in then", false, Observation::Late),
            ("no room; it rejoins when its filesystem has free space", false, Observation::AwaitsSpace),
            ("/d/osd.1 is missing or empty", false, Observation::Missing),
            ("its disk has failed: EIO", true, Observation::Failed),
        ] {
            assert_eq!(osd_failure(why, was_open), observation, "{why}");
        }
    }

    #[test]
    fn a_condition_names_its_subject_its_host_and_its_directory() {
        let log = "b: the copy of the metadata log in /d1/meta/wal is lost: EIO";
        assert_eq!((subject(log), host(log)), (None, Some("b")));
        assert_eq!(["/d1", "/d", "/d10"].map(|dir| names_directory(log, dir)), [true, false, false]);

        let stopped = "the metadata of node.12 (host b, b:7400) has stopped: EIO";
        assert_eq!((subject(stopped), host(stopped), is_stopped_replica(stopped)), (Some("node.12"), None, true));
    }
}
