//! The one parser of sentences, for the released messages and files that carry a fact only as text.
//!
//! No other module decides anything by one of Holdfast's sentences. Released programs look for these words too, so they never change.
//! Add none: a new fact gets a field or a variant.

pub const OSD_OFFLINE: &str = "it was taken offline";
pub const OSD_LOCKED: &str = "its directory is encrypted, and the node lacks its key";
pub const OSD_FILLING: &str = "it is new and is being filled from the others";

pub const NODE_REMOVED: &str = "this node was removed from the cluster; to join again, start with empty data directories";
pub const TOKEN_REVOKED: &str = "this client's token was revoked";
pub const TOKEN_EXPIRED: &str = "this client's token has expired";
pub const TWIN: &str = "these data directories are a copy of a running node";
pub const STILL_LEADS: &str = "still leads the cluster with the metadata from before this node's restore or recovery";

pub const UNKNOWN_REPLICATION_REQUEST: &str = "the request is malformed, or comes from a newer release";
pub const FILE_UNREADABLE: &str = "a file is unreadable";
pub const MOUNT_STOPPED: &str = "has stopped after a loss";
pub const BUFFERED: &str = ", buffered";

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
