//! Metadata backups with their holds, and the restore of one.

use crate::history::End;
use crate::multinode::CLUSTER;
use crate::search::feature::Feature;
use crate::search::model::{Backup, Bucket, Doubts, site_of, twin_of};
use crate::search::plan::Values;
use crate::search::properties::{self, live};
use crate::search::run::Run;
use crate::{Broken, stuck};
use holdfast_meta_client::MetaError;
use holdfast_objstore_proto::meta::HoldChange;
use std::collections::BTreeMap;
use std::time::Duration;

const KEEP: Duration = Duration::from_secs(7 * 86_400);
const BACKUPS_MAX: usize = 3;

pub async fn back_up(run: &Run, step: &Values) -> Result<(), Broken> {
    let (_operator, gives_way) = (run.operator.lock().await, step.is("gives_way"));
    if run.model.borrow().backups.len() == BACKUPS_MAX {
        return Ok(());
    }

    // A backup recalls nothing, so it has only what was durable when it began.
    let (since, before) = run.with(|model, _| (model.tick(), model.buckets.clone()));
    run.model.borrow_mut().freezes += 1;

    let made = run.command(0, async |leader| {
        let failed = |error: &dyn std::fmt::Display| MetaError::Failed(error.to_string());
        let (mut export, hold) = leader.service.back_up(CLUSTER.to_be_bytes(), KEEP, gives_way).await.map_err(|e| failed(&e))?;
        let (mut file, id) = (export.start(), hold.ok_or(MetaError::NotFound)?.id);
        while let Some(block) = export.next_block().map_err(|e| failed(&e))? {
            file.extend(block);
        }
        leader.service.change_hold(HoldChange::NameFile { id, file: "backup".into() }).await?;
        leader.service.change_hold(HoldChange::Complete { id }).await.map(|()| (file, id))
    });
    let Ok((file, hold)) = made.await? else { return Ok(()) };

    run.with(|model, doubts| {
        let doubts = Doubts { lost: (0..model.sessions.len()).collect(), ..*doubts };
        let at_first_site = model.buckets.iter().filter(|(place, _)| site_of(**place) == 0);
        let freeze = |(place, bucket): (&usize, &Bucket)| {
            let tree = bucket.tree.with_covers_of(&before[place].tree).frozen(since, &doubts);
            (*place, Bucket { tree: crate::search::model::Tree { expiry_ns: bucket.tree.expiry_ns, ..tree }, ..bucket.clone() })
        };
        let buckets: BTreeMap<_, _> = at_first_site.map(freeze).collect();
        model.backups.push(Backup { file, hold, gives_way, buckets });
    });

    run.effect_at(0, Feature::Backups);
    Ok(())
}

pub async fn release(run: &Run, _: &Values) -> Result<(), Broken> {
    let _operator = run.operator.lock().await;
    let Some(id) = run.with(|model, _| (!model.backups.is_empty()).then(|| model.backups.remove(0).hold)) else { return Ok(()) };
    run.command(0, async |leader| leader.service.change_hold(HoldChange::Release { id }).await).await.map(drop)
}

/// Stops a networked cluster and restores its oldest backup on one host. With `lose`, as many disks as the codes allow are lost too.
pub async fn restore(run: &Run, step: &Values) -> Result<(), Broken> {
    let site = run.site(0);
    let Some(world) = site.world().filter(|_| !run.model.borrow().backups.is_empty()) else { return Ok(()) };
    properties::settle(run, step.is("lose")).await?;
    let Some(backup) = run.with(|model, _| model.backups.drain(..).next()) else { return Ok(()) };

    run.excuse_site(site, "the metadata is restored");
    run.model.borrow_mut().has_cut_off_writer = true;
    run.clients.all().iter().filter(|mount| site_of(mount.place) == 0).for_each(|mount| mount.access.power.cut());

    let (disks, mut rng) = (site.disks(), step.rng());
    for disk in (0..site.parity()).filter(|_| step.is("lose")).map(|_| &disks[rng.below(disks.len() as u64) as usize]) {
        site.hurt.borrow_mut().insert((disk.host, disk.device));
        site.devices(disk.host).lose(disk.device);
    }
    site.is_whole.set(false);
    run.placements.clear();
    for host in 0..site.hosts() {
        site.stop(host, End::PowerCut).await?;
    }

    run.with(|model, _| {
        // A replica may have received a lifecycle rule that the backup lacks.
        for place in Vec::from_iter(model.buckets.keys().copied().filter(|place| site_of(*place) == 0)) {
            let expiry_ns = model.tree(place).expiry_ns;
            if let Some(twin) = model.buckets.get_mut(&twin_of(place)) {
                twin.tree.expiry_ns = [twin.tree.expiry_ns, expiry_ns].into_iter().flatten().min();
            }
        }
        model.buckets.retain(|place, _| site_of(*place) != 0);
        model.buckets.extend(backup.buckets);
        // The sites no longer agree on which was the primary last.
        let twins = Vec::from_iter(model.buckets.keys().map(|place| twin_of(*place)));
        model.buckets.iter_mut().filter(|(place, _)| twins.contains(place)).for_each(|(_, bucket)| bucket.has_authority = false);
    });

    run.races.is_replaced.set(true);
    world.restore(step.index("host") % site.hosts(), &backup.file).await.map_err(|(_, why)| stuck(format!("the restore fails: {why}")))?;
    site.leader().await?;
    live::start_hosts(site).await?;

    run.count("backups restored");
    if step.is("confirm") { live::confirm(run, site).await } else { Ok(()) }
}
