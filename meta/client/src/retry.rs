//! Retries that add little load to a leader that is already slow.

use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_base::rng::Rng;
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult, Reply};
use std::time::Duration;

/// An attempt fails again only if another writer has taken the room, so the quota is full in the end.
const QUOTA_ATTEMPTS_MAX: usize = 64;

/// Submits `command`, and again whenever the leader answers that deleted files have made room for it.
pub async fn while_quota_has_room<F>(command: Command, submit: impl Fn(Command) -> F) -> MetaResult<Reply>
where
    F: Future<Output = MetaResult<Reply>>,
{
    let may_repeat = command.may_exceed_quota();
    let mut next = Some(command);
    for _ in 0..QUOTA_ATTEMPTS_MAX {
        let Some(command) = (if may_repeat { next.clone() } else { next.take() }) else { break };
        match submit(command).await {
            Err(error) if error.is_quota_has_room() => {}
            done => return done,
        }
    }
    Err(MetaError::QuotaExceeded)
}

/// Between three and five quarters of `pause`, so that clients which failed together do not return together.
pub fn jitter(rng: &mut Rng, pause: Duration) -> Duration {
    pause * (768 + rng.below(513) as u32) / 1024
}

/// Pauses that double up to a limit, with jitter. They depend only on the seed.
pub struct Backoff {
    next: Duration,
    max: Duration,
    rng: Rng,
}

impl Backoff {
    pub fn new(first: Duration, max: Duration, seed: u64) -> Self {
        Self { next: first.min(max), max, rng: Rng::new(seed) }
    }

    pub fn pause(&mut self) -> Duration {
        let pause = jitter(&mut self.rng, self.next);
        self.next = (2 * self.next).min(self.max);
        pause
    }
}

/// Starts another attempt after each `interval`, and returns the first outcome. A slow reply to an earlier attempt still counts.
/// The attempts' own timeout bounds their number.
pub(crate) async fn overlapping<F: Future>(interval: Duration, attempt: impl Fn() -> F) -> F::Output {
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(attempt());
        if let Ok(Some(outcome)) = tokio::time::timeout(interval, attempts.next()).await {
            return outcome;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit_and_differ_between_seeds() {
        let pauses = |seed| {
            let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(400), seed);
            [(); 4].map(|()| backoff.pause().as_millis())
        };
        for (pause, middle) in (0..50).flat_map(|seed| pauses(seed).into_iter().zip([100, 200, 400, 400])) {
            assert!((middle * 3 / 4..=middle * 5 / 4).contains(&pause), "{pause} ms for {middle} ms");
        }
        assert_eq!(pauses(1), pauses(1));
        assert_ne!(pauses(1), pauses(2));
    }
}
