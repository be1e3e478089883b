//! Infers what limited the mount in a job, from its rate and the use of the CPU.

use crate::cell::{Cell, Sample};
use crate::results::{BusiestThread, Row, tenth};
use holdfast_objstore_base::units::MIB;
use std::ops::Range;

/// From this use of all cores, a job lacks CPU time. fio's startup counts as idle, so full use reads as less than 1.
const BUSY_MIN: f64 = 0.75;
/// At these percentages of a ceiling, that ceiling is the limit.
/// Small writes can exceed raw by far, because several share a device write. Their percentage then says nothing about the devices.
const SATURATED_PERCENT: Range<f64> = 85.0..120.0;

/// The thread of the round with the median rate.
pub fn busiest_thread(cell: &Cell) -> Option<BusiestThread> {
    let of_round = |sample: &Sample| {
        let (name, seconds) = sample.busiest_thread.clone()?;
        let done = if cell.row.unit == "IOPS" { sample.ops as f64 } else { sample.bytes as f64 / MIB as f64 };
        Some(BusiestThread { name, allows: tenth(done / seconds) })
    };
    let mut rounds = Vec::from_iter(cell.series.iter().find(|series| series.name == "mount")?.rounds().iter().filter_map(of_round));
    rounds.sort_by(|a, b| a.allows.total_cmp(&b.allows));
    rounds.get(rounds.len() / 2).cloned()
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

    /// The limit, if this machine lacked CPU time.
    pub fn cpu_limit(self) -> Option<&'static str> {
        (self.busy >= BUSY_MIN).then_some(if self.is_disturbed { "the CPU, which other processes also used" } else { "the CPU" })
    }

    /// `parity` is the code's parity bytes per data byte. Without a percentage of raw, only the link and the CPU can be recognised.
    pub fn limit(self, row: &Row, parity: f64) -> Option<String> {
        let saturates = |percent: Option<f64>| percent.is_some_and(|percent| SATURATED_PERCENT.contains(&percent));
        // With several devices, raw already allows for parity.
        let with_parity = row.percent.filter(|_| row.overhead.is_none()).map(|percent| percent * (1.0 + parity * self.written));
        let thread = row.busiest_thread.as_ref().zip(row.mount);
        let thread = thread.map(|(thread, rate)| (format!("the thread {}", thread.name), 100.0 * rate.median / thread.allows));

        Some(match thread {
            _ if row.link.is_some_and(|link| link.busy_percent >= SATURATED_PERCENT.start) => "the link".into(),
            _ if saturates(row.percent) || saturates(with_parity) => "the devices".into(),
            _ if let Some(cpu) = self.cpu_limit() => cpu.into(),
            _ if row.percent.is_none() => return None,
            _ if saturates(row.percent_of_pass) => "FUSE".into(),
            // For a lone request, the thread also polls.
            Some((name, percent)) if percent >= SATURATED_PERCENT.start && row.depth > 1 => name,
            _ => {
                let devices = with_parity.or(row.percent).filter(|percent| *percent < SATURATED_PERCENT.end);
                let link = row.link.map(|link| ("the link".into(), link.busy_percent));
                let used =
                    [Some(("the CPU".into(), 100.0 * self.busy)), devices.map(|percent| ("the devices".into(), percent)), link, thread];
                let (name, percent) = used.into_iter().flatten().max_by(|a, b| a.1.total_cmp(&b.1))?;
                format!("latency, with {name} at {:.0} %", percent.min(100.0))
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::{LinkUse, Stats};

    #[test]
    fn the_limit_is_a_saturated_resource_or_names_the_busiest_one() {
        let row = |percent| Row { percent: Some(percent), depth: 8, mount: Stats::of(&[90.0]), ..Row::default() };
        let with_thread = |allows| Row { busiest_thread: Some(BusiestThread { name: "data".into(), allows }), ..row(10.0) };
        let linked = |busy_percent, row| Row { link: Some(LinkUse { percent: 40.0, busy_percent }), ..row };
        let idle = Usage::default();
        let (busy, writing) = (Usage { busy: 0.9, ..idle }, Usage { written: 1.0, ..idle });
        for (usage, row, expected) in [
            (busy, row(95.0), Some("the devices")),
            (busy, row(900.0), Some("the CPU")),
            (idle, with_thread(100.0), Some("the thread data")),
            (idle, with_thread(180.0), Some("latency, with the thread data at 50 %")),
            (writing, row(64.0), Some("the devices")),
            (writing, Row { overhead: Some(1.5), ..row(64.0) }, Some("latency, with the devices at 64 %")),
            (idle, Row { percent_of_pass: Some(95.0), ..row(40.0) }, Some("FUSE")),
            (idle, Row::default(), None),
            (busy, linked(99.0, Row::default()), Some("the link")),
            (idle, linked(60.0, row(10.0)), Some("latency, with the link at 60 %")),
        ] {
            assert_eq!(usage.limit(&row, 0.5).as_deref(), expected);
        }
    }
}
