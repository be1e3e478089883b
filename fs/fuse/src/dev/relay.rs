//! Decides which serving thread listens to the device.
//!
//! Each thread waits on an epoll instance of its own, and the device is in the listener's alone. Passing the role therefore wakes the
//! next thread only when a request is there, and a request never wakes two threads. No request changes threads after it has started.

use super::fd::DevFd;
use futures::task::AtomicWaker;
use holdfast_objstore_base::exec::{SPREAD_CORES_MIN, ThreadSet};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use parking_lot::Mutex;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::task::Waker;
use tokio::runtime::Handle;

/// The data thread. It listens first, and it alone serves the requests that must start in order.
pub(super) const HOME: usize = 0;

pub(super) struct Relay {
    pub fd: Arc<DevFd>,
    seats: Vec<Seat>,
    helpers: ThreadSet,
    listener: AtomicUsize,
    passing: Mutex<()>,
    closed: AtomicBool,
}

struct Seat {
    epoll: Epoll,
    waker: AtomicWaker,
}

impl Seat {
    fn new() -> io::Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        Ok(Self { epoll, waker: AtomicWaker::new() })
    }

    fn listen(&self, fd: &DevFd) -> nix::Result<()> {
        self.epoll.add(fd, EpollEvent::new(EpollFlags::EPOLLIN, 0))
    }
}

impl Relay {
    pub fn new(fd: Arc<DevFd>, runtimes: &[Handle]) -> io::Result<Self> {
        let helpers = ThreadSet::default();
        helpers.extend(runtimes.iter().cloned());
        let seats = (0..=runtimes.len()).map(|_| Seat::new()).collect::<io::Result<Vec<_>>>()?;
        seats[HOME].listen(&fd)?;
        Ok(Self { fd, seats, helpers, listener: AtomicUsize::new(HOME), passing: Mutex::new(()), closed: AtomicBool::new(false) })
    }

    /// A descriptor that is readable while `seat` listens and the device has a request, or has ended.
    pub fn signal(&self, seat: usize) -> io::Result<OwnedFd> {
        self.seats[seat].epoll.0.try_clone()
    }

    pub fn threads(&self) -> usize {
        self.seats.len()
    }

    /// Whether there are enough threads to share light requests too.
    pub fn is_wide(&self) -> bool {
        self.threads() >= SPREAD_CORES_MIN
    }

    /// With enough helpers, the data thread takes no turn. It has the commits, and in a single process the metadata.
    pub fn after(&self, seat: usize) -> usize {
        let helper = self.is_wide().then(|| self.helpers.next_position()).flatten();
        (helper.unwrap_or(seat) + 1) % self.seats.len()
    }

    /// `waker` is woken by [`Self::wake_listener`] and [`Self::close`].
    pub fn is_listener(&self, seat: usize, waker: &Waker) -> bool {
        self.seats[seat].waker.register(waker);
        self.listener.load(SeqCst) == seat
    }

    /// Only the listener may call it.
    pub fn pass(&self, to: usize) {
        let from = self.listener.load(SeqCst);
        if from == to {
            return;
        }
        // A successor that is awake can pass the role on before this call has ended.
        let _passing = self.passing.lock();
        // Removing a descriptor that is there cannot fail. Adding one fails only while the kernel is short of memory.
        let _ = self.seats[from].epoll.delete(&self.fd);
        self.listener.store(to, SeqCst);
        while let Err(error) = self.seats[to].listen(&self.fd) {
            tracing::warn!(%error, "cannot watch /dev/fuse; trying again");
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
    }

    pub fn wake_listener(&self) {
        self.seats[self.listener.load(SeqCst)].waker.wake();
    }

    /// Ends the helper threads' loops.
    pub fn close(&self) {
        self.closed.store(true, SeqCst);
        self.seats.iter().for_each(|seat| seat.waker.wake());
    }

    pub fn is_closed(&self) -> bool {
        self.closed.load(SeqCst)
    }
}
