//! The object store as the metadata service's packer, compactor and reaper use it.

use bytes::Bytes;
use holdfast_meta_server::{PackStore, PackWrite, Room, StripeReaper};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_client::{Cluster, Objects, StripeWrite};
use holdfast_objstore_proto::gather::Part;
use holdfast_objstore_proto::shard::{Hint, StripeBuild};
use holdfast_objstore_proto::stripe::StripeSizes;
use holdfast_objstore_proto::{Code, StripeId, StripeMeta};
use std::ops::Range;
use std::sync::Arc;

pub struct Packs {
    pub objects: Arc<Cluster>,
    /// For what is left of a bucket that is gone.
    pub code: Code,
}

impl PackStore for Packs {
    fn write(&self, w: PackWrite) -> BoxFuture<'_, Result<Arc<StripeMeta>, String>> {
        Box::pin(async move {
            let hint = Hint { bucket: w.bucket.0, ..Hint::default() };
            let PackWrite { id, code, data, session, epoch, frees, .. } = w;
            let write = StripeWrite { id, code: code.unwrap_or(self.code), data, session, epoch, hint, background: true, frees };
            let stripe = self.objects.write(write).await.map_err(|e| e.to_string())?;
            let stable = self.objects.flush(vec![stripe]).await.map_err(|e| e.to_string())?;
            stable.into_iter().next().ok_or_else(|| "a flush answered no stripe".to_string())
        })
    }

    fn read<'a>(&'a self, stripe: &'a Arc<StripeMeta>, range: Range<u32>) -> BoxFuture<'a, Result<Vec<Bytes>, String>> {
        Box::pin(async move { self.objects.read_bypassing_disk_cache(stripe, range).await.map_err(|e| e.to_string()) })
    }

    fn find(&self, id: StripeId) -> BoxFuture<'_, Option<StripeMeta>> {
        Box::pin(self.objects.find(id))
    }

    fn neighbours(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, Vec<Option<u64>>> {
        self.objects.neighbours(stripes)
    }

    fn assemble<'a>(&'a self, parts: &'a [Part]) -> BoxFuture<'a, Result<Bytes, Vec<usize>>> {
        Box::pin(self.objects.assemble(parts))
    }

    fn builders(&self) -> usize {
        self.objects.builder_count()
    }

    fn build(&self, build: StripeBuild) -> BoxFuture<'_, Option<Arc<StripeMeta>>> {
        Box::pin(self.objects.build_elsewhere(build))
    }

    fn origin<'a>(&'a self, stripe: &'a StripeMeta) -> BoxFuture<'a, Option<Hint>> {
        Box::pin(self.objects.origin(stripe))
    }

    fn stripe_sizes(&self, code: Option<Code>) -> Option<StripeSizes> {
        self.objects.stripe_sizes(code.unwrap_or(self.code))
    }

    fn requests(&self) -> u64 {
        holdfast_objstore_client::Upkeep::activity(&*self.objects)
    }

    fn room(&self) -> Room {
        self.room_for(self.code)
    }

    fn room_for(&self, code: Code) -> Room {
        let space = self.objects.space(code);
        Room { total: space.total, free: space.free, own: space.free_own }
    }
}

impl StripeReaper for Packs {
    fn delete(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.objects.delete(stripes).await.map_err(|e| e.to_string()) })
    }
}
