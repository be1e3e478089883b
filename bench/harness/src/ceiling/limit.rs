//! Infers what limited the mount in a job, from its rate and the use of the CPU.

use crate::cell::Cell;
use crate::results::Row;
use std::ops::Range;

/// From this use of all cores, a job lacks CPU time. fio's startup counts as idle, so full use reads as less than 1.
const BUSY_MIN: f64 = 0.75;
/// At these percentages of a ceiling, that ceiling is the limit.
/// Small writes can exceed raw by far, because several share a device write. Their percentage then says nothing about the devices.
const SATURATED_PERCENT: Range<f64> = 85.0..120.0;

/// What a job waits for when nothing is saturated.
#[derive(Clone, Copy)]
pub enum Wait {
    Network,
    Devices,
    /// Real devices may be faster than one thread.
    Unknown,
}

/// Medians of the mount's rounds.
#[derive(Clone, Copy, Default)]
pub struct Usage {
    /// The busy part of all cores, from 0 to 1.
    busy: f64,
    is_disturbed: bool,
    /// The written part of the job's bytes, from 0 to 1.
    written: f64,
}

impl Usage {
    pub fn of(cell: &Cell) -> Option<Usage> {
        let mount = cell.series.iter().find(|series| series.name == "mount")?;
        Some(Usage {
            busy: mount.median(|sample| sample.pressure.as_ref()?.busy)?,
            is_disturbed: mount.median(|sample| Some(u8::from(sample.pressure.as_ref()?.flagged).into())) > Some(0.5),
            written: mount.median(|sample| Some(sample.written_bytes as f64 / sample.bytes as f64)).unwrap_or(0.0),
        })
    }

    /// `parity` is the code's parity bytes per data byte. Without a percentage of raw, only the CPU can be recognised.
    pub fn limit(self, row: &Row, parity: f64, wait: Wait) -> Option<&'static str> {
        let saturates = |percent: Option<f64>| percent.is_some_and(|percent| SATURATED_PERCENT.contains(&percent));
        // With several devices, raw already allows for parity.
        let with_parity = row.percent.filter(|_| row.overhead.is_none()).map(|percent| percent * (1.0 + parity * self.written));
        Some(match wait {
            _ if saturates(row.percent) || saturates(with_parity) => "the devices",
            _ if self.busy >= BUSY_MIN && self.is_disturbed => "the CPU, which other processes also used",
            _ if self.busy >= BUSY_MIN => "the CPU",
            _ if row.percent.is_none() => return None,
            _ if saturates(row.percent_of_pass) => "FUSE",
            Wait::Network if row.depth == 1 => "waiting for the network",
            Wait::Network | Wait::Devices => "waiting for device requests",
            Wait::Unknown if row.depth == 1 => "the latency of each request",
            Wait::Unknown => "waiting for the devices or for one thread",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_a_saturated_ceiling_the_cpu_or_the_longer_wait() {
        let row = |percent| Row { percent: Some(percent), depth: 1, ..Row::default() };
        let idle = Usage::default();
        let (busy, writing) = (Usage { busy: 0.9, ..idle }, Usage { written: 1.0, ..idle });
        for (usage, row, wait, expected) in [
            (busy, row(95.0), Wait::Network, Some("the devices")),
            (busy, row(900.0), Wait::Network, Some("the CPU")),
            (idle, row(10.0), Wait::Network, Some("waiting for the network")),
            (writing, row(64.0), Wait::Unknown, Some("the devices")),
            (writing, Row { overhead: Some(1.5), ..row(64.0) }, Wait::Devices, Some("waiting for device requests")),
            (idle, row(64.0), Wait::Unknown, Some("the latency of each request")),
            (idle, Row { percent_of_pass: Some(95.0), ..row(40.0) }, Wait::Unknown, Some("FUSE")),
            (idle, Row::default(), Wait::Unknown, None),
        ] {
            assert_eq!(usage.limit(&row, 0.5, wait), expected);
        }
    }
}
