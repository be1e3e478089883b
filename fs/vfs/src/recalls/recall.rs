//! Giving a grant back when the service asks.
//!
//! What always holds: the recall is marked before its future is first polled; operations that arrive meanwhile are served from what is held and ask
//! nobody, so nothing the kernel does can wait for the recall while the recall waits for the kernel; the grant goes only when nothing is dirty, in
//! flight, pending or half read; a recall whose session ended, or which another has finished, touches nothing more.
//! What it leaves out: what happens to a holder that does not answer in time (evict).

use crate::inode::{Inode, State};
use crate::kernel::names::UNKNOWN_THREAD;
use crate::recalls::Recalls;
use crate::tables::session::Session;
use bytes::Bytes;
use holdfast_meta_client::Recall;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::meta::Kind;
use std::sync::Arc;
use std::time::Duration;

/// Rounds in which readers may go on reading while the recall tries to catch up with them; then they wait at the gate.
const OPEN_ROUNDS: usize = 2;
/// How long an invalidation may wait for pages that those at the gate hold, before the gate opens for them.
const GATE_WAIT: Duration = Duration::from_millis(200);
/// Lets a read that the kernel has just sent reach the gate. Otherwise one page fault could block the invalidation of every round.
const ARRIVAL_WAIT: Duration = Duration::from_millis(5);
/// Requests at the gate can fill the kernel's slots and so hold back mapped pages. Later rounds keep it shut, so that the recall ends.
const ROUNDS_OPENED_FOR_WRITEBACK: usize = 4;

/// One recall being answered. Dropped, it leaves no gate shut.
struct Yielding<'a> {
    session: &'a Arc<Session>,
    inode: &'a Arc<Inode>,
    stamp: u64,
    /// The service did not ask, so it has to be told.
    voluntary: bool,
}

impl Yielding<'_> {
    /// Whether what is held is still what this recall takes. Ask under the inode's lock: evictions take it too.
    fn goes_on(&self, st: &State) -> bool {
        !self.session.is_over() && st.lease.is_recalling(self.stamp)
    }

    /// Shuts the gate, for writers or for all; false when the recall is over.
    fn shut(&self, all: bool) -> bool {
        let mut st = self.inode.state.lock();
        let goes_on = self.goes_on(&st);
        if goes_on {
            st.session.shut_gate(self.session.generation, all);
        }
        goes_on
    }

    /// Opens the gate, if it is this session's.
    fn open(&self) {
        self.inode.state.lock().session.open_gate(self.session.generation);
        self.inode.changed.notify_waiters();
    }
}

impl Drop for Yielding<'_> {
    fn drop(&mut self) {
        self.open();
    }
}

