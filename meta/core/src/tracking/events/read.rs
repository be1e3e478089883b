//! Reads of an event log. A reader with a cursor gets every later event, or learns of the gap.

use super::bucket_key;
use super::log::{self, Log};
use crate::commands::bucket;
use crate::state::fail::{Done, broken, split};
use crate::state::keys;
use crate::state::record::decode;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::events::{Cursor, Event, Gap, Page, Start};
use holdfast_objstore_proto::meta::{MetaError, MetaResult};
use std::ops::ControlFlow;

/// About a thousand events. It also bounds one `Trim`, so a change needs a new format level.
const PAGE_BYTES: u64 = 128 << 10;

pub struct Stored {
    pub number: u64,
    pub bytes: u64,
    pub event: Event,
}

/// At most `events_max` events, and at most one page. It reads across interruptions.
pub fn stored_from(kv: &dyn KvRead, bucket: BucketId, from: u64, events_max: usize) -> Result<Vec<Stored>, StateError> {
    let parse = |key: &[u8], value: &[u8]| {
        let number = keys::tail_u64(key).ok_or_else(|| broken("the key of an event is too short"))?;
        Ok(Stored { number, bytes: log::stored_bytes(value), event: decode(value)? })
    };
    let mut found = Vec::new();
    let mut bytes = 0;
    kv.scan(&keys::event(bucket, from), &keys::end_of(&bucket_key(keys::EVENT, bucket)), &mut |key, value| {
        found.push(parse(key, value));
        bytes += log::stored_bytes(value);
        if found.len() >= events_max || bytes >= PAGE_BYTES { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    found.into_iter().collect()
}

/// Reports [`Gap::Paused`] for any start while the bucket does not record.
pub fn page(kv: &dyn KvRead, bucket: BucketId, start: Start) -> Result<MetaResult<Result<Page, Gap>>, StateError> {
    split(read_page(kv, bucket, start))
}

fn read_page(kv: &dyn KvRead, bucket: BucketId, start: Start) -> Done<Result<Page, Gap>> {
    bucket::by_id(kv, bucket)?;
    let incarnation = crate::incarnation(kv)?;
    let is_replica = log::is_replica(kv, bucket)?;

    match start {
        Start::After(cursor) if cursor.bucket != bucket => return Ok(Err(Gap::OtherBucket)),
        Start::After(cursor) if cursor.incarnation != incarnation => return Ok(Err(Gap::Restored)),
        Start::Now | Start::Oldest if is_replica => {
            return Err(MetaError::BucketState("a replica records no events; read those of its source".into()).into());
        }
        _ => {}
    }
    let Some(log) = Log::of(kv, bucket)?.filter(|log| log.is_wanted() && !is_replica) else { return Ok(Err(Gap::Paused)) };

    let next = match start {
        Start::Now => log.next,
        Start::Oldest => log.first.max(log.unbroken_from),
        Start::After(cursor) if cursor.next > log.next => return Ok(Err(Gap::OtherBucket)),
        Start::After(cursor) if cursor.next < log.unbroken_from => return Ok(Err(Gap::Paused)),
        Start::After(cursor) if cursor.next < log.first => return Ok(Err(Gap::Trimmed)),
        Start::After(cursor) => cursor.next,
    };
    let events = Vec::from_iter(stored_from(kv, bucket, next, usize::MAX)?.into_iter().map(|stored| stored.event));
    let has_more = next.saturating_add(events.len() as u64) < log.next;
    Ok(Ok(Page { start: Cursor { bucket, incarnation, next }, events, has_more }))
}
