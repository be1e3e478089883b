//! Space comes back: when nothing refers to anything any more, the OSDs hold nothing but the metadata's snapshot, and no queue waits.

use crate::cluster::Running;
use holdfast_meta_client::Meta;
use holdfast_meta_server::image::{Piece, Root};
use holdfast_objstore_client::Upkeep;
use holdfast_objstore_proto::meta::Command;
use holdfast_objstore_proto::shard::ShardService;
use holdfast_objstore_proto::{OsdId, StripeId};
use std::collections::BTreeMap;

fn newest_root(running: &Running) -> Option<Root> {
    Root::decode(&running.roots.newest()?).ok()
}

/// The images of the newest root. Fewer than two `open` OSDs can take no snapshot, so those that the boot found stay.
fn images(running: &Running, open: usize) -> Vec<Piece> {
    let found = running.found.iter().filter(|_| open < 2).flat_map(|root| root.pieces.clone());
    let found: BTreeMap<_, _> = found.rev().map(|piece| (piece.applied, piece)).collect();
    newest_root(running).map_or_else(|| found.into_values().collect(), |root| root.pieces)
}

/// What still holds something though every file is gone; `None`: nothing does.
pub fn held(running: &Running) -> Option<String> {
    let status = running.service.status();
    let (Ok(buckets), Ok(stripes)) = (running.service.all_buckets(), running.service.stripes(None, usize::MAX)) else {
        return Some("the metadata cannot be read".into());
    };
    let standing = running.cluster.standing();
    let snapshot = images(running, standing.iter().filter(|s| s.up && !s.leaving).count());
    let named: usize = snapshot.iter().map(|p| p.stripes.len()).sum();
    // The buckets' roots, the clients' folder and the snapshot's images.
    let inodes = buckets.len() + 1 + snapshot.len();
    if status.stats.inodes > inodes as u64 || status.stats.stripes > named as u64 || status.orphans_queued > 0 {
        let images = format!("{} images of {named} stripes are named, {:?}", snapshot.len(), status.snapshot);
        return Some(format!("metadata holds {:?}, {} orphans queued; {images}", status.stats, status.orphans_queued));
    }
    let queues = running.single.background.repair.progress();
    // A shard of the snapshot on an OSD that is away comes back with it.
    let up = |osd: &OsdId| standing.iter().any(|s| s.osd == *osd && s.up);
    let away = stripes.iter().filter(|s| !s.osds.iter().all(up)).count();
    if !queues.settled() && (queues.state != "waiting" || queues.lost > 0 || queues.waiting > away) {
        return Some(format!(
            "repair is {}: {} stripes queued, {} wait, {} lost",
            queues.state, queues.queued, queues.waiting, queues.lost
        ));
    }
    let osds = running.osds();
    let known = |osd: OsdId| stripes.iter().filter(|s| s.osds.contains(&osd)).count();
    let holding = osds.iter().filter(|o| o.failure().is_none() && o.shards() > known(o.osd()));
    let held: Vec<String> = holding.map(|o| format!("{} holds {} shards", o.osd(), o.shards())).collect();
    (!held.is_empty()).then(|| held.join(", "))
}

/// A shard that an OSD holds though no record names it there and nobody may publish it any more; or deleting that is not done.
/// For a moment when no client has anything under way. `closed`: looks only at ids that no session may publish any more, which
/// reconciling looks after; others, as of a pack that was deleted before its last shard came, the next walk finds, and what is not where
/// its record looks for it.
pub async fn orphan(running: &Running, closed: bool) -> Option<String> {
    if running.service.status().failed.is_some() {
        return None;
    }
    if running.service.returning() > 0 {
        return Some(format!("{} stripes and inodes wait to be deleted", running.service.returning()));
    }
    let service = &running.service;
    let Ok((_, ranges)) = service.closed_ranges() else { return None };
    // One that was given up is looked at again when it is back.
    let serving = running.single.osds.services();
    for osd in serving.iter().filter(|o| o.failure().is_none()) {
        let Ok(held) = osd.list(None, usize::MAX).await else { continue };
        let ids: Vec<StripeId> = held.iter().map(|k| k.stripe).collect();
        let Ok(live) = service.stripes_live(&ids) else { return None };
        for (key, live) in held.iter().zip(live) {
            if closed && !ranges.iter().any(|r| r.contains(key.stripe)) {
                continue;
            }
            if !live {
                return Some(format!("{} holds shard {key}, which nothing refers to", osd.osd()));
            }
            // Reconciling knows stripes, and walks know where their shards are.
            if !closed
                && let Ok(Some(record)) = service.stripe(key.stripe)
                && record.osds.get(key.shard as usize) != Some(&osd.osd())
            {
                return Some(format!("{} holds shard {key}, which its record looks for elsewhere: {record:?}", osd.osd()));
            }
        }
    }
    None
}

/// An OSD, of those that were never hurt, that has much less free than it had when it was new, beside what the metadata's snapshot takes.
pub fn not_returned(running: &Running, fresh: &BTreeMap<OsdId, u64>, slack: u64) -> Option<String> {
    let snapshot = newest_root(running).map_or(0, |r| r.bytes().0 + r.bytes().1);
    let slack = slack + 2 * snapshot;
    running.osds().iter().find_map(|o| {
        let (free, had) = (o.space().free, *fresh.get(&o.osd())?);
        (free + slack < had).then(|| format!("{} has {free} bytes free and nothing in it, and had {had} when it was new", o.osd()))
    })
}

/// Gives up the uploads that nobody will complete any more.
pub async fn give_up_uploads(meta: &dyn Meta) -> Result<(), String> {
    for bucket in meta.buckets().await.map_err(|e| e.to_string())? {
        for u in meta.uploads(bucket.id, Default::default(), None, 1000).await.map_err(|e| e.to_string())? {
            let command = Command::AbortUpload { bucket: bucket.id, upload: u.id };
            meta.submit(command).await.map_err(|e| e.to_string())?;
        }
    }
    Ok(())
}
