//! Bounded: at rest, copying stops, and usage is within a stated factor of the distinct live bytes. Deleting everything frees everything.

use super::facts;
use super::truthful::eventually;
use crate::content::CELL;
use crate::multinode::World;
use crate::search::actions::{buckets, bulk, snapshots::SCHEDULE, versions};
use crate::search::model::site_of;
use crate::search::operator::propose;
use crate::search::run::Run;
use crate::search::site::{PATIENCE, Site};
use crate::{Broken, stuck};
use holdfast_meta_server::Service;
use holdfast_objstore_proto::meta::{Command, HoldChange};
use holdfast_objstore_proto::replication::ReplicationChange;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A stripe or a pack stays until half of it is dead, and a pack's members may be half dead too.
pub const FACTOR: u64 = 3;
/// Less dead data than a few stripes is not worth a pass.
pub const SLACK_BYTES: u64 = 9 << 20;
const QUIET: Duration = Duration::from_secs(6);
const SETTLE_TIME_MAX: Duration = Duration::from_secs(240);

/// The bytes of the files and versions of a site's buckets. Copies and clones count once, unless a replica has received them.
pub fn distinct_bytes(run: &Run, site: usize) -> u64 {
    let contents = run.with(|model, doubts| {
        let buckets = model.buckets.iter().filter(|(place, _)| site_of(**place) == site);
        Vec::from_iter(buckets.flat_map(|(_, bucket)| bucket.tree.contents(doubts)))
    });
    let mut runs: BTreeMap<u32, Vec<(usize, usize)>> = BTreeMap::new();
    for cells in contents {
        let mut at = 0;
        for run in cells.chunk_by(|a, b| a == b) {
            runs.entry(run[0]).or_default().push((at, at + run.len()));
            at += run.len();
        }
    }
    runs.remove(&0);
    let covered = |mut runs: Vec<(usize, usize)>| {
        runs.sort_unstable();
        runs.into_iter().fold((0, 0), |(sum, reach), (start, end)| (sum + end.saturating_sub(start.max(reach)), end.max(reach))).0
    };
    let model = run.model.borrow();
    let stored = |(write, runs): (u32, Vec<(usize, usize)>)| {
        let referenced: usize = runs.iter().map(|(start, end)| end - start).sum();
        let received = model.promoted_cells[site].get(&write).copied().unwrap_or(0);
        referenced.min(received.saturating_add(covered(runs)))
    };
    (runs.into_iter().map(stored).sum::<usize>() * CELL) as u64 + if site == 0 { run.races.bytes() } else { 0 }
}

/// Ends every hold, schedule and pin, purges the trees' versions, and deletes the snapshots that may be deleted.
/// Returns whether a snapshot is left.
pub async fn drop_history(run: &Run) -> Result<bool, Broken> {
    run.with(|model, _| {
        model.backups.clear();
        model.buckets.values_mut().for_each(|bucket| (bucket.snapshots, bucket.good_points) = Default::default());
    });

    versions::await_finished(run, 0).await?;
    for place in run.places().into_iter().filter(|place| site_of(*place) == 0 && !run.model.borrow().buckets[place].is_flat) {
        versions::purge_below(run, place, "").await?;
        run.model.borrow_mut().tree(place).versions.retain(|_, version| version.is_held != Some(false) || version.retained_ns > 0);
    }

    let drop = async |leader: &holdfast_fs_node::Background| {
        let (service, mut is_left) = (&leader.service, false);
        for hold in service.holds()? {
            service.change_hold(HoldChange::Release { id: hold.id }).await?;
        }
        for bucket in service.all_buckets()?.into_iter().filter(|bucket| !bucket.name.starts_with(b".")) {
            let _ = service.schedule_snapshots(&bucket.name, SCHEDULE, None).await;
            let unpin = ReplicationChange::Unpin { token: World::CLIENT_TOKEN.0, keep: None };
            let _ = propose(service, Command::Replication(bucket.id, Box::new(unpin))).await;
            if run.sites().count() > 1 {
                // Revoking the token would cut off the mounts. A deleted snapshot wakes the same worker.
                let _ = service.create_snapshot(&bucket.name, crate::cluster::name("last")).await;
            }
            for snapshot in service.snapshots(&bucket.name)? {
                is_left |= service.delete_snapshot(&bucket.name, &snapshot.name).await.is_err();
            }
        }
        service.set_repacking_paused(false).await.map(|()| is_left)
    };

    run.command(0, drop).await?.map_err(stuck)
}

