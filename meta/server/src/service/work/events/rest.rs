//! The pause between two rounds. It lasts until a log or a lane changes, or until something is due. Its cost is the same for any
//! number of logs.

use super::{ROUND_INTERVAL, listeners, trimming};
use crate::service::handles::Context;
use holdfast_meta_core::events::Log;
use holdfast_objstore_proto::meta::{MetaResult, TimeNs};
use std::ops::Range;
use tokio::time::{sleep, timeout};

pub(super) struct Rest {
    /// Nothing is due while the wall clock is in this range. A clock that is set back leaves it too.
    quiet: Range<TimeNs>,
    /// Of all logs.
    bytes: u64,
    was_unconfirmed: bool,
}

impl Rest {
    /// Call it before the round, so that no change during the round is missed.
    pub fn new(ctx: &Context) -> MetaResult<Rest> {
        Ok(Rest { quiet: ctx.wall_time()..TimeNs::MAX, bytes: 0, was_unconfirmed: ctx.is_unconfirmed()? })
    }

    pub fn add(&mut self, ctx: &Context, log: &Log) {
        self.bytes += log.bytes;
        self.quiet.end = [trimming::due(log), listeners::due(ctx, log)].into_iter().flatten().fold(self.quiet.end, TimeNs::min);
    }

    /// No notification announces a jump of the clock, a shrinking device or a confirmation, so it looks at those once a second.
    pub async fn wait(&self, ctx: &Context) {
        sleep(ROUND_INTERVAL).await;
        while self.quiet.contains(&ctx.wall_time())
            && trimming::excess(ctx, self.bytes) == 0
            && ctx.is_unconfirmed() == Ok(self.was_unconfirmed)
        {
            if timeout(ROUND_INTERVAL, ctx.state().event_logs.any_changed.notified()).await.is_ok() {
                return;
            }
        }
    }
}
