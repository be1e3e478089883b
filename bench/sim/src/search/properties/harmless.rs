//! Harmless: optional copying never lowers a file's tolerance, ends a hold, unshares data or takes a writer's space.

use super::bounded::scan_now_and_then;
use super::facts::{self, survived};
use super::space::may_be_full;
use super::truthful::eventually;
use crate::Broken;
use crate::cluster::name;
use crate::search::model::site_of;
use crate::search::run::Run;
use holdfast_meta_core::read;
use holdfast_meta_server::Service;
use holdfast_objstore_proto::{InodeId, OsdId, StripeMeta};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The files of each bucket that are watched during an outage.
const WATCHED_MAX: usize = 24;
/// A copy and its source exist together until the source is deleted.
const OVERLAP: Duration = Duration::from_secs(120);
const SLACK_BYTES: u64 = 1 << 20;

type Stripes = Vec<Arc<StripeMeta>>;

/// The change counter and the stripes of each watched file at the last look.
#[derive(Default)]
pub struct Placements(RefCell<BTreeMap<InodeId, (u64, Stripes)>>);

impl Placements {
    /// The operator has changed where data may be.
    pub fn clear(&self) {
        self.0.take();
    }
}

fn placement(service: &Service, bucket: &str, path: &str) -> Option<(InodeId, (u64, Stripes))> {
    let bucket = service.bucket(&name(bucket)).ok()?.id;
    let (attr, _) = service.read(|kv| read::resolve(kv, bucket, &name(path))).ok()?.ok()?;
    // A file with inline bytes gives an error here, which must not reach the service.
    let extents = service.read(|kv| Ok(read::extents(kv, attr.ino, 0..3, &|_| None).ok())).ok()??.ok()?;
    let stripes = Vec::from_iter(extents.into_iter().map(|extent| extent.stripe));
    stripes.iter().all(|stripe| !stripe.is_bare()).then_some((attr.ino, (attr.change, stripes)))
}

/// While a networked cluster has an outage: an unchanged file that has moved to new stripes survives as many hosts as before.
pub fn check_placements(run: &Run) -> Result<(), Broken> {
    let site = run.site(0);
    // Repair may have put a shard on a worse host just before the copy. The copy must match what repair has left.
    for (old, new) in std::mem::take(&mut run.copies.lock().swaps) {
        let mut known = run.placements.0.borrow_mut();
        known.values_mut().flat_map(|(_, stripes)| stripes).filter(|stripe| **stripe == old).for_each(|stripe| *stripe = new.clone());
    }

    let Some(leader) = site.background().filter(|_| site.world().is_some()) else { return Ok(()) };
    if site.is_whole.get() || site.codes.borrow().len() > 1 || may_be_full(run, 0) {
        run.placements.clear();
        return Ok(());
    }

    let intact = site.disks().into_iter().filter(|disk| !site.hurt.borrow().contains(&(disk.host, disk.device)));
    let hosts: BTreeMap<OsdId, usize> = intact.map(|disk| (disk.osd, disk.host)).collect();

    let tolerance = |stripes: &Stripes| {
        let of = |stripe: &Arc<StripeMeta>| {
            let mut shards = vec![0; site.hosts()];
            let stored = stripe.osds.iter().enumerate().filter(|(shard, _)| stripe.missing >> shard & 1 == 0);
            stored.filter_map(|(_, osd)| hosts.get(osd)).for_each(|host| shards[*host] += 1);
            survived(shards, stripe.code.k.into())
        };
        stripes.iter().map(of).min()
    };

    let (model, mut known) = (run.model.borrow(), run.placements.0.borrow_mut());
    let before = std::mem::take(&mut *known);
    for bucket in model.buckets.iter().filter(|(place, _)| site_of(**place) == 0).map(|(_, bucket)| bucket).take(3) {
        let Ok(code) = leader.service.bucket(&name(&bucket.name)).map(|bucket| bucket.code) else { continue };
        for path in bucket.tree.names.keys().step_by(1 + bucket.tree.names.len() / WATCHED_MAX) {
            let Some((ino, (change, stripes))) = placement(&leader.service, &bucket.name, path) else { continue };
            if let Some((_, old)) = before.get(&ino).filter(|(then, _)| *then == change && site.hurt.borrow().is_empty()) {
                let copies = Vec::from_iter(stripes.iter().filter(|stripe| old.iter().all(|old| old.id != stripe.id)).cloned());
                // Whole copies of a small file may survive more than the code promises.
                let promised = tolerance(old).min(Some(Some(site.protected_hosts(&[code]))));
                if !copies.is_empty() && tolerance(&copies) < promised {
                    return Err(("Harmless", format!("{path} in {} has moved from {old:?} to the weaker {copies:?}", bucket.name)));
                }
            }
            known.insert(ino, (change, stripes));
        }
    }
    Ok(())
}

