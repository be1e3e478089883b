//! The link between a remote mount and its nodes: its ceiling, and how much of it a job uses.

use crate::background::total;
use crate::cell::{Cell, Sample};
use crate::daemon::Daemon;
use crate::results::{Link, LinkUse};
use holdfast_objstore_base::units::MIB;
use std::path::Path;

/// Has the process behind a mount point measure its link.
pub type MeasureLink = fn(&Path) -> anyhow::Result<Link>;

/// Bytes on all connections of a mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Traffic {
    pub sent_bytes: u64,
    pub received_bytes: u64,
}

impl Traffic {
    pub fn of(daemon: &Daemon) -> Option<Traffic> {
        let metrics = daemon.metrics().ok()?;
        Some(Traffic {
            sent_bytes: total(&metrics, &["holdfast_rpc_sent_bytes_total"]),
            received_bytes: total(&metrics, &["holdfast_rpc_received_bytes_total"]),
        })
    }

    /// `None` if the mount restarted in between.
    pub fn since(self, before: Traffic) -> Option<Traffic> {
        Some(Traffic {
            sent_bytes: self.sent_bytes.checked_sub(before.sent_bytes)?,
            received_bytes: self.received_bytes.checked_sub(before.received_bytes)?,
        })
    }

    /// The time that it needs of the link. The two directions do not compete.
    fn seconds_on(self, link: Link) -> f64 {
        let sending = self.sent_bytes as f64 / link.send_mib_per_second;
        let receiving = self.received_bytes as f64 / link.receive_mib_per_second;
        sending.max(receiving) / MIB as f64
    }
}

/// The medians of the mount's rounds. The job's figure must be a rate.
pub fn usage(cell: &Cell, link: Link) -> Option<LinkUse> {
    let mount = cell.series.iter().find(|series| series.name == "mount")?;
    let percent = |sample: &Sample, traffic: Traffic| {
        let done = if cell.row.unit == "IOPS" { sample.ops as f64 } else { sample.bytes as f64 / MIB as f64 };
        100.0 * traffic.seconds_on(link) * sample.value / done
    };
    let own =
        |sample: &Sample| Traffic { sent_bytes: sample.written_bytes, received_bytes: sample.bytes.saturating_sub(sample.written_bytes) };

    Some(LinkUse {
        percent: mount.median(|sample| Some(percent(sample, own(sample))))?,
        busy_percent: mount.median(|sample| Some(percent(sample, sample.traffic?)))?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::Row;

    #[test]
    fn parity_fills_the_link_without_counting_for_the_job() {
        let link = Link { send_mib_per_second: 100.0, receive_mib_per_second: 50.0 };
        let measure = |unit: &str, value, written_mib: u64, sent_mib: u64, received_mib: u64| {
            let traffic = Some(Traffic { sent_bytes: sent_mib * MIB, received_bytes: received_mib * MIB });
            let sample = Sample { value, ops: 1000, bytes: 200 * MIB, written_bytes: written_mib * MIB, traffic, ..Sample::default() };
            let mut cell = Cell::new(Row { unit: unit.into(), ..Row::default() }, 1.0);
            *cell.samples("mount") = Some(vec![sample]);
            usage(&cell, link).map(|used| (used.percent, used.busy_percent))
        };

        assert_eq!(measure("MiB/s", 66.0, 200, 300, 1), Some((66.0, 99.0)));
        assert_eq!(measure("MiB/s", 66.0, 200, 200, 1), Some((66.0, 66.0)));
        assert_eq!(measure("IOPS", 100.0, 0, 1, 400), Some((40.0, 80.0)));
    }
}
