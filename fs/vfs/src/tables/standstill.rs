//! A standstill is the time in which a session's writes wait for the OSDs, and none is stored.
//!
//! It changes no result. It only makes the mount tell the leader what waits, so that other clients need not.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// A waiting write or flush says so at least this often.
pub(crate) const NOTE_EVERY: Duration = Duration::from_secs(2);
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3);
/// Between the first note and the one that begins a standstill.
const LENGTH_MIN: Duration = Duration::from_millis(1500);

#[derive(Default)]
pub(crate) struct Standstill(Mutex<Option<Notes>>);

#[derive(Clone, Copy)]
struct Notes {
    stripes_written: u64,
    first: Instant,
    last: Instant,
}

impl Standstill {
    /// A write or a flush is still waiting. The mount has written this many stripes so far.
    pub fn note(&self, stripes_written: u64) {
        let (mut notes, now) = (self.0.lock(), Instant::now());
        let earlier = notes.filter(|notes| notes.stripes_written == stripes_written && now < notes.last + FORGOTTEN_AFTER);
        *notes = Some(Notes { stripes_written, first: earlier.map_or(now, |notes| notes.first), last: now });
    }

    pub fn is_active(&self) -> bool {
        self.0.lock().is_some_and(|notes| notes.last >= notes.first + LENGTH_MIN && notes.last.elapsed() < FORGOTTEN_AFTER)
    }
}
