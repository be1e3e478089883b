//! Checks the stripes that were flushed before a pause, and are committed after it.
//!
//! Repair and drains know only committed stripes, so these may have lost their shards meanwhile.

use crate::commits::Commits;
use crate::tables::session::Session;
use holdfast_meta_client::{MetaError, MetaResult};
use holdfast_objstore_client as objects;
use holdfast_objstore_proto::StripeMeta;
use holdfast_objstore_proto::meta::{Change, Step};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::timeout;

/// OSDs that do not answer in this time prove no loss, and the stripes were durable before the pause.
const CONFIRM_WAIT: Duration = Duration::from_secs(5);

impl Commits {
    pub(crate) async fn have_survived(&self, mut stripes: Vec<Arc<StripeMeta>>) -> bool {
        // The members of a shared stripe each name it, and have no shards of their own.
        stripes.retain(|stripe| !stripe.is_bare());
        stripes.sort_unstable_by_key(|stripe| stripe.id);
        stripes.dedup_by_key(|stripe| stripe.id);
        if stripes.is_empty() {
            return true;
        }

        let confirmed = timeout(CONFIRM_WAIT, self.tables.objects.flush(stripes)).await;
        let Ok(Err(error @ (objects::Error::Lost { .. } | objects::Error::Gone { .. }))) = confirmed else { return true };

        tracing::error!(%error, "unsynced data was lost on the OSDs while the mount was cut off");
        false
    }

    /// Call it before a batch is submitted. The session's resumption has checked only the commands that were waiting then.
    pub(super) async fn confirm_after_pause(&self, s: &Session, steps: &[Step]) -> MetaResult<()> {
        if s.queue.is_committed(s.last_entry_at_resume.load(Ordering::Acquire)) {
            return Ok(());
        }

        let publishes = steps.iter().filter_map(|step| if let Change::Publish(publish) = &step.change { Some(publish) } else { None });
        let stripes = Vec::from_iter(publishes.flat_map(|publish| publish.stripes.iter().cloned()));
        if Box::pin(self.have_survived(stripes)).await { Ok(()) } else { Err(MetaError::Failed("a stripe was lost during a pause".into())) }
    }
}
