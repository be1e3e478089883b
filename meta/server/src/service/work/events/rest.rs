//! The pause between two rounds. It lasts until a log or a lane changes, or until something is due. Its cost is the same for any
//! number of logs.

use super::ages::Ages;
use super::{ROUND_INTERVAL, listeners, trimming};
use crate::service::handles::Context;
use holdfast_meta_core::events::Log;
use holdfast_objstore_proto::meta::MetaResult;
use tokio::time::{sleep, timeout};

pub(super) struct Rest {
    /// Nothing is due before this monotonic time.
    due_ns: u64,
    /// Of all logs.
    bytes: u64,
    was_unconfirmed: bool,
}

impl Rest {
    /// Call it before the round, so that no change during the round is missed.
    pub fn new(ctx: &Context) -> MetaResult<Rest> {
        Ok(Rest { due_ns: u64::MAX, bytes: 0, was_unconfirmed: ctx.is_unconfirmed()? })
    }

    pub fn add(&mut self, ctx: &Context, ages: &Ages, log: &Log) {
        self.bytes += log.bytes;
        self.due_ns = [ages.due_ns(log), listeners::due_ns(ctx, log)].into_iter().flatten().fold(self.due_ns, u64::min);
    }

    /// No notification announces the end of a suspension, a shrinking device or a confirmation, so it looks at those once a second.
    pub async fn wait(&self, ctx: &Context) {
        sleep(ROUND_INTERVAL).await;
        while ctx.clock().boot_ns() < self.due_ns
            && trimming::excess(ctx, self.bytes) == 0
            && ctx.is_unconfirmed() == Ok(self.was_unconfirmed)
        {
            if timeout(ROUND_INTERVAL, ctx.state().event_logs.any_changed.notified()).await.is_ok() {
                return;
            }
        }
    }
}
