//! Who has made a change, as `events` and `versions list` print it. The cluster knows only uids, and the names are this machine's.

use crate::table::printable;
use holdfast_fs_daemon::api::ChangeCaller;
use nix::unistd::User;
use std::collections::HashMap;

/// It looks each uid up once, because a lookup can ask a directory server.
#[derive(Default)]
pub struct CallerNames(HashMap<u32, String>);

impl CallerNames {
    /// Such as `alice on ws7 (token lab)` or `key AKIA1 on node2`.
    pub fn describe(&mut self, caller: &ChangeCaller) -> String {
        let who = match (caller.uid, &caller.key, &caller.signed_in) {
            (Some(uid), _, _) => self.0.entry(uid).or_insert_with(|| user_name(uid)).clone(),
            (None, Some(key), Some(user)) => format!("{user} with key {key}"),
            (None, Some(key), None) => format!("key {key}"),
            (None, None, _) => caller.kind.clone(),
        };

        let host = caller.host.as_ref().map_or_else(String::new, |host| format!(" on {host}"));
        let token = caller.token_name.clone().filter(|name| !name.is_empty()).or_else(|| caller.token.map(|id| id.to_string()));
        let token = token.map_or_else(String::new, |token| format!(" (token {token})"));
        printable(&format!("{who}{host}{token}"))
    }
}

fn user_name(uid: u32) -> String {
    User::from_uid(uid.into()).ok().flatten().map_or_else(|| format!("uid {uid}"), |user| user.name)
}
