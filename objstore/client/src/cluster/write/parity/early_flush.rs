//! Flushes the devices of a stream while the client's link is its limit. The devices have idle time then.
//!
//! A virtual disk can cache seconds of writes. One flush of all of them would outlast the stripes in flight, and leave the link idle.
//! It would also delay the final `fsync`. No guarantee depends on an early flush: the writer still flushes each stripe by its token.

use crate::Cluster;
use crate::cluster::write::flush::flush_together;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::OsdId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

/// Half of what a mount has in flight.
const INTERVAL: Duration = Duration::from_millis(250);

/// Locked until the running flush and its interval have ended.
#[derive(Default)]
pub(crate) struct EarlyFlush(Arc<Mutex<()>>);

impl Cluster {
    /// Flushes `homes` in the background, unless a flush is running or has just run. A hard disk would pay for it with a seek.
    pub(super) fn flush_early(&self, homes: &[OsdId]) {
        if self.any_hard_disk(homes.iter().copied()) {
            return;
        }
        let Ok(turn) = self.early_flush.0.clone().try_lock_owned() else { return };

        failpoint::reached("client.flushed_early");
        let slots = homes.iter().filter_map(|osd| self.slot(*osd)).collect();
        let next_at = Instant::now() + INTERVAL;
        tokio::spawn(async move {
            // An OSD remembers a failed flush, so the writer's own flush reports it.
            flush_together(slots).await;
            sleep_until(next_at).await;
            drop(turn);
        });
    }
}
