//! The names of a directory that the kernel may have cached, and their expiry when the directory's delegation ends.
//!
//! Names are expired, not dropped. The kernel then repeats the lookup and keeps an entry that has not changed, together with any mount or
//! working directory on it. Two properties of the kernel shape this module:
//!
//! - Each expiry takes the directory's lock. Two mounts can each hold that lock while they wait for the other's recall. Names therefore
//!   have short timeouts wherever a second mount can exist, and a recall also ends when all names have timed out.
//! - The calling thread stores the timeout of a repeated lookup without that lock, so an expiry could overtake the reply.
//!   Some kernels also skip a name that is not stored yet. Expiry therefore first waits until the calling threads have run.

use crate::inode::{Inode, State};
use crate::kernel::Kernel;
use crate::ledger::Note;
use crate::ledger::record::Record;
use crate::tables::resident::Charge;
use crate::tables::session::Session;
use crate::types::{KernelNotify, NodeId};
use bytes::Bytes;
use futures::future::join_all;
use holdfast_meta_client::Grant;
use holdfast_objstore_proto::InodeId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Per directory. It bounds the work of a recall. The daemon answers lookups of further names.
const NAMES_MAX: usize = 16_384;
pub(crate) const UNKNOWN_THREAD: u32 = 0;
const THREADS_MAX: usize = 1024;
const NAME_BYTES: usize = 80;
/// The range of timeouts where a second mount can exist. A reader's timeout is the time since the directory last changed.
const SHARED_LIFE_MIN: Duration = Duration::from_millis(100);
const SHARED_LIFE_MAX: Duration = Duration::from_secs(5);
/// The kernel starts a timeout when it stores the reply, and rounds it up to its tick.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(250);
/// A thread is assumed to have stored a reply of this age.
const DELIVERY_MAX: Duration = Duration::from_secs(30);
/// No name is cached for this long after a recall, so that only the first of a series of changes waits for expiry.
const PAUSE: Duration = Duration::from_secs(1);
/// Notifications queued at once. Other directories get their turn between batches.
const BATCH: usize = 32;
const STALL: Duration = Duration::from_millis(10);

/// All times are boot times.
pub struct CachedNames {
    names: BTreeMap<Bytes, Note>,
    /// The last reply to each thread. A thread's request proves that it has stored its earlier replies.
    replies: BTreeMap<u32, (Duration, Bytes)>,
    /// Every name has timed out by then.
    valid_until: Duration,
    paused_until: Duration,
    /// Names whose expiry has not been sent yet.
    expiring: usize,
    charge: Charge,
}

impl CachedNames {
    /// Records a name that goes to the kernel. False if it may not be cached.
    fn admit(&mut self, name: &[u8], now: Duration, thread: u32, note: impl FnOnce(&Bytes) -> Note) -> bool {
        let known = self.names.get_key_value(name).map(|(name, _)| name.clone());
        if now < self.paused_until || (known.is_none() && self.names.len() >= NAMES_MAX) {
            return false;
        }
        let name = known.unwrap_or_else(|| Bytes::copy_from_slice(name));

        if !self.replies.contains_key(&thread) {
            self.replies.retain(|_, (at, _)| now < *at + DELIVERY_MAX);
            if self.replies.len() >= THREADS_MAX {
                return false;
            }
        }
        self.replies.insert(thread, (now, name.clone()));
        self.insert(name, note);
        true
    }

    fn insert(&mut self, name: Bytes, note: impl FnOnce(&Bytes) -> Note) {
        self.names.entry(name).or_insert_with_key(|name| {
            self.charge.grow(NAME_BYTES + name.len());
            note(name)
        });
    }
}

impl Inode {
    fn with_names<T>(&self, work: impl FnOnce(&mut CachedNames) -> T) -> Option<T> {
        self.state.lock().kernel.names.as_deref_mut().map(work)
    }

    /// The kernel has unlinked `name` or renamed it away.
    pub(crate) fn name_removed(&self, name: &[u8]) {
        self.with_names(|cached| cached.charge.shrink(usize::from(cached.names.remove(name).is_some()) * (NAME_BYTES + name.len())));
    }

    /// Delays a path walk while a long expiry makes progress. The operation would otherwise hold the directory's lock for one commit
    /// between any two names. If the caller already holds the lock, the expiry stalls and the wait ends.
    pub(crate) async fn yield_to_expiry(&self) {
        let mut before = usize::MAX;
        while let Some(left) = self.with_names(|cached| cached.expiring).filter(|left| (BATCH..before).contains(left)) {
            before = left;
            tokio::time::sleep(STALL).await;
        }
    }
}

struct Expiry {
    dir: Arc<Inode>,
    ticket: u64,
    names: Vec<(Bytes, Note)>,
    /// The thread, the age of its reply and the name.
    replies: Vec<(u32, Duration, Bytes)>,
}

impl Expiry {
    async fn run(self, notify: Arc<dyn KernelNotify>, node: NodeId) {
        for (thread, age, _) in &self.replies {
            notify.reply_stored(*thread, *age).await;
        }
        for batch in self.names.chunks(BATCH) {
            join_all(batch.iter().map(|(name, _)| notify.inval_entry(node, name.clone()))).await;
            self.dir.with_names(|cached| cached.expiring -= batch.len());
        }
        self.dir.end_invalidation(self.ticket);
        drop((self.dir, self.names));
        // Threads in another PID namespace cannot be observed, so their names are expired once more.
        tokio::time::sleep(PAUSE).await;
        for (_, _, name) in self.replies {
            notify.inval_entry(node, name).await;
        }
    }
}

