//! The channels of one process to the OSDs of one node.
//!
//! Each calling thread has its own connections, so it encrypts its requests and decrypts their replies without waking another thread.
//! The node's OSDs share those connections, so the calls that a thread makes in one turn share a write. Each OSD still has its own flow
//! control window, and a hung disk cannot use up that of its neighbours.

use holdfast_objstore_proto::OsdId;
use holdfast_objstore_rpc::{Channel, SIBLINGS_MAX, ThreadNumbers};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Encrypting and copying this much takes several times as long as a small call.
pub(crate) const BULK_BYTES_MIN: usize = 192 << 10;

/// Small calls have a connection of their own, so that they do not wait behind large ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Small,
    Bulk,
    /// The calls for parity wait for other calls, so they must not take their window.
    Parity,
}

#[derive(Default)]
pub(super) struct Channels {
    threads: ThreadNumbers,
    /// By the number in `threads`.
    open: BTreeMap<(usize, Lane, OsdId), Arc<dyn Channel>>,
}

impl Channels {
    /// The calling thread's channel.
    pub fn get(&mut self, osd: OsdId, lane: Lane, connect: impl FnOnce() -> Arc<dyn Channel>) -> Arc<dyn Channel> {
        let thread = self.threads.of_caller();
        if let Some(channel) = self.open.get(&(thread, lane, osd)) {
            return channel.clone();
        }
        let first = osd.0 - osd.0 % SIBLINGS_MAX;
        let mut neighbours = self.open.range((thread, lane, OsdId(first))..=(thread, lane, OsdId(first + (SIBLINGS_MAX - 1))));
        let shared = neighbours.next().and_then(|(_, neighbour)| neighbour.sibling());
        self.open.entry((thread, lane, osd)).or_insert(shared.unwrap_or_else(connect)).clone()
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }
}
