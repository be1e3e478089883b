//! One command's writes, held back until it is known to succeed.
//!
//! What always holds: reads see the writes; `commit` puts all of them, in key order; dropping puts none.
//! So an operation may write as it goes and still fail at any point without a trace.

use crate::files::Permit;
use crate::state::keys;
use crate::state::record::{Stats, encode, load};
use crate::state::schema::FileKey;
use crate::tracking::snapshot::{self, Totals};
use crate::tracking::usage::Ledger;
use crate::{Kv, KvRead, RowKey, StateError};
use bytes::Bytes;
use holdfast_objstore_proto::events::Details;
use holdfast_objstore_proto::meta::TimeNs;
use holdfast_objstore_proto::{BucketId, InodeId, SessionId, StripeId, StripeMeta};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

/// What an operation knows of the request beside its command.
#[derive(Clone, Copy)]
pub(crate) struct Ctx {
    pub index: u64,
    pub now: TimeNs,
    /// The same, except in a batch, whose steps carry the mount's clock in `now`.
    pub leader_now: TimeNs,
    pub session: SessionId,
    /// Set for an upload that names a umask.
    pub umask: Option<u32>,
    /// The command is a step of a batch. A mount has acknowledged it, so no quota may refuse it.
    pub is_queued: bool,
}

pub(crate) struct Tx<'a> {
    kv: &'a mut dyn Kv,
    writes: BTreeMap<RowKey, Option<Bytes>>,
    /// The kind of request, its client and its caller, for events and versions.
    pub request: Details,
    /// How the counters change.
    pub delta: Delta,
    /// What becomes of inline bytes.
    pub effects: Effects,
    /// Chunks whose contents stay the same, and whose rows snapshots need not save.
    pub in_place: BTreeSet<(InodeId, u32)>,
    /// How the usage changes. `usage::settle` applies it.
    pub ledger: Ledger,
    /// What has happened to names in a watched tree. `finished::settle` records it.
    pub tree: crate::tracking::finished::Changes,
    /// A map has gained or lost references that `stripes::settle` has not counted yet.
    pub is_unsettled: bool,
    /// A name in a flat bucket has changed.
    pub has_changed_keys: bool,
    /// As stored and as changed, once they were needed.
    totals: Option<(Totals, Totals)>,
}

/// What a command means for that which the service keeps beside the state.
#[derive(Debug, Default)]
pub struct Effects {
    /// To be kept, as of this command's index.
    pub staged: Vec<(StripeId, Bytes)>,
    /// The buckets whose event logs changed.
    pub event_logs: BTreeSet<BucketId>,
    /// No longer needed.
    pub freed: Vec<StripeId>,
    /// A pack fell below half live.
    pub sparse: bool,
    /// There is a new unfinished file or walk, or a version has left an orphan.
    pub has_tree_work: bool,
    /// The shards of a stripe are to be deleted.
    pub has_retired: bool,
    /// The stripes with shards that came into use.
    pub published: Vec<Arc<StripeMeta>>,
}

/// Changes of [`Stats`].
#[derive(Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Delta {
    pub inodes: i64,
    pub stripes: i64,
    pub bytes: i64,
    pub live: i64,
    pub retired: i64,
    pub staged: i64,
    pub staged_bytes: i64,
    pub packs: i64,
    pub pack_bytes: i64,
    pub packed: i64,
    pub packed_bytes: i64,
    pub sparse: i64,
    pub small: i64,
    pub dead: i64,
    pub misfits: i64,
}

