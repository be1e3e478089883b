//! Keeps the inode table and the cached names within a share of the memory budget.
//!
//! The kernel decides how many inodes it remembers, and that can be millions. Beyond the limit, a clock sweep returns the delegations
//! of unused inodes and drops them. What remains of each is its type and lookup count, in four bytes, until the kernel uses or forgets it.

use crate::inode::{Inode, State};
use crate::ledger::Note;
use crate::ledger::record::Record;
use crate::tables::Tables;
use dashmap::Entry;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Kind;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// An inode with its table entries and one node of its extent map.
const INODE_BYTES: usize = size_of::<Inode>() + 1024;
const CACHE_BYTES_MIN: usize = 2 << 20;
/// Dormant inodes are stored in groups of consecutive numbers.
const GROUP: u64 = 16;
/// The bits above these hold the file type of `st_mode`.
pub(crate) const LOOKUPS_MASK: u32 = (1 << 28) - 1;

#[derive(Default)]
pub(crate) struct Resident {
    bytes: Arc<AtomicUsize>,
    /// Inodes that were loaded since the last look at the leader's table.
    loads: AtomicUsize,
    /// Locked last.
    index: Mutex<Index>,
}

#[derive(Default)]
struct Index {
    inodes: BTreeSet<InodeId>,
    /// Where the next sweep starts.
    hand: u64,
    dormant: BTreeMap<u64, Box<[u32; GROUP as usize]>>,
    /// Their records, if the mount keeps a ledger.
    dormant_notes: BTreeMap<InodeId, Note>,
}

/// Bytes that count towards the limit until this is dropped.
pub struct Charge {
    total: Arc<AtomicUsize>,
    bytes: usize,
}

impl Charge {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn grow(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.total.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn shrink(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.total.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.shrink(self.bytes);
    }
}

impl Resident {
    /// Whether `count` inodes were loaded since it last returned true.
    pub fn has_loaded(&self, count: usize) -> bool {
        self.loads.load(Ordering::Relaxed) >= count && self.loads.swap(0, Ordering::Relaxed) >= count
    }

    /// Moves the clock hand over `count` inodes, and returns them.
    pub fn advance(&self, count: usize) -> Vec<InodeId> {
        let mut index = self.index.lock();
        let inos: Vec<_> = index.inodes.range(InodeId(index.hand)..).take(count).copied().collect();
        index.hand = inos.get(count - 1).map_or(0, |last| last.0 + 1);
        inos
    }

    pub fn charge(&self, bytes: usize) -> Charge {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Charge { total: self.bytes.clone(), bytes }
    }
}

impl Index {
    fn add_dormant(&mut self, ino: InodeId, kind: Kind, lookups: u64, note: Note) {
        self.dormant.entry(ino.0 / GROUP).or_default()[(ino.0 % GROUP) as usize] = (kind.mode_bits() << 16) | lookups as u32;
        if note.is_kept() {
            self.dormant_notes.insert(ino, note);
        }
    }

    fn take_dormant(&mut self, ino: InodeId) -> Option<(Kind, u64)> {
        let group = self.dormant.get_mut(&(ino.0 / GROUP))?;
        let word = std::mem::take(&mut group[(ino.0 % GROUP) as usize]);
        if group.iter().all(|word| *word == 0) {
            self.dormant.remove(&(ino.0 / GROUP));
        }
        Kind::from_mode(word >> 16).filter(|_| word != 0).map(|kind| (kind, u64::from(word & LOOKUPS_MASK)))
    }
}

impl State {
    /// No handle or operation uses the inode, and the queue does not refer to it.
    pub(crate) fn is_idle(&self) -> bool {
        self.opens == 0 && !self.data.is_being_read() && self.namespace.is_idle() && !self.lease.is_acquiring()
    }
}

impl Tables {
    /// The estimated memory of the inode table and the cached names.
    pub fn cache_bytes(&self) -> usize {
        self.resident.bytes.load(Ordering::Relaxed)
    }

    /// The limit for all mounts of the process together.
    pub(crate) fn cache_bytes_max(&self) -> usize {
        (self.budget.bytes_max() as usize).max(CACHE_BYTES_MIN)
    }

    pub(crate) fn cached_inode(&self, ino: InodeId) -> Option<Arc<Inode>> {
        self.inodes.get(&ino).map(|inode| inode.clone())
    }

    /// Finds or revives an inode. With `looked_up`, it also counts a lookup and creates an unknown inode.
    pub(crate) fn load_inode(&self, ino: InodeId, looked_up: Option<Kind>) -> Option<Arc<Inode>> {
        let inode = match self.inodes.entry(ino) {
            Entry::Occupied(entry) => entry.into_ref(),
            Entry::Vacant(entry) => {
                let (kind, lookups) = self.resident.index.lock().take_dormant(ino).or(looked_up.map(|kind| (kind, 0)))?;
                let mut inode = Inode::new(ino, kind);
                let st = inode.state.get_mut();
                (st.lookups, st.errors) = (lookups, self.unheard.lock().take(ino).unwrap_or_default());
                if lookups > 0 {
                    st.kernel.forget_size_and_listing();
                    if self.is_resumed && kind == Kind::File {
                        st.kernel.inherit();
                    }
                }

                let mut index = self.resident.index.lock();
                index.inodes.insert(ino);
                st.node =
                    index.dormant_notes.remove(&ino).unwrap_or_else(|| self.config.ledger.note(|| Record::Node { lookups, ino, kind }));
                drop(index);

                self.resident.bytes.fetch_add(INODE_BYTES, Ordering::Relaxed);
                self.resident.loads.fetch_add(1, Ordering::Relaxed);
                entry.insert(Arc::new(inode))
            }
        };

        let mut st = inode.state.lock();
        st.add_lookups(u64::from(looked_up.is_some()));
        st.used = true;
        Some(inode.clone())
    }

    /// Keeps only the type and the lookup count of an inode that leaves the table.
    pub(crate) fn make_dormant(&self, inode: &Inode, st: &mut State) {
        self.resident.bytes.fetch_sub(INODE_BYTES, Ordering::Relaxed);
        let mut index = self.resident.index.lock();
        index.inodes.remove(&inode.ino);
        let note = std::mem::take(&mut st.node);
        if st.lookups > 0 {
            index.add_dormant(inode.ino, inode.kind, st.lookups, note);
        }
    }

    /// The inodes that the kernel knows from the previous process start as dormant ones. The root is loaded already.
    pub(crate) fn adopt_nodes(&self, nodes: &[(InodeId, Kind, u64)]) {
        let mut index = self.resident.index.lock();
        for &(ino, kind, lookups) in nodes.iter().filter(|(ino, ..)| *ino != self.root) {
            let lookups = lookups.min(LOOKUPS_MASK.into());
            index.add_dormant(ino, kind, lookups, self.config.ledger.note(|| Record::Node { lookups, ino, kind }));
        }
    }
}
