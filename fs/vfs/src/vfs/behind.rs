//! The object cluster as S3 writes to it beside a mount.
//!
//! What always holds: what the mount has buffered was told to have succeeded; where room is short it goes to the devices before anything of S3
//! takes its room. A request stops waiting for hung OSDs at the outage timeout, while the mount keeps waiting.

use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_client::Stream;
use holdfast_objstore_client::space::Admission;
use holdfast_objstore_client::{Cluster, Error, Objects, Result, StripeWrite, UsableSpace};
use holdfast_objstore_proto::stripe::StripeSizes;
use holdfast_objstore_proto::{BucketId, Code, OsdId, StripeId, StripeMeta};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub struct BehindMount {
    pub objects: Arc<Cluster>,
    pub limit: Duration,
}

impl BehindMount {
    fn unless_hung<'a, T: Send + 'a>(&'a self, mut call: BoxFuture<'a, Result<T>>) -> BoxFuture<'a, Result<T>> {
        Box::pin(async move {
            loop {
                match tokio::time::timeout(self.limit, &mut call).await {
                    Ok(result) => return result,
                    Err(_) if self.objects.has_hung_osd() => return Err(Error::Unavailable { up: 0, need: 1 }),
                    Err(_) => {}
                }
            }
        })
    }
}

impl Objects for BehindMount {
    fn write(&self, write: StripeWrite) -> BoxFuture<'_, Result<Arc<StripeMeta>>> {
        self.unless_hung(Box::pin(async move {
            let _space = self.admission().admit(write.session, write.code, write.bytes(), self.limit).await?;
            self.objects.write(write).await
        }))
    }
    fn flush(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<Vec<Arc<StripeMeta>>>> {
        self.unless_hung(self.objects.flush(stripes))
    }
    fn await_readable(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<()>> {
        self.unless_hung(self.objects.await_readable(stripes))
    }
    fn read<'a>(&'a self, stripe: &'a Arc<StripeMeta>, range: Range<u32>) -> BoxFuture<'a, Result<Vec<bytes::Bytes>>> {
        self.unless_hung(self.objects.read(stripe, range))
    }
    fn prefetch(&self, stripe: &Arc<StripeMeta>, range: Range<u32>) {
        self.objects.prefetch(stripe, range)
    }
    fn delete(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<()>> {
        self.objects.delete(stripes)
    }
    fn stream(&self) -> Option<Stream> {
        self.objects.stream()
    }

    fn stripe_sizes(&self, code: Code) -> Option<StripeSizes> {
        self.objects.stripe_sizes(code)
    }

    fn has_hard_disks(&self, bucket: Option<BucketId>) -> bool {
        self.objects.has_hard_disks(bucket)
    }

    fn puts_copies_on_flash(&self, bucket: BucketId, code: Code) -> bool {
        self.objects.puts_copies_on_flash(bucket, code)
    }

    fn drop_caches(&self) {
        self.objects.drop_caches()
    }
    fn admission(&self) -> &Arc<Admission> {
        self.objects.admission()
    }

    fn space(&self, code: Code) -> UsableSpace {
        self.objects.space(code)
    }
    fn neighbours(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, Vec<Option<u64>>> {
        self.objects.neighbours(stripes)
    }
    fn has_sole_survivor(&self) -> bool {
        self.objects.has_sole_survivor()
    }

    fn osds(&self) -> Vec<(OsdId, Option<String>)> {
        self.objects.osds()
    }
}
