//! How far repair is, for `status`.

use crate::walk::WalkState;
use parking_lot::Mutex;
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// The rate is that of the last so many seconds.
const WINDOW: Duration = Duration::from_secs(10);
const SAMPLES_MAX: usize = 4096;

/// One moment of it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// `idle`, `walking` (looking for what lacks), `repairing` or `waiting` (nothing can be done until OSDs change).
    #[serde(deserialize_with = "known_state")]
    pub state: State,
    /// Stripes that wait, with their data bytes.
    pub queued: usize,
    pub queued_bytes: u64,
    /// Stripes that wait for room to be written in their bucket's code: theirs is as safe, and takes more.
    pub narrow: usize,
    /// Stripes that nothing can be done for now: no OSD could take a shard.
    pub waiting: usize,
    /// Those of them that repair has not tried, because it needs their OSD back or another OSD.
    #[serde(skip)]
    pub stranded: usize,
    /// Stripes of which more is gone than their code can replace.
    pub lost: usize,
    /// The same, including those that repair is trying again.
    #[serde(skip)]
    pub unreadable: usize,
    /// Since the start: stripes put right, their data bytes, and those of them that were written again in a wider code.
    pub repaired_stripes: u64,
    pub repaired_bytes: u64,
    pub reencoded_stripes: u64,
    /// Of the walk under way: stripes looked at, and about how many there are.
    pub walked: u64,
    pub walk_total: u64,
    /// Data bytes a second, lately.
    pub rate_bytes_s: u64,
    /// Until all repairs are done at that rate, including those that are not queued yet. `None`: not known.
    pub eta_s: Option<u64>,
    /// The part of a saturated device's time that repair takes.
    pub share_percent: u8,
}

type State = &'static str;

fn known_state<'de, D: Deserializer<'de>>(from: D) -> Result<State, D::Error> {
    let name = String::deserialize(from)?;
    Ok(["idle", "walking", "repairing", "waiting"].into_iter().find(|known| *known == name).unwrap_or("unknown"))
}

impl Progress {
    /// Everything has been checked, and repair has nothing to do or to retry. Stranded stripes may remain.
    pub fn settled(&self) -> bool {
        self.state == "idle" || (self.state == "waiting" && self.narrow + self.lost == 0 && self.waiting == self.stranded)
    }
}

/// Seconds until `queued` bytes are done at this many a second, with those that the walk will still find: they lie as dense as what it found so far.
/// A walk that follows another meets the repaired stripes first, so the count of that other one is a lower bound.
pub(crate) fn eta_s(queued: u64, repaired: u64, walk: &WalkState, rate: u64) -> Option<u64> {
    let ahead =
        (u128::from(walk.found_bytes) * u128::from(walk.total.saturating_sub(walk.seen))).checked_div(walk.seen.into()).unwrap_or(0);
    (queued + walk.unqueued_bytes + ahead as u64).max(walk.goal_bytes.saturating_sub(repaired)).checked_div(rate)
}

/// Bytes done lately.
#[derive(Default)]
pub(crate) struct Rate(Mutex<VecDeque<(Instant, u64)>>);

impl Rate {
    pub fn done(&self, bytes: u64) {
        let mut samples = self.0.lock();
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back((Instant::now(), bytes));
    }

    /// Bytes a second over the window, or over what there is of it.
    pub fn bytes_s(&self) -> u64 {
        let mut samples = self.0.lock();
        let now = Instant::now();
        while samples.front().is_some_and(|(at, _)| now.duration_since(*at) > WINDOW) {
            samples.pop_front();
        }
        let Some((first, _)) = samples.front() else { return 0 };
        let bytes: u64 = samples.iter().map(|(_, b)| b).sum();
        let over = now.duration_since(*first).max(Duration::from_secs(1));
        (bytes as f64 / over.as_secs_f64()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_is_told_from_what_waits_and_what_the_walk_will_find() {
        let walk = |seen, found_bytes| WalkState { seen, total: 400, found_bytes, ..WalkState::default() };
        assert_eq!(eta_s(6000, 0, &walk(0, 0), 100), Some(60));
        assert_eq!(eta_s(6000, 0, &walk(100, 1000), 100), Some(90), "three quarters are ahead");
        assert_eq!(eta_s(6000, 0, &walk(400, 9000), 100), Some(60));
        assert_eq!(eta_s(6000, 0, &walk(100, 1000), 0), None);
        let petabyte =
            WalkState { seen: 1 << 23, total: 1 << 24, found_bytes: 100 << 40, unqueued_bytes: 96 << 40, ..WalkState::default() };
        assert_eq!(eta_s(4 << 40, 0, &petabyte, 1 << 40), Some(200));
        assert_eq!(eta_s(6000, 10_000, &WalkState { goal_bytes: 50_000, ..walk(100, 0) }, 100), Some(400));
    }

    #[tokio::test(start_paused = true)]
    async fn the_rate_is_that_of_the_last_seconds() {
        let rate = Rate::default();
        assert_eq!(rate.bytes_s(), 0);
        for _ in 0..8 {
            rate.done(1000);
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(rate.bytes_s(), 1000);
        tokio::time::advance(Duration::from_secs(20)).await;
        assert_eq!(rate.bytes_s(), 0);
    }
}
