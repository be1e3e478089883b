//! Tells the leader what `holdfast admin clients` and `status` show of this session. No guarantee depends on a report.

use super::route::Leader;
use super::session::{Session, TIMEOUT_MIN};
use super::wire::{LeaseRequest, REPORT_INTERVAL, Report};
use crate::{Appended, Busiest, Traffic};
use std::convert::Infallible;
use tokio::time::Instant;

impl Session {
    /// An idle session reports once to each leader.
    pub async fn send_reports(&self, leader: &Leader) -> Infallible {
        let (mut total, mut counted_at) = (self.events.traffic(), Instant::now());
        let mut report =
            Report { host: self.host.clone(), rate: Traffic::default(), missing_osds: Default::default(), busiest: Default::default() };
        let mut loads = self.events.loads();
        // The leader has all that it needs to know of an idle session.
        let mut is_known_idle = report.host.is_empty();
        loop {
            let is_idle = report.rate == Traffic::default() && report.missing_osds.is_empty() && report.busiest.0.callers.is_empty();
            if !(is_idle && is_known_idle) {
                let sent = leader.ask::<()>(&LeaseRequest::Report(self.key(leader), report.clone()), TIMEOUT_MIN).await;
                is_known_idle = is_idle && sent.is_ok();
            }
            tokio::time::sleep(REPORT_INTERVAL).await;
            let (earlier, now) = (std::mem::replace(&mut total, self.events.traffic()), Instant::now());
            let elapsed = now - std::mem::replace(&mut counted_at, now);
            report.rate = total.rate_since(earlier, elapsed);

            let earlier = std::mem::replace(&mut loads, self.events.loads());
            report.busiest = Appended(Busiest::between(&earlier, &loads, elapsed));
            report.missing_osds = self.events.missing_osds();
        }
    }
}
