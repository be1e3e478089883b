//! Back-pressure from compaction: spaces small writes evenly at the rate that the metadata service allows.
//!
//! Many short delays keep tail latency low, where stopping writers at a hard limit would stall them for seconds.

use crate::data::Writer;
use holdfast_objstore_proto::InodeId;
use parking_lot::Mutex;
use std::num::NonZeroU64;
use std::time::Duration;
use tokio::time::Instant;

/// Unused time that writers may make up for. It covers the timer's resolution and short pauses of the data thread.
const BURST: Duration = Duration::from_millis(20);
/// The longest delay of one write. The rate may have risen since earlier writes were charged.
const DELAY_MAX: Duration = Duration::from_millis(500);

/// When the bytes admitted so far are paid for.
#[derive(Default)]
pub(crate) struct Throttle(Mutex<Option<Instant>>);

impl Throttle {
    /// Charges a write and returns when it may start.
    fn admit(&self, now: Instant, bytes: u32, bytes_per_second: NonZeroU64) -> Instant {
        let mut paid_until = self.0.lock();
        let start = paid_until.map_or(now, |until| until.clamp(now.checked_sub(BURST).unwrap_or(now), now + DELAY_MAX));
        *paid_until = Some(start + Duration::from_nanos(u64::from(bytes) * 1_000_000_000 / bytes_per_second));
        start
    }
}

impl Writer {
    pub(crate) async fn throttle_write(&self, ino: InodeId, bytes: u32) {
        let Some(rate) = self.tables.current_session().meta.write_rate_limit(ino, bytes) else { return };
        let now = Instant::now();
        let start = self.throttle.admit(now, bytes, rate);
        if start > now {
            self.tables.metrics().vfs_writes_throttled.inc();
            tokio::time::sleep_until(start).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_spaced_at_the_rate_and_idle_time_earns_only_a_short_burst() {
        let (throttle, now) = (Throttle::default(), Instant::now());
        let rate = NonZeroU64::new(1_000_000).unwrap();
        let starts: Vec<_> = (0..3).map(|_| (throttle.admit(now, 1000, rate) - now).as_millis()).collect();
        assert_eq!(starts, [0, 1, 2]);
        let later = now + Duration::from_secs(60);
        assert_eq!((0..100).filter(|_| throttle.admit(later, 1000, rate) < later).count(), 20);
        assert_eq!((0..32).map(|_| throttle.admit(later, 500_000, rate)).max(), Some(later + DELAY_MAX));
    }
}
