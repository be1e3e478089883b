//! Waits for the work that a cluster does after its clients have finished: compaction, packing, deletion and cleaning.
//!
//! The work has ended when every backlog is empty and the OSDs have stopped working. `jobs/background.py` has the same condition.

use crate::process::{PATIENCE, Stop};
use serde_json::Value;
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// The fields of `status` that count pending work.
const BACKLOGS: [&str; 5] =
    ["/metadata/packs/staged_bytes", "/metadata/orphans_queued", "/debt/cleaning_bytes", "/debt/deleting", "/debt/compaction_chunks"];
/// Counters of data that has died. An OSD with dead data cleans more once it has been idle, and no backlog announces that.
const DEATHS: [&str; 2] = ["holdfast_osd_deletes_total", "holdfast_vfs_stripes_superseded_total"];
const WORK: [&str; 3] = ["holdfast_osd_put_bytes_total", "holdfast_osd_cleaned_bytes_total", "holdfast_osd_segments_cleaned_total"];
/// An OSD checks every 2 s whether it was idle since the last check, so that cleaning starts at most 4 s after the last write.
const QUIET: Duration = Duration::from_millis(4500);
const POLL: Duration = Duration::from_millis(100);

/// The background work of the processes of one cluster.
pub struct Background {
    binary: PathBuf,
    /// The `--data` argument of each process.
    processes: Vec<PathBuf>,
    stop: Stop,
    /// [`Reading::deaths`] when the work last ended.
    settled_deaths: Cell<u64>,
}

/// Sums over the processes.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Reading {
    backlog: u64,
    deaths: u64,
    work: u64,
}

/// Decides from a series of readings when the work has ended.
struct Watch {
    settled_deaths: u64,
    last: Reading,
    active_at: Instant,
}

impl Watch {
    fn has_ended(&mut self, reading: Reading, now: Instant) -> bool {
        if std::mem::replace(&mut self.last, reading) != reading || reading.backlog > 0 {
            self.active_at = now;
            return false;
        }
        reading.deaths == self.settled_deaths || now >= self.active_at + QUIET
    }
}

impl Background {
    pub fn new(binary: &Path, processes: Vec<PathBuf>, stop: &Stop) -> Background {
        Background { binary: binary.into(), processes, stop: stop.clone(), settled_deaths: Cell::new(0) }
    }

    /// `None` if no Holdfast process runs in `data`.
    pub fn in_directory(binary: &Path, data: &Path, stop: &Stop) -> Option<Background> {
        Some(Background::new(binary, vec![data.into()], stop)).filter(|background| background.read().is_ok())
    }

    /// Returns whether the work ended within `timeout`.
    pub fn wait(&self, timeout: Duration) -> anyhow::Result<bool> {
        let start = Instant::now();
        let mut watch = Watch { settled_deaths: self.settled_deaths.get(), last: self.read()?, active_at: start };
        while !watch.has_ended(self.read()?, Instant::now()) {
            if start.elapsed() > timeout {
                return Ok(false);
            }
            std::thread::sleep(POLL);
        }
        self.settled_deaths.set(watch.last.deaths);
        Ok(true)
    }

    fn read(&self) -> anyhow::Result<Reading> {
        let mut reading = Reading::default();
        for data in &self.processes {
            let ask = |command: [&str; 2]| self.stop.run(Command::new(&self.binary).args(command).arg("--data").arg(data), PATIENCE);
            let status: Value = serde_json::from_str(&ask(["status", "--json"])?)?;
            reading.backlog += BACKLOGS.iter().filter_map(|field| status.pointer(field)?.as_u64()).sum::<u64>();
            let metrics = ask(["admin", "metrics"])?;
            reading.deaths += total(&metrics, &DEATHS);
            reading.work += total(&metrics, &WORK);
        }
        Ok(reading)
    }
}

/// The sum of the counters `names` over their labels.
pub fn total(metrics: &str, names: &[&str]) -> u64 {
    let selected = metrics.lines().filter(|line| line.split(['{', ' ']).next().is_some_and(|name| names.contains(&name)));
    selected.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second at which the work ends. There is a reading each second, as `(backlog, deaths, work)`, and the last one repeats.
    fn end(readings: &[(u64, u64, u64)]) -> u64 {
        let at = |second: u64| {
            let (backlog, deaths, work) = readings[(second as usize).min(readings.len() - 1)];
            Reading { backlog, deaths, work }
        };
        let start = Instant::now();
        let mut watch = Watch { settled_deaths: 7, last: at(0), active_at: start };
        (1..100).find(|second| watch.has_ended(at(*second), start + Duration::from_secs(*second))).unwrap()
    }

    #[test]
    fn without_dead_data_the_wait_ends_with_the_backlog() {
        assert_eq!(end(&[(0, 7, 1)]), 1);
        assert_eq!(end(&[(3, 7, 1), (3, 7, 1), (3, 7, 1), (0, 7, 2)]), 4);
    }

    #[test]
    fn cleaning_that_starts_after_an_empty_backlog_is_awaited() {
        assert_eq!(end(&[(0, 9, 1)]), 5);
        assert_eq!(end(&[(0, 9, 1), (0, 9, 1), (0, 9, 1), (0, 9, 1), (0, 9, 2), (0, 9, 3)]), 10);
    }

    #[test]
    fn a_total_adds_the_labels_of_exactly_its_counters() {
        assert_eq!(total("# TYPE a counter\na{osd=\"0\"} 2\na{osd=\"1\"} 3\nab 100\nb 10\n", &["a", "b"]), 15);
    }
}
