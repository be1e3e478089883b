//! The deadline for in-process sessions while an external log is unavailable.
//!
//! An abandoned command may still commit. Its session is therefore evicted, which makes the client drop its caches and delete nothing.

use super::core::Core;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::meta::{MetaError, MetaResult};
use std::time::Duration;

/// Paces the clients that try again at once.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);

pub(super) fn overdue() -> MetaError {
    MetaError::Retry("the metadata log is unavailable".into())
}

impl Core {
    /// Bounds a read's wait for a recall or a change, which may need a commit.
    pub(super) async fn wait_for_holder<T: Send>(&self, wait: impl Future<Output = T> + Send) -> MetaResult<T> {
        self.unless_overdue(async { Ok(wait.await) }, || Err(overdue())).await
    }

    /// How long an in-process holder may stall during a recall, because its flush waits for the log.
    pub(super) fn outage_allowance(&self) -> Duration {
        self.log.external().map_or(Duration::ZERO, |log| log.outage_deadline())
    }

    /// Returns `late()` instead of the result of `work` once an outage has passed its deadline.
    pub(super) fn unless_overdue<'a, T: Send + 'a>(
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