impl Kernel {
    fn names_of<'a>(&self, st: &'a mut State) -> &'a mut CachedNames {
        st.kernel.names.get_or_insert_with(|| {
            let (names, replies, valid_until, paused_until) = Default::default();
            Box::new(CachedNames { names, replies, valid_until, paused_until, expiring: 0, charge: self.tables.resident.charge(0) })
        })
    }

    fn note_name(&self, dir: &Inode, name: &Bytes) -> Note {
        self.tables.config.ledger.note(|| Record::Name { dir: dir.ino, name: name.clone() })
    }

    /// Records the names that the previous process has let the kernel cache. `None` if the kernel has forgotten the directory.
    pub(crate) fn adopt_names(&self, dir: InodeId, names: &[Bytes]) -> Option<Arc<Inode>> {
        let (dir, life) = (self.tables.load_inode(dir, None)?, if self.tables.leased { SHARED_LIFE_MAX } else { self.tables.config.valid });
        let mut st = dir.state.lock();
        st.kernel.inherit();
        let cached = self.names_of(&mut st);
        cached.valid_until = self.tables.boot_time() + life + TIMEOUT_MARGIN;
        names.iter().for_each(|name| cached.insert(name.clone(), |name| self.note_name(&dir, name)));
        drop(st);
        Some(dir)
    }

    /// How long the kernel may keep a name of `dir` that was read or made under `grant`. A later grant does not cover it.
    pub(crate) fn name_valid(&self, s: &Session, dir: &Inode, name: &[u8], grant: Grant, thread: u32) -> Duration {
        let (mut timeout, shared, now) = (self.tables.kernel_timeout(), self.tables.is_shared(), self.tables.boot_time());
        let mut st = dir.state.lock();
        if s.is_over() || !self.features().expires_names || grant == Grant::Through || grant != st.lease.current() {
            return Duration::ZERO;
        }
        if shared {
            let unchanged_ns = st.attr.as_ref().map_or(0, |attr| self.tables.now().saturating_sub(attr.ctime).max(0) as u64);
            let life = if st.lease.may_buffer() { SHARED_LIFE_MAX } else { Duration::from_nanos(unchanged_ns) };
            timeout = timeout.min(life.clamp(SHARED_LIFE_MIN, SHARED_LIFE_MAX));
        }
        let cached = self.names_of(&mut st);
        if !cached.admit(name, now, thread, |name| self.note_name(dir, name)) {
            return Duration::ZERO;
        }
        cached.valid_until = cached.valid_until.max(now + timeout + TIMEOUT_MARGIN);
        timeout
    }

    /// Returns when the kernel no longer trusts any name of `dir`. The name that is about to change goes first.
    pub(crate) async fn expire_names(&self, dir: &Arc<Inode>, changing: Option<Bytes>) {
        let now = self.tables.boot_time();

        let time_left = {
            let mut st = dir.state.lock();
            let cached = self.names_of(&mut st);
            let mut names = Vec::from_iter(std::mem::take(&mut cached.names));
            names.sort_by_key(|(name, _)| Some(name) != changing.as_ref());

            let replies = std::mem::take(&mut cached.replies).into_iter().filter(|(_, (at, _))| now < *at + DELIVERY_MAX);
            let replies = replies.map(|(thread, (at, name))| (thread, now.saturating_sub(at), name)).collect();
            cached.charge.shrink(cached.charge.bytes());
            cached.paused_until = now + PAUSE;

            let valid_until = cached.valid_until;
            if !names.is_empty() && now < valid_until + DELIVERY_MAX {
                cached.expiring += names.len();
                let expiry = Expiry { dir: dir.clone(), ticket: st.kernel.invalidations.begin(), names, replies };
                self.tables.runtime.spawn(expiry.run(self.tables.notify.clone(), self.tables.node_of(dir.ino)));
            }
            valid_until.saturating_sub(now).max(TIMEOUT_MARGIN)
        };

        // This includes entries that a rename moves to another name meanwhile.
        if tokio::time::timeout(time_left, dir.until(|st| st.kernel.invalidations.is_empty().then_some(()))).await.is_ok() {
            dir.with_names(|cached| {
                if cached.names.is_empty() {
                    cached.valid_until = Duration::ZERO;
                }
            });
        }
    }

    /// A rename moves the kernel's entry from `source` to `name` in `dir`, and keeps its timeout. That entry must be tracked or expired.
    pub(crate) fn name_moved_in(&self, (source, old): (&Inode, &Bytes), dir: &Arc<Inode>, grant: Grant, name: &Bytes) {
        let now = self.tables.boot_time();
        let Some(valid_until) = source.with_names(|cached| cached.valid_until).filter(|until| !until.is_zero()) else { return };
        let mut st = dir.state.lock();
        let is_covered = grant != Grant::Through && grant == st.lease.current();
        let cached = self.names_of(&mut st);
        cached.valid_until = cached.valid_until.max(valid_until);
        if !(is_covered && cached.admit(name, now, UNKNOWN_THREAD, |name| self.note_name(dir, name))) && now < valid_until + PAUSE {
            // Not awaited: the rename holds the directory's lock. Expiring the old name first waits for that lock on every kernel.
            let moved = self.tables.notify.inval_entry(self.tables.node_of(source.ino), old.clone());
            let note = self.note_name(dir, name);
            let (dir, expiry, ticket) =
                (dir.clone(), self.tables.notify.inval_entry(self.tables.node_of(dir.ino), name.clone()), st.kernel.invalidations.begin());
            self.tables.runtime.spawn(async move {
                futures::future::join(moved, expiry).await;
                dir.end_invalidation(ticket);
                drop(note);
            });
        }
    }
}
