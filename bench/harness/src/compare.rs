//! `holdfast bench compare`: two binaries serve a temporary cluster each, and take turns on the same work.

use crate::buffer::Buffers;
use crate::cell::Cell;
use crate::fio::Fio;
use crate::job::Job;
use crate::ladder::Ladder;
use crate::options::{ClusterOptions, Common, FioOptions};
use crate::place::{self, Scratch};
use crate::results::{Benchmark, PER_OPERATION, Row};
use crate::s3::{Endpoint, Keys};
use crate::session::Session;
use crate::target::Target;
use crate::{counters, drive, machine};
use anyhow::{Context, ensure};
use std::path::{Path, PathBuf};

/// A cell fails when head reaches less than this share of base.
const RATIO_MIN: f64 = 0.85;
/// A counter must also grow by this much per operation. Background work can cause smaller differences.
const COUNTER_GROWTH_MIN: f64 = 0.5;

pub struct CompareOptions {
    pub base: PathBuf,
    pub head: PathBuf,
    pub dir: PathBuf,
    pub cluster: ClusterOptions,
    /// The timed jobs. Without any, only work counters are compared.
    pub jobs: Vec<Job>,
    pub fio: FioOptions,
    /// Reads a credentials file.
    pub read_keys: fn(&Path) -> anyhow::Result<Keys>,
}

pub fn compare(common: Common, options: CompareOptions) -> anyhow::Result<()> {
    let fio = (!options.jobs.is_empty()).then(|| Fio::find(Path::new("fio"))).transpose()?;

    let mut session = Session::start(common)?;
    let (work, dirs) = (Scratch::make(&options.dir)?, [options.dir.clone()]);
    session.environment.filesystem = machine::mount_of(&work.path)?.fs_type;
    session.environment.drives.push(drive::probe(&work.path)?);

    let (mut targets, mut endpoints) = (Vec::new(), Vec::new());
    for (name, binary) in [("base", &options.base), ("head", &options.head)] {
        session.setting(name, binary.display());
        let target = Target::cluster(name, &dirs, &[], options.cluster, &Common { binary: binary.clone(), ..session.common.clone() })?;
        endpoints.push(endpoint(&target, (options.read_keys)(&target.data.join("credentials"))?)?);
        targets.push(target);
    }
    session.describe(&targets[1]);

    let mut timed = None;
    if let Some(fio) = &fio {
        let file_bytes = place::file_bytes(options.fio.file_bytes, options.cluster.file_bytes_max(machine::free_bytes(&work.path)? / 2))?;
        let ladder = Ladder {
            fio,
            jobs: &options.jobs,
            buffers: Buffers::allocate(&options.jobs),
            options: FioOptions { file_bytes, ..options.fio },
            work: &work.path,
            emulated: Vec::new(),
            disks: dirs.into(),
        };
        timed = Some((ladder.plan(&mut session, targets.len())?, ladder));
    }

    let mut rows = counters::measure(&session, &targets, &endpoints)?;
    if let Some((mut cells, ladder)) = timed {
        for target in &targets {
            target.settle(options.fio.settle, &mut session)?;
        }
        ladder.climb(&mut session, &mut cells, &targets)?;
        rows.extend(cells.into_iter().map(Cell::finish));
    }

    rows.iter_mut().for_each(|row| row.regressed = regressed(row));
    let failed: Vec<String> = rows.iter().filter(|row| row.regressed == Some(true)).map(|row| row.job.clone()).collect();
    session.finish(Benchmark::Compare, rows)?;
    ensure!(failed.is_empty(), "head is below {RATIO_MIN} of base in: {}", failed.join("; "));
    Ok(())
}

fn endpoint(target: &Target, keys: Keys) -> anyhow::Result<Endpoint> {
    let url = target.server.iter().flat_map(|server| server.greeting.lines()).find_map(|line| line.strip_prefix("s3: "));
    let address = format!("{}/home", url.context("the cluster printed no S3 address")?).parse().map_err(anyhow::Error::msg)?;
    Ok(Endpoint { name: target.name.clone(), address, region: "us-east-1".into(), keys, pids: Vec::new() })
}

fn regressed(row: &Row) -> Option<bool> {
    let (base, head) = (row.column("base")?.stats?.median, row.column("head")?.stats?.median);
    let is_worse = if row.lower_is_better() { base < RATIO_MIN * head } else { head < RATIO_MIN * base };
    Some(is_worse && (row.unit != PER_OPERATION || head - base >= COUNTER_GROWTH_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::{Column, Stats};

    fn verdict(unit: &str, base: &[f64], head: &[f64]) -> Option<bool> {
        let column = |name: &str, values| Column { name: name.into(), stats: Stats::of(values), ..Column::default() };
        regressed(&Row { unit: unit.into(), columns: vec![column("base", base), column("head", head)], ..Row::default() })
    }

    #[test]
    fn a_rate_fails_when_its_median_is_below_the_threshold() {
        assert_eq!(verdict("IOPS", &[100.0; 5], &[1.0, 1.0, 85.0, 90.0, 90.0]), Some(false));
        assert_eq!(verdict("IOPS", &[100.0; 5], &[84.0, 84.0, 84.9, 900.0, 900.0]), Some(true));
        assert_eq!(verdict("IOPS", &[100.0; 5], &[]), None);
    }

    #[test]
    fn a_latency_fails_when_it_grows() {
        assert_eq!([50.0, 110.0, 120.0].map(|head| verdict("µs", &[100.0], &[head])), [false, false, true].map(Some));
    }

    #[test]
    fn a_counter_fails_on_extra_work_and_tolerates_background_work() {
        for (base, head, fails) in [(1.0, 2.0, true), (0.0, 1.0, true), (1.0, 1.3, false), (2.0, 0.0, false), (10.0, 11.0, false)] {
            assert_eq!(verdict(PER_OPERATION, &[base], &[head]), Some(fails), "{base} {head}");
        }
    }
}
