//! Collects the samples of one job on all targets, and reduces them to a row of the results.

use crate::daemon::Requests;
use crate::hardware::Consumption;
use crate::link::Traffic;
use crate::machine;
use crate::pressure::{Pressure, Snapshot};
use crate::results::{Column, Latency, Row, Stats, Timeline, median_of};
use crate::threads::ThreadTimes;
use std::collections::{BTreeMap, BTreeSet};

/// One round on one target.
#[derive(Debug, Default)]
pub struct Sample {
    /// In the unit of the row.
    pub value: f64,
    pub ops: u64,
    /// User bytes read and written.
    pub bytes: u64,
    pub written_bytes: u64,
    pub device_bytes: Option<u64>,
    pub settled_bytes: Option<u64>,
    /// Of emulated hard disks, including their flushes.
    pub seeks: Option<u64>,
    pub latency_us: BTreeMap<String, Latency>,
    pub timeline: Option<Timeline>,
    pub client_cpu_us: Option<f64>,
    pub pressure: Option<Pressure>,
    pub requests: Option<Requests>,
    /// Of a remote mount whose link was measured.
    pub traffic: Option<Traffic>,
    /// Of a target with a surveyor.
    pub consumption: Option<Consumption>,
    /// The name and the CPU seconds of the servers' busiest thread.
    pub busiest_thread: Option<(String, f64)>,
    /// The rate of the stream in a job under load. The stream counts in the bytes, but not in `ops` or the latencies.
    pub stream_mib_per_second: Option<f64>,
}

impl Sample {
    /// Runs `work` and adds its CPU use. `servers` is `None` if unknown processes serve the target.
    pub fn observe(servers: Option<&[u32]>, work: impl FnOnce() -> anyhow::Result<Sample>) -> anyhow::Result<Sample> {
        let pids = servers.unwrap_or_default();
        let (threads, before) = (ThreadTimes::take(pids), Snapshot::take(pids));
        let mut sample = work()?;
        sample.busiest_thread = ThreadTimes::take(pids).busiest_since(&threads);
        let mut pressure = before.until(&Snapshot::take(pids), machine::cores());
        pressure.flagged &= servers.is_some();
        pressure.daemon_us = pressure.daemon_us.filter(|_| !pids.is_empty());
        Ok(Sample { client_cpu_us: sample.client_cpu_us.or(Some(pressure.ours_us)), pressure: Some(pressure), ..sample })
    }
}

/// The rounds on one target. A failure discards them all.
pub struct Series {
    pub name: String,
    pub samples: Option<Vec<Sample>>,
}

impl Series {
    pub fn rounds(&self) -> &[Sample] {
        self.samples.as_deref().unwrap_or_default()
    }

    pub fn median(&self, figure: impl Fn(&Sample) -> Option<f64>) -> Option<f64> {
        median_of(&self.rounds().iter().filter_map(figure).filter(|x| x.is_finite()).collect::<Vec<_>>())
    }

    fn column(&self) -> Column {
        let latency = |call: &String| {
            let median = |pick: fn(&Latency) -> f64| self.median(|sample| sample.latency_us.get(call).map(pick));
            let mean = self.median(|sample| sample.latency_us.get(call)?.mean);
            Some((call.clone(), Latency { mean, p50: median(|l| l.p50)?, p99: median(|l| l.p99)?, p999: median(|l| l.p999)? }))
        };

        let per_byte = |pick: fn(&Sample) -> Option<u64>| {
            self.median(|sample| Some(100.0 * pick(sample)? as f64 / sample.bytes as f64)).map(|percent| percent.round() / 100.0)
        };
        // Four decimals, because one command can serve thousands of files.
        let per_op = |pick: fn(Requests) -> u64| {
            self.median(|sample| Some(1e3 * pick(sample.requests?) as f64 / sample.ops as f64)).map(|x| (10.0 * x).round() / 1e4)
        };
        // The CPU time of a job under load is mostly its stream's.
        let cpu_per_op = |pick: fn(&Sample) -> Option<f64>| {
            self.median(|sample| if sample.stream_mib_per_second.is_some() { None } else { Some(pick(sample)? / sample.ops as f64) })
        };

        Column {
            name: self.name.clone(),
            stats: Stats::of(&self.rounds().iter().map(|sample| sample.value).collect::<Vec<_>>()),
            percent: None,
            latency_us: self.rounds().iter().take(1).flat_map(|sample| sample.latency_us.keys()).filter_map(latency).collect(),
            timelines: self.rounds().iter().filter_map(|sample| sample.timeline.clone()).collect(),
            device_bytes_per_byte: per_byte(|sample| sample.device_bytes),
            settled_bytes_per_byte: per_byte(|sample| sample.settled_bytes),
            bytes_per_seek: self.median(|sample| Some((sample.device_bytes? / sample.seeks?.max(1)) as f64)),
            client_cpu_us_per_op: cpu_per_op(|sample| sample.client_cpu_us),
            server_cpu_us_per_op: cpu_per_op(|sample| sample.pressure.as_ref()?.daemon_us),
            commands_per_op: per_op(|requests| requests.commands),
            leader_reads_per_op: per_op(|requests| requests.reads),
            stream_mib_per_second: self.median(|sample| sample.stream_mib_per_second),
            requests_per_round: self.median(|sample| sample.stream_mib_per_second.map(|_| sample.ops as f64)),
        }
    }
}

