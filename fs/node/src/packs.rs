//! The object store as the metadata service's packer, compactor and reaper use it.

use bytes::Bytes;
use holdfast_meta_server::{PackStore, PackWrite, Redundancy, Room, StripeReaper, Turn};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_client::space::Claim;
use holdfast_objstore_client::{Cluster, Objects, StripeWrite, Upkeep, Usage, maintenance};
use holdfast_objstore_proto::gather::Part;
use holdfast_objstore_proto::scan::{Tolerance, survived};
use holdfast_objstore_proto::shard::{Hint, StripeBuild};
use holdfast_objstore_proto::space::Lender;
use holdfast_objstore_proto::stripe::{STRIPE_BYTES_MAX, StripeSizes};
use holdfast_objstore_proto::{BucketId, Code, OsdId, StripeId, StripeMeta};
use holdfast_objstore_repair::CopyPace;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

pub struct Packs {
    pub objects: Arc<Cluster>,
    code: Mutex<Code>,
    /// Set once repair exists. Copies are not paced without it.
    pub(crate) pace: OnceLock<CopyPace>,
}

impl Packs {
    pub fn new(objects: Arc<Cluster>, code: Code) -> Packs {
        Packs { objects, code: Mutex::new(code), pace: OnceLock::new() }
    }

    /// The cluster's default code. It also serves for what is left of a bucket that is gone.
    pub fn code(&self) -> Code {
        *self.code.lock()
    }

    pub(crate) fn set_code(&self, code: Code) {
        *self.code.lock() = code;
    }
}

/// An OSD that is out counts as leaving, although it may return.
fn is_unwritable(osd: &Usage) -> bool {
    osd.leaving || !osd.responsive || osd.space.free < STRIPE_BYTES_MAX.into()
}

impl PackStore for Packs {
    fn write(&self, w: PackWrite) -> BoxFuture<'_, Result<Arc<StripeMeta>, String>> {
        Box::pin(async move {
            let hint = Hint { bucket: w.bucket.0, ..Hint::default() };
            let PackWrite { id, code, data, session, epoch, frees, .. } = w;
            let (code, claim) = (code.unwrap_or_else(|| self.code()), if frees { Claim::Freeing } else { Claim::Copy });
            let write = StripeWrite { id, code, data, session, epoch, hint, claim };
            let space = self.objects.admission().admit_copy(claim, code, write.bytes()).await.map_err(|e| e.to_string())?;
            let stripe = self.objects.write(write).await.map_err(|e| e.to_string())?;
            drop(space);
            let stable = self.objects.flush(vec![stripe]).await.map_err(|e| e.to_string())?;
            stable.into_iter().next().ok_or_else(|| "a flush answered no stripe".to_string())
        })
    }

    fn write_copy(&self, write: PackWrite) -> BoxFuture<'_, Result<Arc<StripeMeta>, String>> {
        Box::pin(maintenance(PackStore::write(self, write)))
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
        self.objects.stripe_sizes(code.unwrap_or_else(|| self.code()))
    }

    fn try_turn(&self, osds: Vec<OsdId>, bytes: u64) -> Option<Turn> {
        self.pace.get().map_or_else(|| Some(Box::new(()) as Turn), |pace| pace.try_turn(osds, bytes))
    }

    fn background_share(&self) -> f64 {
        self.pace.get().map_or(1.0, CopyPace::share)
    }

    fn unwritable_osds(&self) -> Vec<OsdId> {
        self.objects.usage().into_iter().filter(is_unwritable).map(|osd| osd.osd).collect()
    }

    fn would_use_any(&self, bucket: BucketId, code: Option<Code>, osds: &[OsdId]) -> bool {
        self.objects.would_use_any(bucket, code.unwrap_or_else(|| self.code()), osds)
    }

    fn buckets_with_filling_flash(&self) -> Vec<BucketId> {
        self.objects.buckets_with_filling_flash()
    }

    fn is_only_shrinking(&self) -> bool {
        let unwritable = Vec::from_iter(self.objects.usage().into_iter().filter(is_unwritable));
        !unwritable.is_empty() && unwritable.iter().all(|osd| osd.leaving)
    }

    fn is_only_full(&self) -> bool {
        self.objects.usage().iter().all(|osd| osd.responsive && !osd.leaving)
    }

    fn is_crowded(&self, stripe: &StripeMeta) -> bool {
        self.objects.crowded(stripe) != 0
    }

    fn redundancy(&self, stripes: &[&StripeMeta]) -> Vec<Redundancy> {
        let sites = BTreeMap::from_iter(self.objects.usage().into_iter().map(|osd| (osd.osd, osd.site)));
        let zones = Upkeep::topology(&*self.objects).zone_ids();
        let of = |stripe: &&StripeMeta| {
            let stored = stripe.osds.iter().enumerate().filter(|(shard, _)| stripe.missing >> shard & 1 == 0);
            let sites = Vec::from_iter(stored.filter_map(|(_, osd)| sites.get(osd)).map(|site| (site.host, site.device)));
            let Tolerance { hosts, disks } = Tolerance::of(&sites, stripe.code.k.into());
            [survived(sites.iter().map(|(host, _)| zones.of(*host)).collect(), stripe.code.k.into()), hosts, disks]
        };
        stripes.iter().map(of).collect()
    }

    fn room(&self) -> Room {
        self.room_for(self.code())
    }

    fn room_for(&self, code: Code) -> Room {
        let space = self.objects.space(code);
        Room { total: space.total, free: space.free, own: space.free_own }
    }

    fn compressed_footprint(&self) -> Option<u64> {
        let osds = self.objects.usage();
        osds.iter().any(|osd| osd.space.saved > 0).then(|| osds.iter().map(|osd| osd.space.live).sum())
    }

    fn lender(&self) -> Option<(Arc<dyn Lender>, Code)> {
        Some((self.objects.admission().clone(), self.code()))
    }
}

impl StripeReaper for Packs {
    fn delete(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.objects.delete(stripes).await.map_err(|e| e.to_string()) })
    }
}
