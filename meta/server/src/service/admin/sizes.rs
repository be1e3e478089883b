//! The pages of `holdfast du`. They read the committed state, so they wait for no other mount and evict nobody.

use crate::service::Service;
use crate::service::core::Core;
use crate::service::reads::cold::Rows;
use crate::service::sessions::session::Session;
use holdfast_meta_core::read;
use holdfast_objstore_proto::SessionId;
use holdfast_objstore_proto::meta::{
    MetaError, MetaResult, Name, SizeCursor, SizePage, SizeQuery, SizeRequest, SizeStep, SnapshotTag, USER_GROUPS_MAX, User,
};
use std::sync::Arc;

/// Names in one view of the state. Another request waits for one such step, which costs less than a page of a directory.
const STEP_ITEMS: usize = 128;
/// A miss in the cache loads the rows of several steps, because each load costs an abandoned read and two changes of thread.
pub(crate) const LOAD_ITEMS: usize = 8 * STEP_ITEMS;
/// Steps in one page. A million files then take about 130 round trips.
const PAGE_STEPS_MAX: usize = 64;
/// A page with many groups ends after the step that reaches this size.
const PAGE_BYTES: usize = 128 << 10;

impl Service {
    /// One page for an administrator. The request's path starts at the bucket's root. `NotFound` without such a snapshot or path.
    pub async fn sizes(&self, bucket: &Name, snapshot: Option<&[u8]>, request: SizeRequest, cursor: SizeCursor) -> MetaResult<SizeStep> {
        let mut shown = self.core.bucket(bucket)?.id;
        if let Some(name) = snapshot {
            shown = self.core.snapshot_named(shown, name)?.tag().bucket();
        }

        let top = self.core.view(|kv| read::shown_root(kv, shown))?;
        let user = User { uid: 0, groups: Vec::new(), has_all_groups: true, is_root: true, top };
        self.core.size_page(SizeQuery { user, request, cursor }).await
    }
}

impl Core {
    /// One page for a user of the session's mount. It runs on the service's own thread, as an administrator's request does.
    pub(crate) async fn sizes_for(self: &Arc<Self>, session: &Session, query: SizeQuery) -> MetaResult<SizeStep> {
        self.admits(session)?;
        if query.user.groups.len() > USER_GROUPS_MAX {
            return Err(MetaError::Invalid(format!("a user has at most {USER_GROUPS_MAX} groups")));
        }
        self.runtime.spawn(self.clone().size_page_of_mount(session.id, query)).await.unwrap_or(Err(MetaError::NotLeader))
    }

    /// The first page includes what the asking mount has acknowledged, such as the `cp` of a moment ago.
    async fn size_page_of_mount(self: Arc<Self>, mount: SessionId, query: SizeQuery) -> MetaResult<SizeStep> {
        if query.cursor == SizeCursor::Start && SnapshotTag::of_inode(query.user.top).is_none() {
            let bucket = self.view(|kv| read::getattr(kv, query.user.top))?.bucket;
            Box::pin(self.commit_mount(bucket, mount)).await?;
        }
        self.size_page(query).await
    }

    async fn size_page(&self, mut query: SizeQuery) -> MetaResult<SizeStep> {
        let mut page = SizePage::default();
        let mut bytes = 0;
        for _ in 0..PAGE_STEPS_MAX {
            let (step, next) = self.when_cached(Rows::Sizes(&query), || self.view(|kv| read::sizes(kv, &query, STEP_ITEMS))).await?;
            self.metrics.reads.inc();
            bytes += step.weight_bytes();
            page.sums.extend(step.sums);
            page.skipped.extend(step.skipped);

            let Some(next) = next else { return Ok((page, None)) };
            query.cursor = next;
            if bytes >= PAGE_BYTES {
                break;
            }
            tokio::task::yield_now().await;
        }
        Ok((page, Some(query.cursor)))
    }
}