fn copied_bytes(service: &Service) -> u64 {
    service.rewritten_bytes() + service.metrics().compacted_chunks.get() + service.metrics().packs_written.get()
}

/// Stands in for the hourly scan, which finds the shards that a deletion has missed. Call it every two seconds.
pub fn scan_now_and_then(site: &Site, begun: Instant) {
    if let Some(leader) = site.background().filter(|_| (10..12).contains(&(begun.elapsed().as_secs() % 30))) {
        leader.repair.scan_soon();
        leader.repair.look_at_all();
    }
}

pub async fn check_at_rest(run: &Run, has_history: bool) -> Result<(), Broken> {
    let (site, deadline) = (run.site(0), Instant::now() + SETTLE_TIME_MAX);
    bulk::remove_all_ballast(run).await?;

    let is_known = !has_history && run.model.borrow().buckets.iter().all(|(place, bucket)| site_of(*place) != 0 || !bucket.is_replica);
    let live = distinct_bytes(run, 0);
    // The reference state knows neither unfinished uploads nor the versions of failed requests.
    let most = FACTOR * live + run.model.borrow().unreferenced + SLACK_BYTES + 3 * facts::own_bytes(site);

    let begun = Instant::now();
    let check = async || {
        scan_now_and_then(site, begun);
        let (stripes, service) = (facts::stored(site).await, site.background()?.service.clone());
        let stored: u64 = stripes.values().sum();
        (is_known && stored > most).then(|| {
            let mut owners = BTreeMap::<_, u64>::new();
            stripes.iter().for_each(|(id, len)| *owners.entry(service.stripe_bucket(*id).ok().flatten()).or_default() += len);
            let buckets = Vec::from_iter(service.all_buckets().into_iter().flatten().map(|bucket| (bucket.id, bucket.name)));
            let stats = service.status().stats;
            format!("at rest, the OSDs hold {stored} bytes for {live} distinct live bytes: {owners:?} of {buckets:?}; {stats:?}")
        })
    };

    eventually(SETTLE_TIME_MAX, check).await.map_err(|why| ("Bounded", why))?;

    loop {
        let service = site.leader().await?.service.clone();
        let before = copied_bytes(&service);
        sleep(QUIET).await;
        if copied_bytes(&service) == before {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(("Bounded", format!("the background copying does not stop: {:?}", service.status().stats)));
        }
    }
}

/// Deletes every bucket of the first site. Only the metadata's own snapshots may remain on its OSDs.
pub async fn check_empty(run: &Run) -> Result<(), Broken> {
    let site = run.site(0);
    for (number, _) in run.sites() {
        run.stop_gateway(number).await;
    }

    for place in run.places().into_iter().filter(|place| site_of(*place) == 0) {
        let deadline = Instant::now() + Duration::from_secs(60);
        // The session of a dead mount, and a retention, end within this time.
        while !buckets::delete_bucket(run, place).await? {
            if run.model.borrow().versioned.contains_key(&place) && Instant::now() > deadline {
                return Ok(());
            } else if Instant::now() > deadline {
                return Err(stuck(format!("the bucket at place {place} cannot be deleted")));
            }
            sleep(Duration::from_secs(10)).await;
        }
    }

    let begun = Instant::now();
    let check = async || {
        let (stored, leader) = (facts::stored(site).await, site.background()?);
        let is_own = |id| {
            leader.service.stripe_bucket(id).is_ok_and(|bucket| bucket.is_some()) && leader.service.stripes_live(&[id]) == Ok(vec![true])
        };
        let left = Vec::from_iter(stored.iter().filter(|(id, _)| site.world().is_some() || !is_own(**id)).take(5));
        let is_excess = stored.values().sum::<u64>() > 3 * facts::own_bytes(site);
        scan_now_and_then(site, begun);
        (is_excess || !left.is_empty())
            .then(|| format!("every bucket is deleted, and {} stripes remain: {left:?}; {:?}", stored.len(), leader.service.status().stats))
    };

    eventually(PATIENCE / 2, check).await.map_err(|why| ("Bounded", why))
}