pub struct Cell {
    /// The description of the job, without figures.
    pub row: Row,
    /// The expected length of one turn, for the progress bar.
    pub seconds: f64,
    /// In the order of first use.
    pub series: Vec<Series>,
}

impl Cell {
    pub fn new(row: Row, seconds: f64) -> Cell {
        Cell { row, seconds, series: Vec::new() }
    }

    pub fn samples(&mut self, target: &str) -> &mut Option<Vec<Sample>> {
        let index = self.series.iter().position(|series| series.name == target).unwrap_or(self.series.len());
        if index == self.series.len() {
            self.series.push(Series { name: target.into(), samples: Some(Vec::new()) });
        }
        &mut self.series[index].samples
    }

    pub fn finish(self) -> Row {
        let mut columns: Vec<Column> = self.series.iter().map(Series::column).collect();
        if let [reference, others @ ..] = &mut columns[..] {
            others.iter_mut().for_each(|column| column.percent = self.row.speed(column.stats, reference.stats));
        }
        let rounds = self.series.iter().flat_map(|series| (1..).zip(series.rounds()));
        let pressures: Vec<(u32, &Pressure)> = rounds.filter_map(|(round, sample)| Some((round, sample.pressure.as_ref()?))).collect();
        let flagged: BTreeSet<u32> = pressures.iter().filter(|(_, pressure)| pressure.flagged).map(|(round, _)| *round).collect();
        let median = |pick: fn(&Pressure) -> Option<f64>| median_of(&pressures.iter().filter_map(|(_, p)| pick(p)).collect::<Vec<_>>());
        Row {
            columns,
            load: median(|pressure| Some(pressure.load)).unwrap_or(0.0),
            cpu_pressure: median(|pressure| pressure.waiting_percent),
            flagged_rounds: flagged.into_iter().collect(),
            ..self.row
        }
    }
}

/// The order of the targets in a round. Each round starts with another one, so that drift affects all alike.
pub fn rotation(round: u32, targets: usize) -> impl Iterator<Item = usize> {
    (0..targets).map(move |i| (round as usize + i) % targets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_compares_medians_and_names_flagged_rounds() {
        let mut cell = Cell::new(Row::default(), 1.0);
        for (target, value) in [("a", 1000.0), ("b", 600.0), ("b", 300.0), ("a", 500.0), ("a", 1000.0), ("b", 600.0)] {
            let pressure =
                Pressure { busy: None, load: 1.0, waiting_percent: None, daemon_us: Some(900.0), ours_us: 0.0, flagged: value < 600.0 };
            let sample = Sample {
                value,
                ops: 30,
                bytes: 400,
                device_bytes: Some(604),
                seeks: Some(4),
                requests: Some(Requests { commands: 1, reads: 60 }),
                pressure: Some(pressure),
                ..Sample::default()
            };
            cell.samples(target).as_mut().unwrap().push(sample);
        }

        let row = cell.finish();
        let b = &row.columns[1];
        assert_eq!(b.stats, Some(Stats { median: 600.0, min: 300.0, max: 600.0 }));
        assert_eq!([b.percent, b.server_cpu_us_per_op, b.device_bytes_per_byte], [60.0, 30.0, 1.51].map(Some));
        assert_eq!(b.bytes_per_seek, Some(151.0));
        assert_eq!([b.commands_per_op, b.leader_reads_per_op], [0.0333, 2.0].map(Some));
        assert_eq!(row.flagged_rounds, [2]);
    }
}
