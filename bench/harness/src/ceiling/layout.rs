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
            session.note("The job ran on all devices at once, and Disk 1 is their mean. One small request at a time can use only one.");
        }
        if let Some(round_trip) = self.round_trip {
            session.setting("hosts", HOSTS);
            session.setting("round-trip", format!("{}ms", round_trip.as_micros() as f64 / 1e3));
            session.note("The three nodes and the mount share this machine's cores. Their network loses nothing and has no rate limit.");
        }
    }

    pub(super) fn rows(&self, cells: Vec<Cell>, jobs: &[Job], session: &mut Session) -> Vec<Row> {
        let (mut rows, mut limited) = (Vec::new(), BTreeMap::<String, Vec<&str>>::new());
        for (cell, job) in cells.into_iter().zip(jobs) {
            let in_service = if job.is_degraded { self.volumes - self.volumes / HOSTS } else { self.volumes };
            let row = rows::finish(cell, in_service, session);
            if let Some(limit) = &row.limited_by {
                limited.entry(limit.clone()).or_default().push(&job.name);
            }
            rows.push(row);
        }
        limited.iter().for_each(|(limit, jobs)| session.note(&format!("Limited by {limit}: {}.", jobs.join(", "))));
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_hosts_need_a_multiple_of_three_devices() {
        assert!(Layout::new(Limits::default(), 4, Some(Duration::ZERO)).is_err());
    }
}