/// A hold ends only if it was made to give way, and the cluster may have been full.
pub async fn check_holds(run: &Run) -> Result<(), Broken> {
    let holds = run.query(0, Service::holds).await?.map_err(crate::stuck)?;
    let ended = Vec::from_iter(run.model.borrow_mut().backups.extract_if(.., |backup| holds.iter().all(|hold| hold.id != backup.hold)));
    match ended.iter().find(|backup| !backup.gives_way || !may_be_full(run, 0)) {
        Some(backup) => Err(("Harmless", format!("the hold {} has ended", backup.hold))),
        None => Ok(()),
    }
}

/// No copy unshares data. Joining frees nothing, so beside a hold it doubles at most 1/64 of the space, and the stripe that was under way.
pub async fn check_copies(run: &Run) -> Result<(), Broken> {
    let site = run.site(0);
    let has_holds = !run.query(0, Service::holds).await?.map_err(crate::stuck)?.is_empty();
    let space = site.setup.capacity_bytes * site.disks().len() as u64;
    // A change of code must copy what a hold keeps.
    let most = if has_holds && site.codes.borrow().len() == 1 { space / 64 + site.setup.segment_bytes } else { u64::MAX };
    let begun = Instant::now();
    let check = async || {
        scan_now_and_then(site, begun);
        let stored = facts::stored(site).await;
        let copies = run.copies.lock();
        let doubled = copies.doubled_bytes(&stored);
        if doubled > most {
            return Some(format!("a hold keeps {doubled} bytes beside their copies in packs, and {most} are allowed"));
        }
        copies.unshared(&stored)
    };
    eventually(OVERLAP, check).await.map_err(|why| ("Harmless", why))
}

/// Copies replace their sources, so the first site never stores more than its clients have written.
///
/// Compaction may copy a fragmented file once for each snapshot. Under a hold, copies may add the dead bytes once more,
/// 1/64 of the space, and one stripe. A change of code under a hold may double everything.
pub async fn check_growth(run: &Run) -> Result<(), Broken> {
    if run.model.borrow().has_received[0] {
        return Ok(());
    }
    let site = run.site(0);
    let has_holds = !run.query(0, Service::holds).await?.map_err(crate::stuck)?.is_empty();
    let (written, compacted) = run.with(|model, _| (model.written[0], model.fragmented.values().sum::<u64>() * model.freezes));
    let mut most = written + compacted + SLACK_BYTES + 3 * facts::own_bytes(site);
    if has_holds {
        let space = site.setup.capacity_bytes * site.disks().len() as u64;
        most += written.saturating_sub(super::bounded::distinct_bytes(run, 0)) + space / 64 + site.setup.segment_bytes;
        most = most.saturating_mul(site.codes.borrow().len() as u64);
    }
    let check = async || {
        let stored: u64 = facts::stored(site).await.values().sum();
        (stored > most).then(|| format!("the OSDs hold {stored} bytes of data; the clients have written {written}, which allows {most}"))
    };
    eventually(OVERLAP, check).await.map_err(|why| ("Harmless", why))
}
