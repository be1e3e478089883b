//! Opens the next session after an eviction. The kernel's caches of the previous one go first.

use crate::tables::session::Session;
use crate::types::Config;
use crate::vfs::Vfs;
use crate::vfs::events::Events;
use holdfast_meta_client::retry::Backoff;
use holdfast_meta_client::{Meta, MetaError, MetaResult, MetaService};
use holdfast_objstore_proto::meta::{Bucket, Name};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;

const RECONNECT: Duration = Duration::from_millis(100);
const RECONNECT_MAX: Duration = Duration::from_secs(2);
const RECONNECT_REFUSED: Duration = Duration::from_secs(5);
/// How long the next session waits for what the kernel has kept to go.
const CACHES_GO: Duration = Duration::from_secs(1);

pub(crate) async fn connect(service: &dyn MetaService, config: &Config, bucket: Name, events: Arc<Events>) -> MetaResult<Arc<dyn Meta>> {
    if config.starts_read_only {
        service.connect_reader(&config.client, bucket, events).await
    } else {
        service.connect_mount(&config.client, bucket, events).await
    }
}

/// `NoSuchBucket` unless the name still leads to this bucket. Once its root is open, that cannot change any more.
pub(crate) async fn check_name(meta: &dyn Meta, bucket: &Bucket) -> MetaResult<()> {
    if meta.bucket(bucket.name.clone()).await?.id == bucket.id { Ok(()) } else { Err(MetaError::NoSuchBucket) }
}

/// Opens the next session after each eviction. `evictions` has the generation of each session that has ended.
pub(crate) async fn reconnect_after(mut evictions: UnboundedReceiver<u64>, vfs: Weak<Vfs>) {
    while let Some(generation) = evictions.recv().await {
        let Some(vfs) = vfs.upgrade() else { return };
        vfs.reconnect(generation + 1).await;
    }
}

impl Vfs {
    /// `NoSuchBucket` if the bucket was deleted or renamed while the mount had no session.
    async fn open_session(&self, events: Arc<Events>) -> MetaResult<Arc<dyn Meta>> {
        let meta = connect(&*self.service, &self.tables.config, self.tables.bucket.name.clone(), events).await?;
        let opened =
            meta.opened(self.tables.bucket.root).await.map_err(|e| if e == MetaError::Stale { MetaError::NoSuchBucket } else { e });
        let checked = if opened.is_ok() { check_name(&*meta, &self.tables.bucket).await } else { opened };
        let checked = if checked.is_ok() { crate::vfs::subdir::keep(&*meta, &self.tables.bucket, self.tables.root).await } else { checked };
        if let Err(error) = checked {
            meta.close_session().await;
            return Err(error);
        }
        Ok(meta)
    }

    async fn reconnect(self: Arc<Self>, generation: u64) {
        let me = self.clone();

        let dropped = self.tables.runtime.spawn(async move { me.kernel.drop_caches(generation - 1).await });
        // A page may be held by one who waits for the next session.
        let _ = tokio::time::timeout(CACHES_GO, dropped).await;

        let mut backoff = Backoff::new(RECONNECT, RECONNECT_MAX, self.tables.session_id().0);
        let session = loop {
            let events = Events::new(&self.tables.config);
            match self.open_session(events.clone()).await {
                Ok(meta) => {
                    self.delegations.set_refused(false);
                    let session = Arc::new(Session::new(meta, generation));
                    events.attach(&self, &session);
                    break session;
                }
                Err(e) => {
                    tracing::warn!(error = %e, "cannot reconnect yet");
                    let refused = matches!(e, MetaError::NotPermitted | MetaError::NoSuchBucket | MetaError::Failed(_));
                    self.delegations.set_refused(refused);
                    if self.tables.is_stopping() {
                        return;
                    }
                    tokio::time::sleep(if refused { RECONNECT_REFUSED } else { backoff.pause() }).await;
                }
            }
        };

        self.delegations.returns.await_returns().await;
        self.delegations.resume(session).await;
    }
}
