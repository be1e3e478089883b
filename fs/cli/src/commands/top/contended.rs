//! The files and directories that mounts compete for.
//!
//! The leader scans directory entries to find a file's path. A path is therefore kept for as long as its inode stays in the list.

use crate::table::or_dash;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The leader gives up a search after five seconds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(6);
/// The pause after a search, as a multiple of its duration. Searches then take at most 2 % of a core of the leader.
const PAUSE_FACTOR: u32 = 50;

#[derive(Default)]
pub struct Contended {
    /// It also has the inodes for which a search has found no path.
    located: BTreeMap<u64, api::Contended>,
    next_search: Option<Instant>,
}

impl Contended {
    pub const HEAD: [&str; 3] = ["HELD BY", "BUCKET", "CONTENDED"];

    /// Empty if the leader does not answer.
    pub async fn rows(&mut self, process: &mut Client) -> Vec<Vec<String>> {
        let listed = list(process, Vec::new()).await;
        let (unknown, began) = (self.unknown(&listed), Instant::now());
        if !unknown.is_empty() && self.next_search.is_none_or(|next| next <= began) {
            let found = list(process, unknown.clone()).await.into_iter().filter(|entry| unknown.contains(&entry.inode));
            self.located.extend(found.map(|entry| (entry.inode, entry)));
            self.next_search = Some(Instant::now() + began.elapsed() * PAUSE_FACTOR);
        }
        listed.iter().map(|entry| self.row(entry)).collect()
    }

    /// Forgets the inodes that have left the list, and returns those that need a search.
    fn unknown(&mut self, listed: &[api::Contended]) -> Vec<u64> {
        self.located.retain(|inode, _| listed.iter().any(|entry| entry.inode == *inode));
        listed.iter().map(|entry| entry.inode).filter(|inode| !self.located.contains_key(inode)).collect()
    }

    fn row(&self, entry: &api::Contended) -> Vec<String> {
        let place = self.located.get(&entry.inode).unwrap_or(entry);
        let holders = match entry.sessions.len() {
            0 => "-".into(),
            1..=3 => entry.sessions.join(","),
            count => format!("{count} mounts"),
        };
        vec![holders, or_dash(place.bucket.as_ref()), place.path.clone().unwrap_or_else(|| format!("inode {}", entry.inode))]
    }
}

async fn list(process: &mut Client, locate: Vec<u64>) -> Vec<api::Contended> {
    let reply = timeout(ANSWER_TIMEOUT, process.call(api::ListContendedRequest { locate })).await;
    reply.ok().and_then(Result::ok).unwrap_or_default().inodes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inode_is_searched_for_once_while_it_stays_listed() {
        let entry = |inode| api::Contended { inode, ..Default::default() };
        let mut contended = Contended { located: [(1, entry(1))].into(), next_search: None };
        assert_eq!(contended.unknown(&[entry(1), entry(2)]), [2]);
        assert!(contended.unknown(&[]).is_empty() && contended.located.is_empty());
    }
}