impl<'a> Tx<'a> {
    pub fn new(kv: &'a mut dyn Kv) -> Self {
        let (writes, delta, effects, in_place, ledger) = Default::default();
        Self {
            kv,
            writes,
            request: Details::default(),
            delta,
            effects,
            in_place,
            ledger,
            tree: Default::default(),
            is_unsettled: false,
            has_changed_keys: false,
            totals: None,
        }
    }
    /// The state without this transaction's writes.
    pub fn before(&self) -> &dyn KvRead {
        &*self.kv
    }
    pub fn has_written(&self, families: Range<u8>) -> bool {
        self.writes.range(RowKey::new(&[families.start])..RowKey::new(&[families.end])).next().is_some()
    }
    pub fn first_written(&self, family: u8) -> Option<&[u8]> {
        self.writes.range(RowKey::new(&[family])..RowKey::new(&[family + 1])).next().map(|(key, _)| key.as_slice())
    }
    /// The written keys of some families, and whether each row exists now.
    pub fn written(&self, families: Range<u8>) -> Vec<(RowKey, bool)> {
        let rows = self.writes.range(RowKey::new(&[families.start])..RowKey::new(&[families.end]));
        rows.map(|(key, value)| (key.clone(), value.is_some())).collect()
    }
    /// The counters of snapshots and holds. `commit` stores their changes.
    pub fn totals(&mut self) -> Result<&mut Totals, StateError> {
        let both = self.totals.map_or_else(|| snapshot::totals(&*self.kv).map(|stored| (stored, stored)), Ok)?;
        Ok(&mut self.totals.insert(both).1)
    }
    pub fn put(&mut self, key: Vec<u8>, value: Bytes) {
        self.write(&key, Some(value));
    }
    pub fn delete(&mut self, key: Vec<u8>) {
        self.write(&key, None);
    }
    fn write(&mut self, key: &[u8], value: Option<Bytes>) {
        // A key from a scan has no type that could tell.
        assert!(!keys::FILE_FAMILIES.contains(&key[0]), "only `files` writes inodes, chunk maps and names");
        self.writes.insert(RowKey::new(key), value);
    }
    pub fn put_file_row(&mut self, _: Permit, key: FileKey, value: Bytes) {
        self.writes.insert(RowKey::new(&key), Some(value));
    }
    pub fn delete_file_row(&mut self, _: Permit, key: FileKey) {
        self.writes.insert(RowKey::new(&key), None);
    }
    /// Forgets everything written so far.
    pub fn reset(&mut self) {
        self.writes.clear();
        self.delta = Delta::default();
        self.effects = Effects::default();
        self.in_place.clear();
        self.ledger = Ledger::default();
        self.tree = Default::default();
        self.is_unsettled = false;
        self.has_changed_keys = false;
        self.totals = None;
    }
    /// Puts everything; answers what it means for inline bytes.
    pub fn commit(mut self) -> Result<Effects, StateError> {
        debug_assert!(!self.is_unsettled, "a command has changed a map without `stripes::settle`");
        snapshot::finish(&mut self)?;
        crate::storage::sharded::drop_outdated(&mut self)?;
        crate::storage::scans::update_summaries(&mut self)?;
        if let Some((_, changed)) = self.totals.filter(|(stored, changed)| stored != changed) {
            self.kv.put(&[keys::PROTECTION], encode(&changed));
        }
        let d = self.delta;
        if d != Delta::default() {
            let old: Stats = load(&*self.kv, &keys::stats())?.unwrap_or_default();
            let add = |n: u64, d: i64| n.checked_add_signed(d).ok_or_else(|| crate::state::fail::broken("a counter fell below zero"));
            let new = Stats {
                inodes: add(old.inodes, d.inodes)?,
                stripes: add(old.stripes, d.stripes)?,
                bytes: add(old.bytes, d.bytes)?,
                live: add(old.live, d.live)?,
                retired: add(old.retired, d.retired)?,
                staged: add(old.staged, d.staged)?,
                staged_bytes: add(old.staged_bytes, d.staged_bytes)?,
                packs: add(old.packs, d.packs)?,
                pack_bytes: add(old.pack_bytes, d.pack_bytes)?,
                packed: add(old.packed, d.packed)?,
                packed_bytes: add(old.packed_bytes, d.packed_bytes)?,
                sparse: add(old.sparse, d.sparse)?,
                small: add(old.small, d.small)?,
                dead: add(old.dead, d.dead)?,
                misfits: add(old.misfits, d.misfits)?,
            };
            self.kv.put(&keys::stats(), encode(&new));
        }
        for (key, value) in self.writes {
            match value {
                Some(v) => self.kv.put(&key, v),
                None => self.kv.delete(&key),
            }
        }
        Ok(self.effects)
    }
}

impl KvRead for Tx<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        match self.writes.get(&RowKey::new(key)) {
            Some(v) => Ok(v.clone()),
            None => self.kv.get(key),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) -> Result<(), StateError> {
        crate::state::kv::scan_changed(&*self.kv, &self.writes, from..to, visit)
    }
}
