//! Serves the readers of event logs, and the settings that turn recording on and off.

use crate::Service;
use crate::service::core::Core;
use crate::service::reads::cold::Rows;
use crate::service::sessions::session::Session;
use holdfast_meta_core::events::{self, Log};
use holdfast_objstore_base::detach::Detach;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::events::{EventChange, Gap, Page, Start};
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A remote session sends its call again after one second.
const READ_WAIT: Duration = Duration::from_millis(500);

impl Service {
    pub async fn read_events(&self, bucket: BucketId, start: Start) -> MetaResult<Result<Page, Gap>> {
        self.core.read_events(bucket, start).await
    }

    pub async fn change_events(&self, change: EventChange) -> MetaResult<()> {
        self.core.change_events(change).await
    }
}

impl Core {
    pub(crate) async fn events_for(self: &Arc<Self>, session: &Session, bucket: BucketId, start: Start) -> MetaResult<Result<Page, Gap>> {
        self.admits(session)?;
        self.metrics.reads.inc();
        self.wait_for_holder(session, self.read_events(bucket, start)).await?
    }

    async fn read_events(self: &Arc<Self>, bucket: BucketId, start: Start) -> MetaResult<Result<Page, Gap>> {
        let read = || self.when_cached(Rows::EventPage(bucket, start), move || self.view(|kv| events::page(kv, bucket, start)));
        let watch = self.state.event_logs.watch(bucket);
        let changed = watch.notified();
        let found = read().await?;
        let has_cursor = matches!(start, Start::After(_));
        if has_cursor && found.is_err() {
            return Ok(found);
        }
        self.effects.event_reads.lock().insert(bucket, (self.now_ns(), Instant::now()));
        if !self.view_applied(|kv| Log::of(kv, bucket).map(Ok))?.is_some_and(|log| log.is_listened) {
            self.change_events(EventChange::Listen { bucket, is_listened: true }).await?;
        }
        match &found {
            Err(_) => read().await,
            Ok(page) if has_cursor && page.events.is_empty() && timeout(READ_WAIT, changed).await.is_ok() => read().await,
            Ok(_) => Ok(found),
        }
    }

    async fn change_events(self: &Arc<Self>, change: EventChange) -> MetaResult<()> {
        let starting = self.starts_recording(&change)?;
        if starting.is_some() && !self.may_grow() {
            return Err(MetaError::NoSpace);
        }
        if let Some(bucket) = starting {
            // A listener repeats its request, and each would leave a detached task behind.
            self.await_stalled_writers(bucket).await?;
        }
        let core = self.clone();
        // Detached, because the bucket must stay frozen until the command has an outcome.
        let commit = async move {
            let _frozen = match starting {
                Some(bucket) => Some(core.freeze(bucket).await?),
                None => None,
            };
            core.propose_own(Command::Events(Box::new(change))).await.map(drop)
        };
        Detach::begin(&self.runtime, commit).await
    }

    /// The bucket, if it does not record yet. It must be frozen, so that the changes which mounts have queued commit first.
    pub(crate) fn starts_recording(&self, change: &EventChange) -> MetaResult<Option<BucketId>> {
        let Some(bucket) = change.starts_recording() else { return Ok(None) };
        self.view_applied(|kv| Ok(Ok(if events::is_recording(kv, bucket)? { None } else { Some(bucket) })))
    }
}
