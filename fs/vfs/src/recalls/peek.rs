//! Answers a peek: commits what another client needs, while this mount's writers carry on.
//!
//! A holder that is not in the middle of its work answers as to a glimpse or a recall, so that the other client can cache.

use crate::inode::{Inode, State};
use crate::recalls::Recalls;
use crate::tables::session::Session;
use holdfast_meta_client::{Glimpsed, Grant, Recall, Wanted};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Kind;
use std::sync::Arc;

/// A holder counts as busy for this long after a change.
const BUSY_NS: u64 = 100_000_000;
/// A copy of large files changes its directory only now and then.
const IDLE_NS: u64 = 2_000_000_000;
/// Commits of bytes that are overwritten meanwhile, before the holder gives the file up.
const TRIES: usize = 3;
/// A `stat` waits for the data of a smaller file, whose attributes the other client may then cache.
const LARGE_FILE_BYTES: u64 = 1 << 20;

impl Recalls {
    pub(crate) async fn peek(self: Arc<Self>, generation: u64, ino: InodeId, stamp: u64, wanted: Wanted) -> Glimpsed {
        let s = self.tables.current_session();
        let began = s.queue.last();
        if let Some(inode) = self.tables.cached_inode(ino).filter(|_| s.generation == generation) {
            let answer = match inode.kind {
                Kind::Dir if let Some(answer) = self.peek_without_commit(&s, &inode, stamp, &wanted) => Some(answer),
                Kind::Dir => s.telling(ino, self.peek_directory(&s, &inode, stamp)).await,
                _ => match s.telling(ino, self.peek_file(&s, &inode, stamp, &wanted)).await {
                    None if wanted == Wanted::NoData => s.telling(ino, self.peek_past_data(&s, &inode, stamp)).await,
                    answer => answer,
                },
            };
            if let Some(answer) = answer {
                return answer;
            }
        }
        if !wanted.has_data() {
            return self.glimpse_after(generation, ino, stamp, began).await;
        }
        self.recall(generation, Recall { ino, stamp, name: None }).await;
        Glimpsed::Returned
    }

    fn may_keep(&self, s: &Session, st: &State, stamp: u64) -> bool {
        // While a command is unanswered, a cache may be behind what the other client is about to see.
        let is_settled = !st.namespace.is_changing() && !st.data.is_publishing_through();
        let is_writer = is_settled && st.lease.may_queue() && st.lease.current() == Grant::Excl { stamp };
        !s.is_over() && (is_writer || st.lease.usable_share() == Some(stamp))
    }

    fn busy_answer(&self, inode: &Inode, st: &State, size_max: u64) -> Option<Glimpsed> {
        let attr = st.written_attr()?;
        let (own, number) = (st.overlay(attr, self.tables.node_of(inode.ino)), attr.number.max(st.data.last_number()));
        Some(Glimpsed::Busy {
            size: own.size.min(size_max),
            mapped: own.blocks * 512,
            mode: own.mode,
            mtime: own.mtime,
            ctime: own.ctime,
            number,
        })
    }

    /// Answers at once if no queued change concerns what is wanted of a directory.
    fn peek_without_commit(&self, s: &Session, dir: &Arc<Inode>, stamp: u64, wanted: &Wanted) -> Option<Glimpsed> {
        let name = match wanted {
            Wanted::Name(name) => Some(name),
            Wanted::Attributes => None,
            Wanted::NoData | Wanted::Bytes { .. } | Wanted::AllData => return None,
        };
        let mut st = dir.state.lock();
        if s.queue.is_drained() || st.lease.share().is_some() || !self.may_keep(s, &st, stamp) || s.queue.changes(dir.ino, name) {
            return None;
        }
        st.namespace.share();
        let own = st.overlay(st.attr.as_ref()?, self.tables.node_of(dir.ino));
        // The mount is busy elsewhere, so the other client may cache this directory.
        if st.is_clean() && self.tables.now().abs_diff(own.ctime) >= IDLE_NS {
            if !st.lease.begin_glimpse(stamp) || !st.lease.end_glimpse(stamp) {
                return None;
            }
            st.lease.downgrade();
            self.kernel.note_held(dir, &mut st);
            return Some(Glimpsed::Shared);
        }
        Some(Glimpsed::Writing { size: own.size, mapped: own.blocks * 512, mode: own.mode, mtime: own.mtime, ctime: own.ctime })
    }

