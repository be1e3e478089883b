//! The object in which the leader records how far the metadata has come. Its failures are no outage: no operation waits for it.

use crate::Refusal;
use crate::bucket::{Bucket, PutMode};
use crate::identity::brief;
use bytes::Bytes;

const BYTES_MAX: u32 = 64 << 10;

fn key(bucket: &Bucket) -> String {
    format!("{}history", bucket.location.prefix)
}

pub(crate) async fn read(bucket: &Bucket) -> Result<Option<Vec<u8>>, Refusal> {
    let key = key(bucket);
    brief(bucket, |progress| bucket.get_start(&key, BYTES_MAX, progress)).await
}

pub(crate) async fn write(bucket: &Bucket, history: Bytes) -> Result<(), Refusal> {
    let key = key(bucket);
    brief(bucket, |progress| bucket.put(&key, vec![history.clone()], PutMode::Always, progress)).await
}
