//! The closed handles with locks whose release the kernel may be holding back.
//!
//! The kernel sends RELEASE only when the handle's read-ahead has been answered. A program that closes a file and locks it again could
//! otherwise meet its own lock. The kernel never says that a close was not the last, so the wait for a release has a limit.

use crate::tables::Tables;
use crate::types::HandleId;
use holdfast_objstore_proto::InodeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a release is awaited after the close, and after the file's last read.
const RELEASE_WAIT: Duration = Duration::from_millis(500);
/// The wait is rare, so it polls instead of adding a signal to every release.
const POLL: Duration = Duration::from_millis(1);
/// A stall of the process can use up the time while the release is in the kernel's queue. It cannot use up these polls.
const LAST_POLLS: u32 = 50;
/// The kernel reads a smaller file with one request, for which the program waits.
const READ_AHEAD_BYTES_MIN: u64 = 4096;

/// The time until which each release is awaited. An entry lasts at most as long as its handle.
#[derive(Default)]
pub(super) struct LateReleases(Mutex<BTreeMap<(InodeId, HandleId), Instant>>);

impl LateReleases {
    pub fn note_close(&self, id: HandleId, tables: &Tables) {
        let Ok(handle) = tables.handle(id) else { return };
        let may_read_ahead = {
            let st = handle.inode.state.lock();
            // Read-ahead can outlast an invalidation of its pages. A handle that bypasses the page cache reads ahead for its mappings.
            let may_fill = if handle.is_paged() { st.kernel.has_ever_filled_pages() } else { st.kernel.has_pages_in_transfer() };
            may_fill && st.attr.as_ref().is_none_or(|attr| attr.size > READ_AHEAD_BYTES_MIN)
        };
        if may_read_ahead {
            self.0.lock().insert((handle.inode.ino, id), Instant::now() + RELEASE_WAIT);
        }
    }

    pub fn released(&self, ino: InodeId, id: HandleId) {
        self.0.lock().remove(&(ino, id));
    }

    pub fn handles_of(&self, ino: InodeId) -> Vec<HandleId> {
        self.0.lock().range((ino, HandleId(0))..=(ino, HandleId(u64::MAX))).map(|((_, id), _)| *id).collect()
    }

    /// Returns when the handle is released, or is taken to have other descriptors.
    pub async fn wait(&self, ino: InodeId, id: HandleId, tables: &Tables) {
        let Some(mut until) = self.0.lock().get(&(ino, id)).copied() else { return };
        let Some(inode) = tables.cached_inode(ino) else { return };
        // Reads of other programs can go on for ever.
        let latest = until + 10 * RELEASE_WAIT;
        let mut polls_left = LAST_POLLS;
        while self.0.lock().contains_key(&(ino, id)) {
            if inode.state.lock().kernel.has_pages_in_transfer() {
                until = latest.min(Instant::now() + RELEASE_WAIT);
            }
            polls_left = if Instant::now() < until { LAST_POLLS } else { polls_left - 1 };
            if polls_left == 0 {
                return self.released(ino, id);
            }
            sleep(POLL).await;
        }
    }
}
