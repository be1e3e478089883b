//! Counts the clients that stream large shards to a node.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// A client's bytes fade with this time constant. After a silence of this length, it no longer counts.
const MEMORY: Duration = Duration::from_secs(1);
/// A client with less than this part of the busiest one's bytes is no stream, so an occasional save does not disturb a copy.
const SHARE_MIN: f64 = 0.25;
/// Further clients are not tracked. That bounds the cost of a put.
const CLIENTS_MAX: usize = 256;

/// By client: the time of its last put, and its faded bytes at that time.
#[derive(Default)]
pub(in crate::remote) struct Streams(Mutex<BTreeMap<u64, (Instant, f64)>>);

fn faded(now: Instant, (at, bytes): (Instant, f64)) -> f64 {
    bytes * (-now.saturating_duration_since(at).div_duration_f64(MEMORY)).exp()
}

impl Streams {
    pub fn note_put(&self, client: u64, bytes: usize) {
        let now = Instant::now();
        let mut clients = self.0.lock();
        let before = clients.remove(&client).map_or(0.0, |entry| faded(now, entry));

        if clients.len() >= CLIENTS_MAX {
            clients.retain(|_, (at, _)| now < *at + MEMORY);
        }
        if clients.len() < CLIENTS_MAX {
            clients.insert(client, (now, before + bytes as f64));
        }
    }

    pub fn count(&self) -> usize {
        let now = Instant::now();
        let mut clients = self.0.lock();
        clients.retain(|_, (at, _)| now < *at + MEMORY);

        let most = clients.values().map(|entry| faded(now, *entry)).fold(0.0, f64::max);
        clients.values().filter(|entry| faded(now, **entry) >= SHARE_MIN * most).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_recent_and_comparable_writers_count() {
        let streams = Streams::default();
        streams.note_put(1, 40 << 20);
        streams.note_put(2, 20 << 20);
        streams.note_put(3, 1 << 20);
        assert_eq!(streams.count(), 2);

        tokio::time::advance(MEMORY).await;
        streams.note_put(3, 1 << 20);
        assert_eq!(streams.count(), 1);

        (0..1000).for_each(|client| streams.note_put(client, 1 << 20));
        assert_eq!(streams.count(), CLIENTS_MAX);
    }
}
