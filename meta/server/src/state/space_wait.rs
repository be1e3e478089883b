//! Lets a checkpoint wait for space on a full filesystem.
//!
//! Another program can take the blocks that the ballast frees. redb refuses all further use after one failed write, so the error must
//! not reach it. The overlays and the log keep every command meanwhile.
//!
//! A startup and a shutdown do not wait here. They report the error, and the next startup replays the log.

use holdfast_objstore_base::failpoint;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// It also bounds how long a shutdown waits for the checkpoint to give up.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct SpaceWait {
    is_allowed: AtomicBool,
}

impl SpaceWait {
    pub fn set_allowed(&self, is_allowed: bool) {
        self.is_allowed.store(is_allowed, Ordering::Relaxed);
    }

    /// Repeats `change` while it lacks space. Blocks. Never pass a flush, because a failed flush may have dropped its pages.
    pub fn retry(&self, change: impl Fn() -> io::Result<()>) -> io::Result<()> {
        let mut has_waited = false;
        loop {
            let Err(error) = change() else { return Ok(()) };
            if error.kind() != io::ErrorKind::StorageFull || !self.is_allowed.load(Ordering::Relaxed) {
                return Err(error);
            }

            if !has_waited {
                failpoint::reached("meta.checkpoint_awaits_space");
                tracing::warn!("a checkpoint of the metadata waits for free space: {error}");
                has_waited = true;
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}
