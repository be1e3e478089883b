//! Decides whether the stored data is at risk, for a single process and for the leader of a cluster.

use crate::condition::Condition;
use holdfast_objstore_ec::placement::lost_at_most;
use holdfast_objstore_proto::meta::Bucket;
use holdfast_objstore_proto::{Code, DeviceId, OsdId};
use holdfast_objstore_repair::{Census, Progress};
use std::collections::BTreeSet;
use std::time::Duration;

/// What is known beside the census and the repair queue.
pub enum Evidence<'a> {
    /// A single process knows at once that an OSD is lost, so its layout is judged before any scan.
    Host { code: Code, buckets: &'a [(Bucket, bool)], osds: &'a [HostOsd], incomplete_stripes: usize },
    /// A node that is down may return, so only the census can declare data unreadable.
    Cluster { codes: &'a BTreeSet<Code>, writable: usize },
}

pub struct HostOsd {
    pub id: OsdId,
    pub device: DeviceId,
    pub is_lost: bool,
    pub hangs: Option<Duration>,
}

pub fn data_risks(evidence: Evidence<'_>, repair: &Progress, census: Option<&Census>) -> Vec<Condition> {
    let mut found = Vec::new();
    let (unreadable, degraded) = match evidence {
        Evidence::Host { code, buckets, osds, incomplete_stripes } => {
            let exceeds = |code: Code, is_out: fn(&HostOsd) -> bool| {
                lost_at_most(code, &Vec::from_iter(osds.iter().map(|osd| (osd.device, is_out(osd))))) > usize::from(code.m)
            };
            found.extend(exceeds(code, |osd| osd.is_lost).then_some(Condition::DefaultCodeExceeded(code)));
            let lost = osds.iter().filter(|osd| osd.is_lost).count();
            for (bucket, _) in buckets.iter().filter(|(bucket, is_used)| *is_used && exceeds(bucket.code, |osd| osd.is_lost)) {
                found.push(Condition::BucketCodeExceeded(String::from_utf8_lossy(&bucket.name).into(), bucket.code, lost));
            }

            let hung = Vec::from_iter(osds.iter().filter(|osd| osd.hangs.is_some()).map(|osd| osd.id.to_string())).join(" ");
            let blocked = osds.iter().filter_map(|osd| osd.hangs).max().filter(|_| exceeds(code, |osd| osd.is_lost || osd.hangs.is_some()));
            found.extend(blocked.map(|longest| Condition::OsdsHang(hung, longest.as_secs(), code)));

            found.extend((incomplete_stripes > 0).then_some(Condition::StripesIncomplete(incomplete_stripes)));
            (census.map_or(0, |census| census.unreachable), 0)
        }
        Evidence::Cluster { codes, writable } => {
            found.extend(codes.iter().filter(|code| code.n() > writable).map(|code| Condition::TooFewOsds(*code, code.n(), writable)));
            found.extend((census.is_none() || repair.state == "walking").then_some(Condition::RedundancyUnchecked()));
            census.map_or((0, 0), |census| (census.unreadable, census.degraded))
        }
    };

    let unreadable = unreadable.max(repair.unreadable as u64);
    found.extend((repair.queued > 0).then_some(Condition::StripesInRepair(repair.queued)));
    found.extend((repair.waiting > 0).then_some(Condition::StripesWithoutTarget(repair.waiting)));
    found.extend((unreadable > 0).then_some(Condition::StripesUnreadable(unreadable)));
    found.extend((degraded > 0).then_some(Condition::StripesDegraded(degraded)));
    found
}