    async fn peek_directory(&self, s: &Session, dir: &Inode, stamp: u64) -> Option<Glimpsed> {
        // The directory's attributes show a name from its claim on, so the reader must find it.
        let creating = dir.state.lock().session.creating();
        dir.until(|st| (creating.is_empty() || st.sharing().creating.is_disjoint(&creating)).then_some(())).await;
        let began = self.delegations.next_change();
        self.may_keep(s, &dir.state.lock(), stamp).then_some(())?;
        s.unless_stuck(s.queue.drain()).await?.ok()?;
        let (mut st, now) = (dir.state.lock(), self.tables.clock.boot_ns());
        if st.namespace.changed_after(began) {
            st.session.busy_until_ns = now + BUSY_NS;
        }
        let is_busy = st.lease.share().is_some() || now < st.session.busy_until_ns;
        self.busy_answer(dir, &st, u64::MAX).filter(|_| is_busy && self.may_keep(s, &st, stamp))
    }

    /// Reports the attributes of a large file, open or closed, without waiting for its data. That may be behind a whole backlog,
    /// and a listing would wait again for each file.
    async fn peek_past_data(&self, s: &Session, inode: &Inode, stamp: u64) -> Option<Glimpsed> {
        let is_on_its_way = |st: &State| st.size() >= LARGE_FILE_BYTES && st.has_dirty_data() && self.may_keep(s, st, stamp);
        let last_step = {
            let mut st = inode.state.lock();
            is_on_its_way(&st).then_some(())?;
            st.namespace.share();
            st.namespace.last_step()
        };
        s.queue.commit_through(last_step).await.ok()?;

        let st = inode.state.lock();
        let own = st.overlay(st.attr.as_ref().filter(|_| is_on_its_way(&st))?, self.tables.node_of(inode.ino));
        Some(Glimpsed::Writing { size: own.size, mapped: own.blocks * 512, mode: own.mode, mtime: own.mtime, ctime: own.ctime })
    }

    async fn peek_file(&self, s: &Arc<Session>, inode: &Arc<Inode>, stamp: u64, wanted: &Wanted) -> Option<Glimpsed> {
        let is_shared = self.tables.is_shared();
        let queued = {
            let st = inode.state.lock();
            // Only a recall makes the kernel send what a mapping has stored.
            let is_streaming =
                st.lease.was_recalled() && !st.kernel.may_have_pages() && self.tables.now().abs_diff(st.data.wrote_at()) < BUSY_NS;
            let is_busy = is_shared && st.writers > 0 && (is_streaming || st.lease.share().is_some());
            (is_busy && self.may_keep(s, &st, stamp)).then(|| st.namespace.queued())?
        };

        s.queue.commit_through(queued).await.ok()?;
        for _ in 0..TRIES {
            let (size, bytes, is_dirty) = {
                let mut st = inode.state.lock();
                let size = st.written_attr()?.size.max(st.append_offset());
                let bytes = match wanted {
                    Wanted::Bytes { range, size_min } => range.start..range.end.min(size.max(*size_min)),
                    Wanted::NoData | Wanted::AllData | Wanted::Name(_) | Wanted::Attributes => 0..0,
                };
                st.data.watch(bytes.clone());
                (size, bytes.clone(), st.has_unpublished(&bytes))
            };

            if is_dirty || *wanted == Wanted::AllData {
                self.commits.sync_earlier_writes(s, inode).await.ok()?;
            }
            let mut st = inode.state.lock();
            self.may_keep(s, &st, stamp).then_some(())?;
            if st.data.end_watch(&bytes) && !st.has_unpublished(&bytes) {
                return self.busy_answer(inode, &st, size);
            }
        }
        None
    }
}
