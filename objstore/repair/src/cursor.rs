//! A position in the index of one OSD, with the keys that were listed ahead of it. A scan lists each key once.

use holdfast_objstore_proto::StripeId;
use holdfast_objstore_proto::shard::ShardKey;
use std::collections::VecDeque;

/// Keys per listing.
pub(crate) const KEYS: usize = 1024;

pub(crate) struct Cursor {
    ahead: VecDeque<ShardKey>,
    /// The next listing starts after this key.
    pub listed: Option<ShardKey>,
    /// The last listing reached the end of the index.
    pub is_exhausted: bool,
}

impl Cursor {
    pub fn after(key: Option<ShardKey>) -> Cursor {
        Cursor { ahead: VecDeque::new(), listed: key, is_exhausted: false }
    }

    /// Adds a listing of at most [`KEYS`] keys after `listed`.
    pub fn extend(&mut self, keys: Vec<ShardKey>) {
        self.is_exhausted = keys.len() < KEYS;
        self.listed = keys.last().copied().or(self.listed);
        self.ahead.extend(keys);
    }

    /// Moves on to the keys after `stripe`, and keeps those of them that were listed ahead.
    pub fn skip_past(&mut self, stripe: StripeId) {
        while self.take(Some(stripe)).is_some() {}
        self.listed = self.listed.max(Some(ShardKey { stripe, shard: u8::MAX }));
    }

    pub fn buffered(&self) -> usize {
        self.ahead.len()
    }

    /// The next listed key, if its stripe is not after `last`. `None` sets no limit.
    pub fn take(&mut self, last: Option<StripeId>) -> Option<ShardKey> {
        self.ahead.pop_front_if(|key| last.is_none_or(|last| key.stripe <= last))
    }
}
