//! Measures the speed of an OSD's device, and tells a defect from a dead device.
//!
//! The speed is busy time per unit of work, so a long queue does not make a device look slow. The OSD's users compare it with its peers'.

use super::index::Key;
use super::osd::Inner;
use crate::log;
use holdfast_objstore_proto::shard::{DeviceHealth, Error, ShardKey};
use parking_lot::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

/// A hard disk moves this much in the time of one seek.
const REQUEST_BYTES: u64 = 1536 << 10;
/// A period lasts this long at least, and has at least this many requests.
const PERIOD: Duration = Duration::from_secs(10);
const PERIOD_REQUESTS_MIN: u64 = 8;
/// The best of this many periods counts, so a single stall has no effect.
const PERIODS: usize = 3;
/// A slow device gets no writes, and may get no reads. It is tried again after this long.
const AGE_MAX: Duration = Duration::from_secs(600);
/// The spans in which a readable shard is sought before the device is given up.
const PROBED_SPANS: usize = 6;

#[derive(Default)]
pub(super) struct Health(Mutex<State>);

#[derive(Default)]
struct State {
    in_flight: u32,
    /// `busy` includes the time up to here.
    counted_until: Option<Instant>,
    period_start: Option<Instant>,
    busy: Duration,
    /// With [`REQUEST_BYTES`] for each request.
    work_bytes: u64,
    service_us: [u32; PERIODS],
    has_defects: bool,
}

/// Held while a request is at the device, or waits for it.
pub(super) struct Busy<'a> {
    health: &'a Health,
    bytes: u64,
}

impl Health {
    pub fn begin(&self, bytes: u64) -> Busy<'_> {
        let mut state = self.0.lock();
        if state.in_flight == 0 {
            state.counted_until = Some(Instant::now());
        }
        state.in_flight += 1;
        Busy { health: self, bytes }
    }

    pub fn in_flight(&self) -> usize {
        self.0.lock().in_flight as usize
    }

    pub fn report(&self) -> DeviceHealth {
        let state = self.0.lock();
        let is_recent = state.period_start.is_some_and(|at| at.elapsed() < AGE_MAX);
        let service_us = state.service_us.into_iter().min().filter(|_| is_recent).unwrap_or(0);
        DeviceHealth { service_us, has_defects: state.has_defects }
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        let mut state = self.health.0.lock();
        let now = Instant::now();
        let since = state.counted_until.replace(now).unwrap_or(now);
        state.in_flight -= 1;
        state.busy += now - since;
        state.work_bytes += REQUEST_BYTES + self.bytes;
        let requests = state.work_bytes / REQUEST_BYTES;
        if now - *state.period_start.get_or_insert(since) >= PERIOD && requests >= PERIOD_REQUESTS_MIN {
            state.service_us.rotate_right(1);
            state.service_us[0] = (state.busy.as_micros() / u128::from(requests)).clamp(1, u32::MAX.into()) as u32;
            (state.period_start, state.busy, state.work_bytes) = (Some(now), Duration::ZERO, 0);
        }
    }
}

impl Inner {
    /// As [`Inner::unreadable`], but a device that can still read other shards stays in service. Repair then drains it.
    pub(super) async fn read_failed(&self, key: ShardKey, error: log::Error) -> Error {
        let is_last =
            matches!(&error, log::Error::Io(e) if !e.is_shortage()) && self.read_errors.load(Relaxed) + 1 >= self.config.read_errors_max;
        if is_last && Box::pin(self.can_read_other_than(key.into())).await {
            self.read_errors.store(0, Relaxed);
            if !std::mem::replace(&mut self.health.0.lock().has_defects, true) {
                tracing::warn!("{}: part of its device is unreadable, so its shards will be moved: {error}", self.id());
            }
        }
        self.unreadable(key, error)
    }

    async fn can_read_other_than(&self, failed: Key) -> bool {
        let places: Vec<_> = {
            let state = self.state.lock();
            let (shards, spans) = (&state.index.shards, &state.index.spans);
            let starts = spans.keys().step_by(spans.len() / PROBED_SPANS + 1).map(|first| Key::from(ShardKey { stripe: *first, shard: 0 }));
            let is_untried = |key: &Key| *key != failed && !state.corrupt.contains(key);
            let spread = starts.filter_map(|start| shards.range(start..).find(|(key, _)| is_untried(key)));
            spread.chain(shards.iter().rev().find(|(key, _)| is_untried(key))).map(|(_, entry)| entry.location()).collect()
        };
        for place in places {
            if self.log.reread_head(&place).await.is_ok() {
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    /// Keeps `depth` requests in flight on a device that takes `each_ms` for one.
    async fn serve(health: &Health, depth: usize, each_ms: u64, seconds: u64) -> u32 {
        let mut queue = std::collections::VecDeque::from_iter((1..depth).map(|_| health.begin(0)));
        for _ in 0..seconds * 1000 / each_ms {
            queue.push_back(health.begin(0));
            advance(Duration::from_millis(each_ms)).await;
            queue.pop_front();
        }
        health.report().service_us
    }

    #[tokio::test(start_paused = true)]
    async fn neither_a_queue_nor_a_stall_makes_a_device_slow() {
        assert_eq!(serve(&Health::default(), 32, 20, 30).await, 20_000);
        let health = Health::default();
        assert_eq!([serve(&health, 1, 20, 20).await, serve(&health, 1, 20, 10).await], [0, 20_000]);
        assert_eq!([serve(&health, 1, 200, 20).await, serve(&health, 1, 200, 10).await], [20_000, 200_000]);
        advance(AGE_MAX).await;
        assert_eq!(health.report().service_us, 0);
    }
}
