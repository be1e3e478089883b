//! How many large direct writes of a handle are answered before the devices have them.
//!
//! A stripe needs all of its devices, so with a short window one device's seek or journal commit leaves the others idle.
//! A writer that mostly waits therefore gets a longer one. With fast devices that would only push the data out of the processor's cache.

use crate::data::waits::Waits;
use std::ops::Range;

/// Four keep a device busy while the next is copied and coded.
const WINDOW: usize = 4;
/// Each holds one of the binding's 32 receive buffers.
const LONG_WINDOW: usize = 28;
/// The devices are judged again after this much, because a passing load may have made them slow.
const VERDICT_BYTES: u64 = 4 << 30;

#[derive(Debug, Default)]
pub struct Behind {
    waits: Waits,
    /// The end of the latest wait.
    waited_until_ns: u64,
    /// Written since the devices were found slow.
    slow_bytes: u64,
    /// The end of the last write.
    next: u64,
    is_stream: bool,
}

impl Behind {
    pub fn is_slow(&self) -> bool {
        self.waits.is_slow()
    }

    /// Notes a write, and returns whether it continues a stream. Concurrent writes of a stream arrive slightly out of order.
    pub fn continues_stream(&mut self, offset: u64, len: u64) -> bool {
        self.slow_bytes = if self.is_slow() { self.slow_bytes + len } else { 0 };
        if self.slow_bytes > VERDICT_BYTES {
            self.waits = Waits::default();
        }

        self.is_stream = offset == self.next || self.is_stream && offset.abs_diff(self.next) <= LONG_WINDOW as u64 * len;
        self.next = offset.saturating_add(len);
        self.is_stream
    }

    /// The stripes in flight, if each has this many `writes`. With two, the devices write one while the next is coded.
    pub fn window(&self, stripes_in_flight_max: usize, writes: usize) -> usize {
        let window = if self.is_slow() { LONG_WINDOW } else { (stripes_in_flight_max / 2).clamp(WINDOW, LONG_WINDOW) };
        window.div_ceil(writes).max(2)
    }

    /// Time in which several writes wait counts once. The verdict thus follows the devices' rate, and not the length of a queue.
    pub fn waited(&mut self, bytes: u64, ns: Range<u64>) {
        self.waits.record(bytes, ns.end.saturating_sub(ns.start.max(self.waited_until_ns)));
        self.waited_until_ns = self.waited_until_ns.max(ns.end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::waits::SAMPLE_BYTES;

    #[test]
    fn only_a_writer_that_waits_for_slow_devices_gets_the_long_window() {
        let [mut fast, mut slow] = <[Behind; 2]>::default();
        fast.waited(SAMPLE_BYTES, 0..SAMPLE_BYTES / 2);
        slow.waited(SAMPLE_BYTES, 0..SAMPLE_BYTES * 4);
        slow.waited(SAMPLE_BYTES, 0..0);
        assert_eq!((fast.window(8, 1), slow.window(8, 1), fast.window(8, 4)), (WINDOW, LONG_WINDOW, 2));
    }

    #[test]
    fn a_deep_queue_before_fast_devices_does_not_make_them_slow() {
        let (mut behind, len, each_ns) = (Behind::default(), 1 << 20, 500_000);
        (1..100u64).for_each(|done| behind.waited(len, done.saturating_sub(16) * each_ns..done * each_ns));
        assert!(!behind.is_slow());
    }

    #[test]
    fn the_verdict_expires() {
        let mut behind = Behind::default();
        behind.waited(SAMPLE_BYTES, 0..SAMPLE_BYTES * 4);

        let verdicts = [0, VERDICT_BYTES].map(|offset| behind.continues_stream(offset, VERDICT_BYTES) && behind.is_slow());
        assert_eq!(verdicts, [true, false]);
    }
}
