//! Clones, renames and deletions of whole buckets.

use super::snapshots::snapshot_name;
use crate::cluster::name;
use crate::search::feature::Feature;
use crate::search::model::{BUCKETS, Bucket, FIRST_CLONE, HOME, Place, site_of, twin_of};
use crate::search::plan::Values;
use crate::search::run::Run;
use crate::search::site::{PATIENCE, poll};
use crate::{Broken, stuck};
use holdfast_meta_server::ListedKeys;
use holdfast_objstore_proto::meta::Shape;

/// Waits until no clone or deletion is under way.
async fn await_jobs(run: &Run, site: usize) -> Result<(), Broken> {
    let jobs = || run.site(site).background()?.service.bucket_jobs().ok();
    run.query(site, |_| Ok(())).await?.map_err(stuck)?;
    poll(PATIENCE, || jobs().filter(Vec::is_empty)).await.map(drop).ok_or_else(|| stuck(format!("a bucket job does not end: {:?}", jobs())))
}

async fn exists(run: &Run, site: usize, bucket: &str) -> Result<bool, Broken> {
    Ok(run.query(site, |service| service.bucket(&name(bucket))).await?.is_ok())
}

/// Clones a snapshot, or the present state if there is none of that name.
pub async fn clone(run: &Run, step: &Values) -> Result<(), Broken> {
    let (_operator, place) = (run.operator.lock().await, step.index("place"));
    let Some(source) = run.primary_name(place).filter(|_| site_of(place) == 0) else { return Ok(()) };
    let snapshot =
        Some(snapshot_name(step.get("snapshot"))).filter(|snapshot| run.model.borrow().buckets[&place].snapshots.contains_key(snapshot));
    let is_flat = run.model.borrow_mut().bucket(place).is_flat && !step.is("tree");

    for clone in
        (FIRST_CLONE + step.index("first")..BUCKETS.len()).take(step.index("count")).filter(|clone| run.bucket_name(*clone).is_none())
    {
        let (since, shape) = (run.model.borrow_mut().tick(), if is_flat { Shape::Flat } else { Shape::Tree });
        let start = async |leader: &holdfast_fs_node::Background| {
            leader.service.clone_bucket_as(shape, &source, snapshot.as_deref().map(name), name(BUCKETS[clone]), ListedKeys::Guard).await
        };
        let _ = run.command(0, start).await?;

        let mut tree = run.with(|model, doubts| {
            model.freezes += 1;
            let bucket = model.bucket(place);
            snapshot.as_ref().map_or_else(|| bucket.tree.frozen(since, doubts), |snapshot| bucket.snapshots[snapshot].clone())
        });
        await_jobs(run, 0).await?;

        if exists(run, 0, BUCKETS[clone]).await? {
            tree.versions.clear();
            (tree.keeps_versions, tree.is_versioned) = (false, false);
            run.model.borrow_mut().buckets.insert(clone, Bucket { name: BUCKETS[clone].into(), is_flat, tree, ..Bucket::default() });
            [place, clone].into_iter().for_each(|place| run.effect(place, Feature::Clones));
            super::owner_quotas::witness(run, place, "clones");
        }
    }
    Ok(())
}

/// Returns whether the bucket is gone. A bucket with a locked version stays.
pub async fn delete_bucket(run: &Run, place: Place) -> Result<bool, Broken> {
    let (site, Some(bucket)) = (site_of(place), run.bucket_name(place)) else { return Ok(true) };
    let _gate = run.exclusive(place, true).await?;
    let _ = run.command(site, async |leader| leader.service.delete_bucket(&bucket, ListedKeys::Guard).await).await?;
    await_jobs(run, site).await?;
    if exists(run, site, &String::from_utf8_lossy(&bucket)).await? {
        return Ok(false);
    }
    let gone = run.model.borrow_mut().buckets.remove(&place).expect("it had a name");
    let is_locked = |version: &&crate::search::model::Version| !version.may_be_deleted && version.retained_ns > run.doubts().now_ns;
    match gone.tree.versions.values().find(is_locked).filter(|_| !gone.is_replica) {
        Some(_) => Err(("Kept", format!("the bucket {} was deleted with a version under retention", gone.name))),
        None => Ok(true),
    }
}

pub async fn delete(run: &Run, step: &Values) -> Result<(), Broken> {
    let (_operator, place) = (run.operator.lock().await, step.index("place"));
    if place != HOME && run.bucket_name(twin_of(place)).is_none() { delete_bucket(run, place).await.map(drop) } else { Ok(()) }
}

pub async fn rename(run: &Run, step: &Values) -> Result<(), Broken> {
    let (_operator, place) = (run.operator.lock().await, step.index("place"));
    let Some(old) = run.bucket_name(place).filter(|_| place != HOME) else { return Ok(()) };
    let (_gate, new) = (run.gates[place].write().await, format!("{}-{}", BUCKETS[place % 10], step.get("seed")));
    let rename = async |leader: &holdfast_fs_node::Background| {
        leader.service.rename_bucket(&old, name(&new), ListedKeys::Guard, |_| Err("no policy".into())).await
    };
    let _ = run.command(site_of(place), rename).await?;
    if exists(run, site_of(place), &new).await? {
        run.model.borrow_mut().bucket(place).name = new;
        unmount_stranded(run, place).await?;
    }
    Ok(())
}

/// Only a mount that has lost its session lets a rename pass. It cannot reconnect under the old name, so the operator unmounts it.
async fn unmount_stranded(run: &Run, place: Place) -> Result<(), Broken> {
    for mount in run.clients.all().into_iter().filter(|mount| mount.place == place) {
        let has_no_session = || {
            let sessions = run.site(site_of(place)).background()?.service.status().sessions;
            sessions.iter().all(|session| session.id != mount.vfs.session_id()).then_some(())
        };
        poll(PATIENCE, has_no_session)
            .await
            .ok_or_else(|| stuck(format!("a bucket was renamed while {} had it mounted", mount.address)))?;

        run.unmount(mount).await?;
    }
    Ok(())
}
