//! Damage beyond the code: one block rots, and then M other disks of its stripe are replaced.
//!
//! Only the files at that offset of one stripe may be lost. `admin unreadable` must list exactly those, and once they are deleted
//! everything else must regain its redundancy.

use super::truthful::eventually;
use super::{kept, live};
use crate::cluster::name;
use crate::content::{self, CELL};
use crate::multinode::CLUSTER;
use crate::search::OWN_DIRECTORIES;
use crate::search::actions::{buckets, disks::admit};
use crate::search::files::find;
use crate::search::model::{FIRST_CLONE, Place, site_of};
use crate::search::run::Run;
use crate::search::site::{Disk, Site};
use crate::{Broken, stuck};
use bytes::Bytes;
use holdfast_fs_vfs::{Error, ROOT};
use holdfast_meta_core::read;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_client::Objects;
use holdfast_objstore_repair::Depth;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::sleep;

/// The files that can have bytes in one block of each lost shard.
const FILES_PER_BLOCK: usize = 5;

/// Changes one byte of each copy of `cell` that the disk has. Returns whether it has one.
fn rot(site: &Site, disk: &Disk, cell: &[u8]) -> bool {
    let device = site.devices(disk.host).disk(disk.device);
    let mut places = Vec::new();
    device.visit(&mut |path, number, block| {
        let found = block.chunks(CELL).position(|other| other == cell).filter(|_| path.iter().any(|part| part == "osd"));
        places.extend(found.map(|index| (path.to_path_buf(), number * BLOCK as u64 + (index * CELL) as u64)));
    });
    places.iter().filter(|(path, at)| device.corrupt(path, at + 100..at + 101, 1)).count() > 0
}

/// A written cell of a random file, and the disks of its stripe. The first of them has the cell.
fn choose_cell(run: &Run, trees: &[Place], rng: &mut Rng) -> Option<(Bytes, Vec<Disk>)> {
    let mut files = Vec::new();
    run.with(|model, doubts| {
        for (place, tree) in trees.iter().map(|place| (*place, &model.buckets[place].tree)) {
            let with_cells = |path: &String| Some((place, path.clone(), tree.files[&tree.target(path, doubts)??].newest()));
            files.extend(tree.names.keys().filter_map(with_cells).filter(|(_, _, cells)| !cells.is_empty()));
        }
    });

    let (place, path, cells) = files.get(rng.below(files.len().max(1) as u64) as usize)?;
    let at = rng.below(cells.len() as u64);
    let offset = at * CELL as u64;

    let service = run.site(0).background()?.service.clone();
    let bucket = service.bucket(&run.bucket_name(*place)?).ok()?.id;
    let (attr, _) = service.read(|kv| read::resolve(kv, bucket, &name(path))).ok()?.ok()?;
    let extents = service.committed_extents(attr.ino, 0..u32::MAX).ok()?;
    let extent = extents.iter().find(|extent| (extent.offset..extent.offset + u64::from(extent.len)).contains(&offset))?;
    let shard = (u64::from(extent.stripe_offset) + offset - extent.offset) / u64::from(extent.stripe.shard_bytes());

    let mut osds = extent.stripe.osds.to_vec();
    if !osds.is_empty() {
        osds.rotate_left(shard as usize);
    }
    let all = run.site(0).disks();
    let disks = osds.iter().filter_map(|osd| all.iter().find(|disk| disk.osd == *osd).cloned()).collect();
    Some((content::make(cells[at as usize], at as u32, 1), disks))
}

