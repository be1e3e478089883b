//! Ends the recording of a log whose readers have left.

use super::super::runner::Task;
use crate::service::handles::Context;
use holdfast_meta_core::events::Log;
use holdfast_objstore_proto::events::EventChange;
use holdfast_objstore_proto::meta::MetaResult;
use std::time::Duration;
use tokio::time::Instant;

/// A bucket records for this long after its last reader.
const LISTENER_MEMORY_NS: u64 = 3600 * 1_000_000_000;
/// A connected reader asks more often than this, so a suspension of the machine does not interrupt it.
const READER_ABSENCE_MIN: Duration = Duration::from_secs(3);

/// The monotonic time at which the log stops recording for its listeners, unless one of them reads before.
pub(super) fn due_ns(ctx: &Context, log: &Log) -> Option<u64> {
    let (time, _) = *ctx.effects().event_reads.lock().get(&log.bucket).filter(|_| log.is_listened)?;
    Some(time.saturating_add(LISTENER_MEMORY_NS))
}

/// `logs` are in the order of their buckets.
pub(super) async fn forget(task: &Task, logs: &[Log]) -> MetaResult<()> {
    let ctx = &task.ctx;
    let last_reads = &ctx.effects().event_reads;
    last_reads.lock().retain(|bucket, _| logs.binary_search_by_key(bucket, |log| log.bucket).is_ok());
    for log in logs.iter().filter(|log| log.is_listened) {
        let (time, instant) = *last_reads.lock().entry(log.bucket).or_insert((ctx.clock().boot_ns(), Instant::now()));
        if ctx.clock().boot_ns().saturating_sub(time) > LISTENER_MEMORY_NS && instant.elapsed() > READER_ABSENCE_MIN {
            super::step(task, EventChange::Listen { bucket: log.bucket, is_listened: false }).await?;
        }
    }
    Ok(())
}
