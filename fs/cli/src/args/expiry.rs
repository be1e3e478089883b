//! The value of `--expires` for tokens and S3 keys.

use super::duration::{Period, period};
use crate::prompt::Asking;
use holdfast_fs_daemon::node::keys::validity::{parse_time, whole_seconds};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;

const SECOND_NS: u64 = 1_000_000_000;

#[derive(Clone)]
pub enum Expiry {
    Never,
    After(Period),
    /// In wall-clock nanoseconds.
    At(u64),
}

/// A duration, `never`, or a date such as `2027-06-30`, `2027-06-30 18:00` or `2027-06-30T18:00:00+02:00`.
pub fn expiry(text: &str) -> Result<Expiry, String> {
    if super::means_never(text) {
        return Ok(Expiry::Never);
    }
    match parse_time(text) {
        Some(wall_ns) => time_until(wall_ns).map(|_| Expiry::At(wall_ns)),
        None => period(text).map(Expiry::After).map_err(|why| format!("{why}, or a date as YYYY-MM-DD")),
    }
}

fn time_until(wall_ns: u64) -> Result<Period, String> {
    let seconds = (wall_ns / SECOND_NS) as i64 - (RealClock.wall_ns() / SECOND_NS) as i64;
    period(&format!("{seconds}s")).map_err(|_| "choose a date in the next ten years".into())
}

impl Expiry {
    /// A whole second of the wall clock. `None` is `never`.
    pub fn moment_ns(self, asking: Asking) -> anyhow::Result<Option<u64>> {
        match self {
            Expiry::Never => Ok(None),
            Expiry::At(wall_ns) => Ok(Some(wall_ns)),
            Expiry::After(period) => {
                let lifetime_ns = asking.duration("--expires", period)?.as_nanos() as u64;
                Ok(Some(whole_seconds(RealClock.wall_ns() + lifetime_ns + SECOND_NS - 1)))
            }
        }
    }

    /// The time from now. `None` is `never`.
    pub fn lifetime(self) -> Result<Option<Period>, String> {
        match self {
            Expiry::Never => Ok(None),
            Expiry::After(period) => Ok(Some(period)),
            Expiry::At(wall_ns) => time_until(wall_ns).map(Some),
        }
    }
}
