//! Keeps accepted data for which the OSDs have no space, and paces its further attempts.
//!
//! The ledger reserves space for every accepted write. A failed disk, a drain or another program can still take that space away.

use crate::data::Writer;
use crate::inode::Inode;
use crate::tables::session::Session;
use crate::tables::stall::Waiter;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::StripeId;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};

/// How often the OSDs' reports are read. That sends no message.
const POLL: Duration = Duration::from_millis(200);
/// Each refused attempt costs a stripe id and a commit, so attempts become rare while the reports show no new space.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Refused stripes try again one at a time, because several could each take a part of the space that one of them needs.
pub(super) type Retries = Mutex<Backoff>;

#[derive(Default)]
pub(super) struct Backoff {
    pause: Duration,
}

/// The state of one stripe between its attempts.
#[derive(Default)]
pub(super) struct Refused<'a> {
    waiter: Option<Waiter<'a>>,
    turn: Option<MutexGuard<'a, Backoff>>,
}

impl Drop for Refused<'_> {
    /// The stripe has found space, so the next one tries at once.
    fn drop(&mut self) {
        if let Some(backoff) = &mut self.turn {
            backoff.pause = Duration::ZERO;
        }
    }
}

fn join_stall(s: &Session) -> Waiter<'_> {
    failpoint::reached("vfs.space_awaited");
    let waiter = s.stall.join();

    // Other writers stop waiting for this session's credit once the leader knows.
    s.meta.space_lease().inspect(|lease| lease.renew());
    waiter
}

impl Writer {
    /// Call it after the OSDs have refused accepted data. Returns when the next attempt is due, or the session has ended.
    pub(super) async fn await_space<'a>(&'a self, s: &'a Session, inode: &Inode, refused: &mut Refused<'a>) {
        refused.waiter.get_or_insert_with(|| join_stall(s));
        if let Some(mut backoff) = refused.turn.take() {
            backoff.pause = (2 * backoff.pause).clamp(POLL, PAUSE_MAX);
        }

        let next_turn = async {
            let backoff = self.retries.lock().await;
            let due = Instant::now() + backoff.pause;
            let free_bytes = || self.tables.objects.space(self.tables.code()).free;
            let before = free_bytes();
            while !s.is_over() && Instant::now() < due && free_bytes() <= before && !inode.state.lock().data.is_abandoned() {
                sleep(POLL).await;
            }
            backoff
        };
        refused.turn = Some(s.telling(inode.ino, next_turn).await);
    }

    /// Runs beside the flush that begins with the stripe `first`. A flush needs space to replace the shards of a failed OSD.
    pub(super) async fn stall_while_flush_lacks_space(&self, s: &Session, first: StripeId) -> Infallible {
        let lacks_space = || self.tables.objects.admission().is_flush_blocked(first);
        loop {
            sleep(POLL).await;

            let _waiter = lacks_space().then(|| join_stall(s));
            while lacks_space() {
                sleep(POLL).await;
            }
        }
    }
}
