//! The simulator's place between one client process and the cluster. It holds calls back, and notes what the client may write.
//!
//! A held call was made at its usual moment, and only its future rests. Any scheduler could do the same, so a pause excuses nothing.

use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::InodeId;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// The kinds of call at which a task can be held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Point {
    Command,
    Delegation,
    Lookup,
    Map,
    Write,
    Flush,
    Read,
}

impl Point {
    pub const ALL: [Point; 7] = [Point::Command, Point::Delegation, Point::Lookup, Point::Map, Point::Write, Point::Flush, Point::Read];
}

pub struct Pause {
    /// `None` stands for every kind.
    pub point: Option<Point>,
    /// The number of such calls that pass first.
    pub skips: u64,
    /// The task rests with the reply in hand. Otherwise it rests before it first polls the call.
    pub is_after: bool,
}

struct Armed {
    pause: Pause,
    begin: oneshot::Sender<Point>,
    has_ended: oneshot::Receiver<()>,
}

#[derive(Default)]
pub struct Tap {
    armed: Mutex<Vec<Armed>>,
    /// The inodes that the client has created, or has asked to write.
    pub writable: Mutex<BTreeSet<InodeId>>,
    /// The files of unanswered prefetches for writing.
    pub prefetching: Mutex<BTreeSet<InodeId>>,
    /// Hears of the reply to each command.
    pub committed: Arc<Notify>,
    /// While it is above 0, each stripe is refused for lack of space.
    pub shortages: AtomicUsize,
    /// When a stripe was last refused for lack of space.
    pub refused_at: Mutex<Option<Instant>>,
    /// [`Bug::DroppedWhenFull`](crate::Bug::DroppedWhenFull) is planted.
    pub drops_when_full: AtomicBool,
}

impl Tap {
    /// The files that the leader may count as written by this client.
    pub fn possibly_held(&self) -> BTreeSet<InodeId> {
        &*self.writable.lock() | &*self.prefetching.lock()
    }

    pub fn new(committed: Arc<Notify>) -> Arc<Tap> {
        Arc::new(Tap { committed, ..Tap::default() })
    }

    /// Holds one later call. The receiver hears that it is held, and dropping the sender lets it go on.
    pub fn arm(&self, pause: Pause) -> (oneshot::Receiver<Point>, oneshot::Sender<()>) {
        let (begin, has_begun) = oneshot::channel();
        let (end, has_ended) = oneshot::channel();
        self.armed.lock().push(Armed { pause, begin, has_ended });
        (has_begun, end)
    }

    pub fn around<'a, T: Send + 'a>(&self, point: Point, call: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        let Some(Armed { pause, begin, has_ended }) = self.take_due(point) else { return call };
        let rest = async move {
            let _ = begin.send(point);
            let _ = has_ended.await;
        };
        Box::pin(async move {
            if pause.is_after {
                let reply = call.await;
                rest.await;
                reply
            } else {
                rest.await;
                call.await
            }
        })
    }

    fn take_due(&self, point: Point) -> Option<Armed> {
        let mut armed = self.armed.lock();
        armed.retain(|armed| !armed.begin.is_closed());
        for index in 0..armed.len() {
            let pause = &mut armed[index].pause;
            if pause.point.is_some_and(|wanted| wanted != point) {
                continue;
            }
            if pause.skips == 0 {
                return Some(armed.remove(index));
            }
            pause.skips -= 1;
        }
        None
    }
}
