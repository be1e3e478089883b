//! The deadline for in-process sessions while an external log is unavailable.
//!
//! An abandoned command may still commit. Its session is therefore evicted, which makes the client drop its caches and delete nothing.

use super::core::Core;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::meta::MetaError;
use std::time::Duration;

/// Paces the clients that try again at once.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);

pub(super) fn overdue() -> MetaError {
    MetaError::Retry("the metadata log is unavailable".into())
}

impl Core {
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
