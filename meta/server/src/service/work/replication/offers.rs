//! Lets only a replica's latest request move its pins.
//!
//! A request can wait for the source's mounts until the replica has given up and sent another. If the earlier one then pinned its
//! snapshot, it would drop the one that the replica has received, and the two sites would have none in common.

use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{MetaError, MetaResult};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The bucket and the replica's token.
type Key = (BucketId, u64);

#[derive(Default)]
struct Requests {
    count: u64,
    /// Each entry belongs to a request that has not ended.
    latest: BTreeMap<Key, u64>,
}

#[derive(Default)]
pub(super) struct Offers(Arc<Mutex<Requests>>);

/// One request for an offer, until it has ended.
pub(super) struct Offering {
    requests: Arc<Mutex<Requests>>,
    key: Key,
    number: u64,
}

impl Offers {
    pub fn begin(&self, bucket: BucketId, token: u64) -> Offering {
        let mut requests = self.0.lock();
        requests.count += 1;

        let (key, number) = ((bucket, token), requests.count);
        requests.latest.insert(key, number);
        Offering { requests: self.0.clone(), key, number }
    }
}

impl Offering {
    pub fn check_latest(&self) -> MetaResult<()> {
        let is_latest = self.requests.lock().latest.get(&self.key) == Some(&self.number);
        if is_latest { Ok(()) } else { Err(MetaError::Retry("the replica has sent a later request".into())) }
    }
}

impl Drop for Offering {
    fn drop(&mut self) {
        let latest = &mut self.requests.lock().latest;
        if latest.get(&self.key) == Some(&self.number) {
            latest.remove(&self.key);
        }
    }
}
