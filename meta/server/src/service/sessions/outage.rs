//! The deadlines for sessions while an external log is unavailable, or a holder cannot write back.
//!
//! An abandoned command may still commit. Its session is therefore evicted, which makes the client drop its caches and delete nothing.
//! A mount would lose its unsynced data that way, so it has no deadline unless the operator asks for one.

use super::session::Session;
use crate::service::core::Core;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::meta::{MetaError, MetaResult};
use std::time::Duration;

/// Paces the clients that try again at once.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);

pub(crate) fn overdue() -> MetaError {
    MetaError::Retry("the metadata log is unavailable".into())
}

impl Core {
    /// The length of an outage that ends the session of a mount.
    pub(crate) fn mount_deadline(&self) -> Option<Duration> {
        self.config.external.as_ref().filter(|external| external.evicts_mounts).and(self.log.external()).map(|log| log.outage_deadline())
    }

    pub(crate) fn has_deadline(&self, session: &Session) -> bool {
        !session.caching || self.mount_deadline().is_some()
    }

    /// Bounds a read's wait for a recall or a change, which may need a commit.
    pub(crate) async fn wait_for_holder<T: Send>(&self, session: &Session, wait: impl Future<Output = T> + Send) -> MetaResult<T> {
        if !self.has_deadline(session) {
            return Ok(wait.await);
        }
        self.unless_overdue(self.limit_holder_wait(session, wait), || Err(overdue())).await
    }

    /// A holder can take as long as an outage of the OSDs or the store lasts. Only mounts wait that long.
    pub(crate) async fn limit_holder_wait<T>(&self, session: &Session, wait: impl Future<Output = T>) -> MetaResult<T> {
        let Some(limit) = self.config.holder_wait_max.filter(|_| !session.caching) else { return Ok(wait.await) };
        tokio::time::timeout(limit, wait).await.map_err(|_| MetaError::Retry("a mount is still writing back its changes".into()))
    }

    /// Returns `late()` instead of the result of `work` once an outage has passed its deadline.
    pub(crate) fn unless_overdue<'a, T: Send + 'a>(
        &'a self,
        work: impl Future<Output = T> + Send + 'a,
        late: impl FnOnce() -> T + Send + 'a,
    ) -> BoxFuture<'a, T> {
        let Some(log) = self.log.external() else { return Box::pin(work) };
        Box::pin(async move {
            tokio::select! {
                biased;
                () = log.overdue() => {}
                done = work => return done,
            }
            tokio::time::sleep(REFUSAL_PAUSE).await;
            late()
        })
    }
}