impl Recalls {
    pub(crate) fn recall(self: Arc<Self>, generation: u64, recall: Recall) -> BoxFuture<'static, ()> {
        let done = || -> BoxFuture<'static, ()> { Box::pin(std::future::ready(())) };
        let session = self.tables.current_session();
        if session.generation != generation {
            return done();
        }
        if self.is_taking_over.get() {
            // The delegation may be one that the session has inherited and the table does not have yet.
            return Box::pin(async move {
                self.is_taking_over.until(|is| (!is).then_some(())).await;
                self.recall(generation, recall).await;
            });
        }
        self.delegations.recent.lock().note(recall.ino, recall.stamp);
        let Some(inode) = self.tables.inodes.get(&recall.ino).map(|i| i.clone()) else { return done() };
        let (share, is_held) = {
            let lease = &mut inode.state.lock().lease;
            (lease.recall_share(recall.stamp), lease.recall(recall.stamp))
        };
        if let Some(stamp) = share {
            self.tables.metrics().vfs_recalls.inc();
            return Box::pin(async move { self.yield_share(&session, &inode, stamp, false).await });
        }
        if !is_held {
            return done();
        }
        self.tables.metrics().vfs_recalls.inc();
        Box::pin(async move {
            let yielding = Yielding { session: &session, inode: &inode, stamp: recall.stamp, voluntary: false };
            match inode.kind {
                Kind::Dir => self.yield_dir(&yielding, recall.name).await,
                _ => self.yield_file(&yielding, true).await,
            }
        })
    }

    /// Completes `Lease::begin_return`.
    pub(super) async fn return_delegation(&self, session: &Arc<Session>, inode: &Arc<Inode>, stamp: u64) {
        let yielding = Yielding { session, inode, stamp, voluntary: true };
        match inode.kind {
            Kind::Dir => self.yield_dir(&yielding, None).await,
            _ => self.yield_file(&yielding, false).await,
        }
    }

    /// The same for a file that stays in the table, and may therefore keep its pages.
    pub(super) async fn return_for_hint(&self, session: &Arc<Session>, inode: &Arc<Inode>, stamp: u64) {
        self.yield_file(&Yielding { session, inode, stamp, voluntary: true }, true).await;
    }

    fn finish_yield(&self, yielding: &Yielding<'_>, st: &mut State) {
        st.lease.yielded();
        self.kernel.note_held(yielding.inode, st);
        self.garbage.bury(st.discard());
        if yielding.voluntary {
            // Under the inode's lock, so that it cannot release a newer grant.
            yielding.session.meta.release(vec![yielding.inode.ino]);
            self.delegations.recent.lock().note(yielding.inode.ino, yielding.stamp);
        }
    }

    async fn yield_file(&self, yielding: &Yielding<'_>, may_retain_pages: bool) {
        let inode = yielding.inode;
        let node = self.tables.node_of(inode.ino);
        let retains_pages = {
            let mut st = inode.state.lock();
            st.kernel.take_kept_range();
            st.namespace.share();
            may_retain_pages && yielding.goes_on(&st) && self.kernel.retain_pages(&mut st)
        };
        // It fails only if the file or the session is gone.
        let _ = yielding.session.telling(inode.ino, self.delegations.pin(yielding.session, inode)).await;
        if retains_pages {
            self.tables.notify.inval_inode(node, -1, 0).await;
        } else {
            self.beside_reads(yielding, self.kernel.drop_pages(inode, 0..u64::MAX)).await;
        }
        let mapped_pages = || yielding.session.telling(inode.ino, self.kernel.mapped_pages_arrived(inode));
        mapped_pages().await;
        let readers = || yielding.session.telling(inode.ino, self.kernel.await_readers(inode, UNKNOWN_THREAD));
        readers().await;
        let mut was_blocked = false;
        for round in 0.. {
            // From here on nothing new becomes dirty but what mappings have dirtied, so that there is little to write however slow the devices are. Not
            // before the invalidation: a writer at the gate may hold the lock of a page that the kernel is to drop.
            let gated = round >= OPEN_ROUNDS;
            if !yielding.shut(false) {
                return;
            }
            // Errors are recorded for the handles; what could not be written is dropped, and then nothing is held.
            let _ = self.commits.sync_for_successor(yielding.session, inode).await;
            if gated {
                if !yielding.shut(true) {
                    return;
                }
                self.beside_reads(yielding, inode.until(|st| (!st.data.is_being_read() || !yielding.goes_on(st)).then_some(()))).await;
                if was_blocked {
                    tokio::time::sleep(ARRIVAL_WAIT).await;
                }
            }
            let read = {
                let mut st = inode.state.lock();
                if !yielding.goes_on(&st) {
                    return;
                }
                let read = st.kernel.take_kept_range();
                if read.is_none() && !st.data.is_being_read() && st.is_clean() {
                    let size = st.size();
                    st.kernel.yield_size(size);
                    self.finish_yield(yielding, &mut st);
                    st.session.open_gate(yielding.session.generation);
                    inode.changed.notify_waiters();
                    break;
                }
                read
            };
            let Some(read) = read else { continue };
            let mut inval = self.kernel.drop_pages_beside_gated_reads(inode, read);
            was_blocked = tokio::time::timeout(GATE_WAIT, &mut inval).await.is_err();
            if was_blocked {
                // Its pages belong to readers or writers who wait at the gate: let them through, they count as a new round.
                yielding.open();
                self.beside_reads(yielding, inval).await;
            }
            let mut arrived = std::pin::pin!(mapped_pages());
            if tokio::time::timeout(GATE_WAIT, &mut arrived).await.is_err() {
                if round < ROUNDS_OPENED_FOR_WRITEBACK {
                    yielding.open();
                }
                arrived.await;
            }
            readers().await;
        }
        if !yielding.voluntary {
            self.tables.notify.inval_inode(node, -1, 0).await;
        }
    }

    /// Awaits what reads under way may hold up, in the kernel or here, as long as the OSDs let them wait: see `telling`.
    async fn beside_reads<T>(&self, yielding: &Yielding<'_>, work: impl Future<Output = T>) -> T {
        let inode = yielding.inode;
        yielding.session.telling_while(inode.ino, || inode.state.lock().data.is_being_read(), work).await
    }

    async fn yield_dir(&self, yielding: &Yielding<'_>, name: Option<Bytes>) {
        let dir = yielding.inode;
        let node = self.tables.node_of(dir.ino);
        let queued = {
            let mut st = dir.state.lock();
            st.kernel.outdate_listing();
            st.namespace.queued()
        };
        self.tables.notify.inval_inode(node, 0, 0).await;
        let s = yielding.session;
        let work = futures::future::join(self.kernel.expire_names(dir, name), s.unless_stuck(s.queue.commit_through(queued)));
        s.telling(dir.ino, work).await;
        loop {
            let queued = {
                let mut st = dir.state.lock();
                if !yielding.goes_on(&st) {
                    return;
                }
                if st.namespace.queued() == 0 {
                    return self.finish_yield(yielding, &mut st);
                }
                st.namespace.queued()
            };
            // The commit fails only if the session ends.
            let _ = s.telling(dir.ino, Box::pin(self.commit_directory(s, dir, yielding.stamp, queued))).await;
        }
    }
}
