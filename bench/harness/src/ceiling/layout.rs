//! A cluster on emulated devices: what the report says about the emulation, and about the limit of each job.

use super::rows;
use crate::cell::Cell;
use crate::hosts::HOSTS;
use crate::job::Job;
use crate::limits::Limits;
use crate::results::Row;
use crate::session::Session;
use anyhow::ensure;
use std::collections::BTreeMap;
use std::time::Duration;

/// From this use of all cores, a job lacks CPU time. fio's startup counts as idle, so full use reads as less than 1.
const BUSY_MIN: f64 = 0.75;
/// From this percentage of raw, the devices are the limit.
const SATURATED_PERCENT: f64 = 85.0;
const CPU: &str = "Limited by the CPU";

pub struct Layout {
    pub limits: Limits,
    pub volumes: usize,
    /// `Some` for three hosts, with the time that is added to each round trip.
    pub round_trip: Option<Duration>,
}

impl Layout {
    pub fn new(limits: Limits, volumes: usize, round_trip: Option<Duration>) -> anyhow::Result<Layout> {
        ensure!(round_trip.is_none() || volumes.is_multiple_of(HOSTS), "three hosts need --volumes 3, 6 or another multiple of 3");
        Ok(Layout { limits, volumes, round_trip })
    }

    pub(super) fn describe(&self, session: &mut Session) {
        session.setting("volume", self.limits);
        session.environment.filesystem = "ext4".into();
        let order = if self.limits.reorders() { "the nearest request first" } else { "requests in order" };
        session.note(&format!(
            "The emulated devices serve {order}. They have no cache, no garbage collection and no outliers in latency, \
             and the emulation uses the same cores as the cluster."
        ));
        if self.volumes > 1 {
            session.setting("volumes", self.volumes);
            session.note("The devices are alike, so only the first was measured. One small request at a time can use only one of them.");
        }
        if let Some(round_trip) = self.round_trip {
            session.setting("hosts", HOSTS);
            session.setting("round-trip", format!("{}ms", round_trip.as_micros() as f64 / 1e3));
            session.note("The three nodes and the mount share this machine's cores. Their network loses nothing and has no rate limit.");
        }
    }

    pub(super) fn rows(&self, cells: Vec<Cell>, jobs: &[Job], session: &mut Session) -> Vec<Row> {
        let (mut rows, mut limited) = (Vec::new(), BTreeMap::<&str, Vec<&str>>::new());
        for (cell, job) in cells.into_iter().zip(jobs) {
            let mount = cell.series.iter().find(|series| series.name == "mount");
            let busy = mount.and_then(|series| series.median(|sample| sample.pressure.as_ref()?.busy));
            let is_disturbed =
                mount.and_then(|series| series.median(|sample| Some(u8::from(sample.pressure.as_ref()?.flagged).into()))) > Some(0.5);
            let in_service = if job.is_degraded { self.volumes - self.volumes / HOSTS } else { self.volumes };
            let row = rows::finish(cell, in_service, session);
            if let Some(percent) = row.percent {
                let limit = self.limit(percent, busy.unwrap_or(0.0), job.depth);
                let limit = if is_disturbed && limit == CPU { "Limited by the CPU, which other processes also used" } else { limit };
                limited.entry(limit).or_default().push(&job.name);
            }
            rows.push(row);
        }
        limited.iter().for_each(|(limit, jobs)| session.note(&format!("{limit}: {}.", jobs.join(", "))));
        rows
    }

    /// Small writes can exceed raw by far, because several share a device write. Their percentage then says nothing about the devices.
    fn limit(&self, percent: f64, busy: f64, depth: u32) -> &'static str {
        let is_network_slower = self.round_trip.is_some_and(|round_trip| round_trip > self.limits.latency());
        match () {
            () if (SATURATED_PERCENT..120.0).contains(&percent) => "Limited by the devices",
            () if busy >= BUSY_MIN => CPU,
            () if is_network_slower && depth == 1 => "Limited by waiting for the network",
            () => "Limited by waiting for device requests",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_the_devices_the_cpu_or_the_longer_wait() {
        let layout = |round_trip| Layout::new(Limits::default(), 6, round_trip).unwrap();
        let (local, far) = (layout(None), layout(Some(Duration::from_millis(1))));
        let limits = [far.limit(95.0, 0.9, 1), far.limit(900.0, 0.9, 32), far.limit(10.0, 0.2, 1), local.limit(10.0, 0.2, 1)];
        assert_eq!(limits.map(|limit| limit.rsplit(' ').next().unwrap()), ["devices", "CPU", "network", "requests"]);
        assert!(Layout::new(Limits::default(), 4, Some(Duration::ZERO)).is_err());
    }
}
