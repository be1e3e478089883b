//! Does the watchdog's work after a crash, while the next process waits for its cluster: it lets killed programs exit.
//!
//! It reads the requests and keeps them for the loop. If this process ends too, the kernel repeats them.

use super::fd::DevFd;
use super::recv::{Got, Receiver};
use super::{carried, watchdog};
use crate::decode::{Body, Request};
use crate::encode::Frame;
use crate::footprint::{Effect, Footprint};
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

/// Most takeovers are complete by then.
const DELAY: Duration = Duration::from_secs(1);
/// Further requests stay in the kernel.
const HELD_MAX: usize = 1 << 16;
const HELD_BYTES_MAX: usize = 32 << 20;

pub(crate) struct StandIn {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Option<Vec<Got>>>,
}

impl StandIn {
    pub fn start(fd: Arc<DevFd>, max_write: u32) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::Builder::new().name("fuse-watchdog".into()).spawn(move || hold(&fd, max_write, &stopped))?;
        Ok(Self { stop, thread })
    }

    /// The requests in their order. `None` if the kernel has not been asked to repeat those of the crashed process.
    pub(super) fn finish(self) -> Option<Vec<Got>> {
        drop(self.stop);
        self.thread.join().ok().flatten()
    }
}

fn hold(fd: &DevFd, max_write: u32, stopped: &mpsc::Receiver<()>) -> Option<Vec<Got>> {
    let is_needed_after = |pause| stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout);
    if !is_needed_after(DELAY) {
        return None;
    }
    carried::ask_to_repeat(fd).ok()?;
    let (mut receiver, mut held, mut bytes) = (Receiver::new(max_write, 1), Vec::new(), 0);
    while is_needed_after(watchdog::INTERVAL) {
        while held.len() < HELD_MAX && bytes < HELD_BYTES_MAX {
            let got @ Got::Request(_) = receiver.next(fd) else { break };
            if let Got::Request(Ok(Request { body: Body::Op(_, Some(payload)), .. })) = &got {
                bytes += payload.len();
            }
            held.push(got);
        }
        held.retain(|got| release_killed_caller(fd, got));
    }
    Some(held)
}

/// Returns whether the request must still run. A close must, because it ends locks. The kernel ignores its second reply.
fn release_killed_caller(fd: &DevFd, got: &Got) -> bool {
    let Got::Request(Ok(Request { context, body: Body::Op(op, _) })) = got else { return true };
    let effect = Footprint::of(op).effect;
    if effect == Effect::Writeback || !watchdog::is_caller_ending(context.pid, effect == Effect::Close) {
        return true;
    }
    fd.send(&Frame::error(context.unique, libc::EINTR));
    effect == Effect::Close
}
