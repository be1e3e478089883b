//! Decides whether the loop polls before it sleeps.
//!
//! Waking a sleeping core takes longer than most requests. A program that calls in a loop sends its next request within microseconds,
//! so an idle loop polls briefly. Polls that find nothing back off exponentially: the caller may be slow, or waiting for this core.

use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_micros(60);
const BACKOFF_MAX: u32 = 255;

#[derive(Default)]
pub struct Spin {
    polling_since: Option<Instant>,
    /// Requests to sleep for before the next poll.
    skip: u32,
    backoff: u32,
}

impl Spin {
    pub fn request_arrived(&mut self, now: Instant) {
        match self.polling_since.take() {
            None => self.skip = self.skip.saturating_sub(1),
            Some(since) if now - since < WINDOW => self.backoff /= 2,
            Some(_) => (self.skip, self.backoff) = (self.backoff, BACKOFF_MAX.min(self.backoff * 2 + 1)),
        }
    }

    /// The loop has nothing to do. Returns whether it should look again instead of sleeping.
    pub fn should_poll(&mut self, now: Instant) -> bool {
        self.skip == 0 && now - *self.polling_since.get_or_insert(now) < WINDOW
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polling_is_bounded_backs_off_and_resumes() {
        let (mut spin, mut now) = (Spin::default(), Instant::now());
        let polled_micros = [10, 500, 500, 500, 500, 500, 10, 10, 10, 10].map(|gap| {
            let polls = (0..gap).filter(|at| spin.should_poll(now + Duration::from_micros(*at))).count();
            now += Duration::from_micros(gap);
            spin.request_arrived(now);
            polls
        });
        assert_eq!(polled_micros, [10, 60, 60, 0, 60, 0, 0, 0, 10, 10]);
    }
}