pub async fn exceed_the_code(run: &Run) -> Result<(), Broken> {
    let (site, mut rng) = (run.site(0), Rng::new(run.settings.get("seed")));
    // Flat buckets, replicas and clones would each need their own remedy.
    run.stop_gateway(0).await;
    for place in run.places().into_iter().filter(|place| site_of(*place) == 0) {
        let is_plain = place < FIRST_CLONE && run.model.borrow().buckets.get(&place).is_some_and(|b| !b.is_replica && !b.is_flat);
        if !is_plain && !buckets::delete_bucket(run, place).await? {
            return Ok(());
        }
    }
    let trees = Vec::from_iter(run.places().into_iter().filter(|place| site_of(*place) == 0));
    // The reference state does not know the racers' files.
    if run.races.bytes() > 0 || site.parity() == 0 {
        return Ok(());
    }
    // No remedy removes a locked version.
    if trees.iter().any(|place| !run.model.borrow().buckets[place].tree.versions.is_empty()) {
        return Ok(());
    }
    let Some((cell, mut others)) = choose_cell(run, &trees, &mut rng) else { return Ok(()) };
    if others.is_empty() || !rot(site, &others.remove(0), &cell) {
        return Ok(());
    }
    others.retain(|disk| site.process().is_none_or(|process| process.home.get() != disk.device));
    for _ in 0..site.parity().min(others.len()) {
        let disk = others.swap_remove(rng.below(others.len() as u64) as usize);
        if site.world().is_some() || admit(site, 0, disk.device) {
            site.hurt.borrow_mut().insert((disk.host, disk.device));
            site.devices(disk.host).lose(disk.device);
        }
    }
    run.excuse_site(site, "the damage exceeds the code");
    site.leader().await?.packs.objects.drop_caches();
    live::restore_service(run, site).await?;
    site.leader().await?.repair.scrub(Depth::Deep);
    sleep(Duration::from_secs(20)).await;

    let (access, mut damaged, mut mounts) = (run.connect_surely(0).await?, BTreeMap::new(), BTreeMap::new());
    for place in trees {
        let bucket = run.bucket_name(place).expect("it is listed");
        let vfs = kept::mount(run, &access, bucket.clone(), None).await?;
        let mut files = Vec::new();
        for top in OWN_DIRECTORIES {
            files.extend(kept::list_below(&vfs, top).await.map_err(stuck)?);
        }
        for (path, node) in files {
            match kept::read(&vfs, node).await {
                Err(Error::Io) => drop(damaged.insert((bucket.clone(), path), (place, node))),
                Err(_) => {}
                // The reference state has only the files below `m`.
                Ok(_) if !path.starts_with("m/") => {}
                Ok(seen) => drop(run.with(|model, doubts| model.tree(place).check(&path, Some(&seen?), doubts))?),
            }
        }
        mounts.insert(place, vfs);
    }
    let lost = BTreeSet::from_iter(damaged.values());
    run.note(format_args!("these files are damaged: {:?}", damaged.keys()));
    // A copy of a file shares its blocks.
    let distinct = run.with(|model, doubts| {
        let of = |((_, path), (place, _)): (&(_, String), &(Place, _))| {
            let tree = &model.buckets[place].tree;
            Some(*tree.files[&tree.target(path, doubts)??].newest().last()?)
        };
        BTreeSet::from_iter(damaged.iter().filter_map(of)).len()
    });
    if distinct > FILES_PER_BLOCK * (site.parity() + 1) {
        return Err(("Kept", format!("one rotten block has cost {} files", lost.len())));
    }
    let check = async || {
        let listed = unreadable(site).await?;
        let nodes = listed.iter().map(|key| damaged.get(key).ok_or(key)).collect::<Result<BTreeSet<_>, _>>();
        (nodes != Ok(lost.clone())).then(|| format!("it lists {listed:?}, but {:?} cannot be read", damaged.keys()))
    };
    eventually(Duration::from_secs(60), check).await.map_err(|why| ("Truthful", format!("admin unreadable: {why}")))?;
    for ((_, path), (place, _)) in &damaged {
        let (vfs, (directories, last), mut parent) = (&mounts[place], path.rsplit_once('/').expect("it is in a directory"), ROOT);
        for entry in directories.split('/') {
            parent = find(vfs, parent, entry).await.map_err(stuck)?.unwrap_or(parent);
        }
        run.model.borrow_mut().tree(*place).is_unknown = true;
        let _ = vfs.unlink(parent, name(last)).await;
        run.count("files lost beyond the code");
    }
    for vfs in mounts.values() {
        vfs.shutdown().await.map_err(stuck)?;
    }
    access.end();
    for place in mounts.into_keys() {
        crate::search::actions::versions::purge_below(run, place, "").await?;
    }
    live::heal(run, site, false).await
}

/// The bucket and the path of each file that `holdfast admin unreadable` lists.
async fn unreadable(site: &Site) -> Option<BTreeSet<(Bytes, String)>> {
    let leader = site.background()?;
    let (export, mut ranges) = (leader.service.export(CLUSTER.to_be_bytes()).await.ok()?, BTreeMap::new());
    let suspects = RefCell::new(Vec::new());
    let collect = |stripe: &std::sync::Arc<_>| {
        suspects.borrow_mut().extend((!leader.repair.is_readable(stripe)).then(|| stripe.clone()));
        Vec::new()
    };
    export.unreadable(&collect, usize::MAX).ok()?;
    for stripe in suspects.take() {
        ranges.insert(stripe.id, leader.repair.lost_ranges(&stripe).await);
    }
    let (files, _) = export.unreadable(&|stripe| ranges.get(&stripe.id).cloned().unwrap_or_default(), usize::MAX).ok()?;
    let files = files.into_iter().filter(|file| !file.bucket.starts_with(b"."));
    Some(files.map(|file| (file.bucket, String::from_utf8_lossy(&file.path).trim_start_matches('/').into())).collect())
}
