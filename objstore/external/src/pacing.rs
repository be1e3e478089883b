//! Bounds the upload buffer in time. A sync may have to wait for all of it.

use holdfast_objstore_base::backlog::{Admitted, Backlog};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const DRAIN_TIME: Duration = Duration::from_millis(250);
const ASSUMED_BYTES_PER_SECOND: u64 = 256 << 20;
const OBJECT_BYTES: u64 = STRIPE_BYTES_MAX as u64;
const WINDOW_BYTES_MIN: u64 = 2 * OBJECT_BYTES;
/// A stripe up to this size never waits.
const LIGHT_BYTES_MAX: u64 = 128 << 10;

pub struct Pacing {
    backlog: Arc<Backlog>,
    /// The duration of the latest large upload that began and ended within the smallest window.
    unloaded: Mutex<Option<Duration>>,
}

impl Pacing {
    pub fn new() -> Self {
        Self { backlog: Backlog::new(DRAIN_TIME, ASSUMED_BYTES_PER_SECOND), unloaded: Mutex::default() }
    }

    /// A distant store is slow for each upload, and fast for many. The window therefore grows until uploads slow each other down.
    fn window(&self) -> u64 {
        let Some(unloaded) = *self.unloaded.lock() else { return WINDOW_BYTES_MIN };
        (self.backlog.window(DRAIN_TIME.max(unloaded * 3 / 2)) + OBJECT_BYTES / 2).max(WINDOW_BYTES_MIN)
    }

    /// Keep the result until the stripe's upload begins.
    pub async fn admit(&self, bytes: u64) -> Option<Admitted> {
        if bytes <= LIGHT_BYTES_MAX {
            return None;
        }
        let _turn = self.backlog.turn.lock().await;
        // Open objects are not on their way yet, so nobody waits for them alone.
        self.backlog
            .wait(|| if self.backlog.in_flight_bytes() == 0 && bytes < OBJECT_BYTES / 2 { u64::MAX } else { self.window() - bytes })
            .await;
        Some(self.backlog.admit(bytes))
    }

    pub async fn measure(&self, bytes: u64, admitted: Vec<Admitted>, upload: impl Future<Output = ()>) {
        let _in_flight = self.backlog.depart(bytes);
        drop(admitted);
        let is_unloaded = || self.backlog.in_flight_bytes() < WINDOW_BYTES_MIN + OBJECT_BYTES / 2;
        let was_unloaded = is_unloaded();
        let begun = Instant::now();
        upload.await;
        let mut unloaded = self.unloaded.lock();
        // Any faster upload corrects a duration that an outage has stretched.
        if bytes >= OBJECT_BYTES / 2 && (was_unloaded && is_unloaded() || unloaded.is_none_or(|known| begun.elapsed() < known / 4)) {
            *unloaded = Some(begun.elapsed());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{sleep, sleep_until};

    /// Returns the percentage of the link that is used, and the objects in flight at the end.
    async fn copy(transfer: Duration, latency: Duration) -> (u32, u64) {
        const OBJECTS: u32 = 2000;
        let pacing = Arc::new(Pacing::new());
        let begun = Instant::now();
        let mut link_free_at = begun;
        for _ in 0..OBJECTS {
            let admitted = Vec::from_iter(pacing.admit(OBJECT_BYTES).await);
            link_free_at = link_free_at.max(Instant::now()) + transfer;
            let pacing = pacing.clone();
            let upload = async move {
                sleep_until(link_free_at).await;
                sleep(latency).await;
            };
            tokio::spawn(async move { pacing.measure(OBJECT_BYTES, admitted, upload).await });
        }
        ((100.0 * (transfer * OBJECTS).div_duration_f64(link_free_at - begun)) as u32, pacing.backlog.bytes() / OBJECT_BYTES)
    }

    #[tokio::test(start_paused = true)]
    async fn the_link_stays_full_with_little_more_than_its_rate_times_its_latency() {
        for (transfer_ms, latency_ms, objects_max) in [(100, 5, 4), (10, 100, 30), (50, 1500, 64)] {
            let (percent, objects) = copy(Duration::from_millis(transfer_ms), Duration::from_millis(latency_ms)).await;
            assert!(percent >= 95 && objects <= objects_max, "{transfer_ms} and {latency_ms} ms: {percent} %, {objects} objects");
        }
    }
}
