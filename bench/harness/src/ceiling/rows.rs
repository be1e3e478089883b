//! Computes the ceiling of a job and the mount's share of it.

use super::limit::{Usage, busiest_thread};
use crate::cell::{Cell, Sample, Series};
use crate::link;
use crate::results::{Durability, Row, tenth};
use crate::session::Session;

pub fn raw_name(index: usize, devices: usize) -> String {
    if devices == 1 { "raw".into() } else { format!("raw.{}", index + 1) }
}

pub fn is_raw(name: &str) -> bool {
    name.split('.').next() == Some("raw")
}

/// Parity bytes per data byte of a code such as `4+2`.
fn parity_share(code: &str) -> Option<f64> {
    let (k, m) = code.split_once('+')?;
    Some(m.parse::<f64>().ok()? / k.parse::<f64>().ok()?)
}

/// The overhead, and for each round the sum of the devices divided by it. Only written bytes carry parity.
fn combine(devices: &[Series], alike: usize, code: &str) -> Option<(f64, Vec<Sample>)> {
    let devices: Vec<&Vec<Sample>> = devices.iter().map(|device| device.samples.as_ref()).collect::<Option<_>>()?;
    let total = |pick: fn(&Sample) -> u64| devices.iter().copied().flatten().map(pick).sum::<u64>() as f64;
    let overhead = 1.0 + parity_share(code)? * total(|sample| sample.written_bytes) / total(|sample| sample.bytes).max(1.0);
    let sum = |round: usize| devices.iter().map(|samples| samples[round].value).sum::<f64>() * alike as f64;
    Some((overhead, (0..devices[0].len()).map(|round| Sample { value: sum(round) / overhead, ..Sample::default() }).collect()))
}

/// The overhead, and the rounds of all devices in one series. One request uses one device, so only the streams add up.
fn combine_loaded(devices: &[Series], alike: usize, code: &str) -> Option<(f64, Vec<Sample>)> {
    let overhead = 1.0 + parity_share(code)?;
    let streams = devices.iter().map(|device| device.median(|sample| sample.stream_mib_per_second)).sum::<Option<f64>>()?;
    let pooled = |sample: &Sample| Sample {
        value: sample.value,
        ops: sample.ops,
        latency_us: sample.latency_us.clone(),
        stream_mib_per_second: Some(streams * alike as f64 / overhead),
        ..Sample::default()
    };
    Some((overhead, devices.iter().flat_map(Series::rounds).map(pooled).collect()))
}

/// Each measured device stands for `alike` devices.
pub fn finish(mut cell: Cell, alike: usize, session: &mut Session) -> Row {
    let measured = cell.series.iter().take_while(|series| is_raw(&series.name)).count();
    let devices = measured * alike;

    if devices > 1 {
        cell.series[0].name = raw_name(0, devices);
        session.note("Disk is the sum of Disk 1, Disk 2 and so on. For writes it is divided by the code's overhead, (K+M)/K.");
        let (overhead, samples) = if cell.row.under_load {
            session.note("Under load, each disk had its own stream, and the latency of Disk is the median of the disks.");
            combine_loaded(&cell.series[..measured], alike, &session.environment.code).unzip()
        } else {
            combine(&cell.series[..measured], alike, &session.environment.code).unzip()
        };
        cell.row.overhead = overhead;
        cell.series.rotate_left(measured);
        cell.series.insert(0, Series { name: "raw".into(), samples });
    }

    let in_memory = Durability::Fdatasync.on(&session.environment.filesystem) == Durability::None;
    if in_memory {
        session.note("The filesystem is in memory, so no write is durable and there are no percentages.");
    }
    let comparable = !in_memory && !session.environment.other_device;

    // Limits and ceilings apply to rates.
    let is_rate = !cell.row.under_load;
    let usage = Usage::of(&cell).filter(|_| is_rate);
    cell.row.busiest_thread = busiest_thread(&cell).filter(|_| is_rate);
    cell.row.link = session.environment.link.filter(|_| is_rate).and_then(|measured| link::usage(&cell, measured));

    let mut row = cell.finish();
    for column in &mut row.columns {
        let on_one_of_several = devices > 1 && (is_raw(&column.name) || column.name == "pass");
        column.percent = column.percent.filter(|_| comparable && !on_one_of_several);
    }

    let [raw, pass, mount] = ["raw", "pass", "mount"].map(|name| row.column(name).cloned().unwrap_or_default());
    if is_rate && pass.percent.is_some_and(|percent| percent > 120.0) {
        session.note("FUSE only beat Disk by over 20 % in some jobs. Disk is no ceiling there, so compare Holdfast with FUSE only.");
    }
    let row = Row {
        durability: row.durability.on(&session.environment.filesystem),
        raw: raw.stats,
        pass: pass.stats,
        mount: mount.stats,
        percent: mount.percent,
        percent_of_pass: row.speed(mount.stats, pass.stats).filter(|_| comparable && devices == 1),
        cpu_us_per_op: mount.client_cpu_us_per_op.zip(mount.server_cpu_us_per_op).map(|(client, server)| tenth(client + server)),
        ..row
    };

    let parity = parity_share(&session.environment.code).unwrap_or(0.0);
    Row { limited_by: usage.and_then(|usage| usage.limit(&row, parity)), ..row }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(targets: &[(&str, Option<f64>)], written_bytes: u64, filesystem: &str) -> Row {
        let mut session = Session::start(Default::default()).unwrap();
        (session.environment.code, session.environment.filesystem) = ("4+2".into(), filesystem.into());
        let mut cell = Cell::new(Row::default(), 1.0);
        for (name, value) in targets {
            *cell.samples(name) = value.map(|value| vec![Sample { value, bytes: 100, written_bytes, ..Sample::default() }]);
        }
        finish(cell, 1, &mut session)
    }

    #[test]
    fn the_ceiling_of_several_devices_is_their_sum_over_the_overhead() {
        let mut targets = [("raw.1", Some(100.0)), ("raw.2", Some(200.0)), ("mount", Some(150.0))];
        assert_eq!([100, 40, 0].map(|written| row(&targets, written, "").percent), [75.0, 60.0, 50.0].map(Some));
        targets[1].1 = None;
        assert_eq!(row(&targets, 100, "").raw, None);
    }

    #[test]
    fn under_load_the_streams_of_several_devices_add_up_and_their_latencies_do_not() {
        let mut session = Session::start(Default::default()).unwrap();
        session.environment.code = "4+2".into();
        let mut cell = Cell::new(Row { under_load: true, unit: "µs".into(), ..Row::default() }, 1.0);
        for (name, value) in [("raw.1", 100.0), ("raw.2", 300.0), ("mount", 800.0)] {
            *cell.samples(name) = Some(vec![Sample { value, stream_mib_per_second: Some(30.0), ..Sample::default() }]);
        }
        let row = finish(cell, 3, &mut session);
        assert_eq!((row.raw.unwrap().median, row.percent, row.columns[0].stream_mib_per_second), (200.0, Some(25.0), Some(120.0)));
    }

    #[test]
    fn one_device_is_its_own_ceiling_unless_it_is_memory() {
        let targets = [("raw", Some(1000.0)), ("pass", Some(800.0)), ("mount", Some(600.0))];
        let percents = ["ext4", "tmpfs"].map(|filesystem| row(&targets, 100, filesystem)).map(|row| (row.percent, row.percent_of_pass));
        assert_eq!(percents, [(Some(60.0), Some(75.0)), (None, None)]);
    }
}
