//! Reports the drives, the errors and the offline periods of the local OSDs to the leader.

use super::Node;
use holdfast_meta_manager::{Request, Result};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// An unchanged report is repeated, because an older one may have arrived after it.
const REPEAT_EVERY: Duration = Duration::from_secs(60);

impl Node {
    /// Returns once the metadata has what this node knows about its disks.
    pub async fn store_disk_reports(&self) -> Result<()> {
        self.report_disks(true).await
    }

    /// Runs until it is dropped.
    pub(super) async fn send_disk_reports(&self) {
        let mut sent = None;
        let mut sent_at = Instant::now();
        loop {
            let current = Some((self.client.link.leader.get().term, self.machine.disk_reports()));
            if (current != sent || sent_at.elapsed() >= REPEAT_EVERY) && self.is_ready() && self.report_disks(false).await.is_ok() {
                sent = current;
                sent_at = Instant::now();
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn report_disks(&self, store: bool) -> Result<()> {
        let _in_order = self.reporting_disks.lock().await;
        let reports = self.machine.disk_reports();
        if reports.is_empty() {
            return Ok(());
        }
        self.ask(Request::ReportDisks { reports, store }).await.map(drop)
    }
}
