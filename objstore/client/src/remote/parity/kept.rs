//! Shards that a node keeps in memory until another node takes them: data for an encoder, and an encoder's parity for the other homes.
//!
//! A shard belongs to the token that sent it or its data. It is handed out once. Its taker usually waits before it arrives.

use crate::cluster::PARITY_WAIT_MAX;
use bytes::Bytes;
use holdfast_objstore_proto::cluster::TokenId;
use holdfast_objstore_proto::shard::{ShardHead, ShardKey};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// A taker that has not asked by then has declined, or is too late for its client.
const KEPT_FOR: Duration = Duration::from_secs(2);
/// Entries without bytes take nothing of the memory budget.
const ENTRIES_MAX: usize = 1024;

#[derive(Default)]
pub(in crate::remote) struct Kept {
    entries: Mutex<BTreeMap<(TokenId, ShardKey), Entry>>,
    inserted: Notify,
}

struct Entry {
    head: ShardHead,
    /// `None` tells the taker not to wait.
    bytes: Option<Bytes>,
    until: Instant,
}

impl Kept {
    /// An earlier entry stays, so that the failure of a repeated request does not spoil the first one.
    pub fn insert(&self, writer: TokenId, head: ShardHead, bytes: Option<Bytes>) {
        let mut entries = self.entries.lock();
        if entries.len() < ENTRIES_MAX {
            entries.entry((writer, head.key)).or_insert(Entry { head, bytes, until: Instant::now() + KEPT_FOR });
        }
        drop(entries);

        self.inserted.notify_waiters();
    }

    /// Waits for the shard, which must have exactly this header. Cancel-safe.
    pub async fn take(&self, writer: TokenId, head: ShardHead) -> Option<Bytes> {
        let arrival = async {
            loop {
                let inserted = self.inserted.notified();
                let entry = self.entries.lock().remove(&(writer, head.key));
                match entry {
                    Some(entry) => return entry,
                    None => inserted.await,
                }
            }
        };

        let entry = timeout(PARITY_WAIT_MAX, arrival).await.ok()?;
        entry.bytes.filter(|_| entry.head == head)
    }

    pub fn expire(&self) {
        let now = Instant::now();
        self.entries.lock().retain(|_, entry| now < entry.until);
    }
}
