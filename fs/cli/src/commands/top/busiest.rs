//! The tables of the whole cluster's busiest callers and buckets.

use crate::commands::sessions::rate;
use crate::table::or_dash;
use holdfast_fs_daemon::api;
use nix::unistd::User;

pub const CALLER_HEAD: [&str; 6] = [">READ", ">WRITTEN", ">REQUESTS/S", "CALLER", "BUCKET", "HOSTS"];
pub const BUCKET_HEAD: [&str; 5] = [">READ", ">WRITTEN", ">REQUESTS/S", "BUCKET", "HOSTS"];

/// The row of a bucket has no cell for a caller.
pub fn row(load: &api::Load) -> Vec<String> {
    let mut cells = vec![rate(Some(load.read_bytes_per_s)), rate(Some(load.written_bytes_per_s)), load.requests_per_s.to_string()];
    cells.extend((!load.kind.is_empty()).then(|| caller(load)));
    cells.extend([load.bucket.clone(), or_dash((!load.hosts.is_empty()).then(|| load.hosts.join(",")))]);
    cells
}

/// The name of a user is the one that this machine has for the id.
fn caller(load: &api::Load) -> String {
    match (load.uid, &load.key) {
        (Some(uid), _) => match User::from_uid(uid.into()) {
            Ok(Some(user)) => format!("user {uid} ({})", user.name),
            _ => format!("user {uid}"),
        },
        (None, Some(key)) => format!("key {key}"),
        (None, None) => load.kind.clone(),
    }
}
