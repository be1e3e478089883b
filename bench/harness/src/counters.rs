//! The work that single operations cause, from Holdfast's metrics. Unlike a rate, it does not depend on the machine's load.
//!
//! Every write is synced, so timers cannot batch operations. Background work only adds to a counter, so the lowest round counts.

use crate::cell::{Cell, Sample, rotation};
use crate::meta::create_synced;
use crate::results::{PER_OPERATION, Row};
use crate::s3::{Client, Endpoint, Payload};
use crate::session::Session;
use crate::target::Target;
use anyhow::Context;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::units::MIB;
use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

/// The name in the report, the metric, and its unit.
const COUNTERS: [(&str, &str, u64); 5] = [
    ("flushes", "holdfast_disk_flushes_total", 1),
    ("device writes", "holdfast_disk_writes_total", 1),
    ("MiB written", "holdfast_disk_write_bytes_total", MIB),
    ("MiB read", "holdfast_disk_read_bytes_total", MIB),
    ("log entries", "holdfast_meta_log_proposals_total", 1),
];

#[derive(Clone, Copy)]
enum Operation {
    Write(u64),
    /// Reads the file of the `Write` of this size.
    Read(u64),
    Create,
    Put,
}

/// Each with the number of operations in a round.
const OPERATIONS: [(&str, Operation, u64); 5] = [
    ("1 MiB write, fdatasync", Operation::Write(MIB), 12),
    ("1 MiB cold read", Operation::Read(MIB), 12),
    ("4 KiB write, fdatasync", Operation::Write(4096), 32),
    ("create, write, fsync", Operation::Create, 32),
    ("4 KiB PUT", Operation::Put, 32),
];
const TURN_SECONDS: f64 = 0.1;

/// Returns a row for each counter that an operation moves. `endpoints` belong to `targets`.
pub fn measure(session: &Session, targets: &[Target], endpoints: &[Endpoint]) -> anyhow::Result<Vec<Row>> {
    session.progress.plan(TURN_SECONDS * f64::from(session.common.rounds) * (OPERATIONS.len() * targets.len()) as f64);
    let mut rows = Vec::new();
    for (name, operation, count) in OPERATIONS {
        session.progress.label(name.into());
        let mut lowest = vec![[f64::MAX; COUNTERS.len()]; targets.len()];

        for round in 0..session.common.rounds {
            for i in rotation(round, targets.len()) {
                let before = read(&targets[i])?;
                run(operation, count, round, &targets[i], &endpoints[i]).with_context(|| format!("{name} on {}", targets[i].name))?;
                for ((lowest, after), before) in lowest[i].iter_mut().zip(read(&targets[i])?).zip(before) {
                    *lowest = lowest.min((after - before) / count as f64);
                }
                session.progress.advance(TURN_SECONDS);
            }
        }

        for (index, (counter, ..)) in COUNTERS.iter().enumerate().filter(|(index, _)| lowest.iter().any(|costs| costs[*index] >= 0.1)) {
            let mut cell =
                Cell::new(Row { job: format!("{name}: {counter}"), unit: PER_OPERATION.into(), depth: 1, ..Row::default() }, 0.0);
            for (target, costs) in targets.iter().zip(&lowest) {
                *cell.samples(&target.name) = Some(vec![Sample { value: costs[index], ..Sample::default() }]);
            }
            rows.push(cell.finish());
        }
    }
    Ok(rows)
}

fn read(target: &Target) -> anyhow::Result<Vec<f64>> {
    let text = target.daemon.as_ref().context("the target is not Holdfast")?.metrics()?;
    let value = |(_, metric, unit): &(&str, &str, u64)| {
        let value = text.lines().find_map(|line| line.strip_prefix(metric)?.trim().parse::<f64>().ok());
        Ok(value.with_context(|| format!("{} has no metric {metric}", target.name))? / *unit as f64)
    };
    COUNTERS.iter().map(value).collect()
}

fn run(operation: Operation, count: u64, round: u32, target: &Target, endpoint: &Endpoint) -> anyhow::Result<()> {
    let open = |bytes: u64| {
        let path = target.path.join(format!("blocks-{bytes}-{round}"));
        let file = File::options().read(true).write(true).create(true).truncate(false).custom_flags(libc::O_DIRECT).open(path);
        let mut block = AlignedBuf::zeroed(bytes as usize);
        block.fill(0x5a);
        file.map(|file| (file, block))
    };

    match operation {
        Operation::Write(bytes) => {
            let (file, block) = open(bytes)?;
            (0..count).try_for_each(|n| file.write_all_at(&block, n * bytes).and_then(|()| file.sync_data()))?;
        }
        Operation::Read(bytes) => {
            target.drop_caches()?;
            let (file, mut block) = open(bytes)?;
            (0..count).try_for_each(|n| file.read_exact_at(&mut block, n * bytes))?;
        }
        Operation::Create => (0..count).try_for_each(|n| create_synced(&target.path.join(format!("file-{round}-{n}"))))?,
        Operation::Put => {
            let (mut client, payload) = (Client::connect(endpoint)?, Payload::random(4096));
            (0..count).try_for_each(|n| client.put(&format!("objects/{round}-{n}"), &payload))?;
        }
    }
    Ok(())
}
