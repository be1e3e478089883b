//! The file data that a session moves. It never passes the metadata service, so each client counts its own.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Bytes, or bytes per second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    pub read: u64,
    pub written: u64,
}

impl Traffic {
    pub fn rate_since(self, earlier: Traffic, elapsed: Duration) -> Traffic {
        let rate = |now: u64, before: u64| (now.saturating_sub(before) as f64 / elapsed.as_secs_f64().max(0.001)) as u64;
        Traffic { read: rate(self.read, earlier.read), written: rate(self.written, earlier.written) }
    }
}
