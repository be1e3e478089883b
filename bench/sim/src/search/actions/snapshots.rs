//! Snapshots, their schedules and restores.

use crate::Broken;
use crate::cluster::name;
use crate::search::feature::Feature;
use crate::search::model::{HOME, site_of};
use crate::search::plan::Values;
use crate::search::run::Run;
use std::time::Duration;

pub fn snapshot_name(number: u64) -> String {
    format!("s{number}")
}

pub async fn create(run: &Run, step: &Values) -> Result<(), Broken> {
    let (_operator, place, snapshot) = (run.operator.lock().await, step.index("place"), snapshot_name(step.get("name")));
    let is_new = |_: &_| !run.model.borrow().buckets[&place].snapshots.contains_key(&snapshot);
    let (Some(bucket), since) = (run.primary_name(place).filter(is_new), run.model.borrow_mut().tick()) else { return Ok(()) };
    let created = run.command(site_of(place), async |leader| leader.service.create_snapshot(&bucket, name(&snapshot)).await).await?.is_ok();
    if created
        || run.query(site_of(place), |service| service.snapshots(&bucket)).await?.is_ok_and(|all| all.iter().any(|s| s.name == snapshot))
    {
        run.with(|model, doubts| {
            let tree = model.tree(place).frozen(since, doubts);
            model.bucket(place).snapshots.insert(snapshot, tree);
            model.freezes += 1;
        });
        run.effect(place, Feature::Snapshots);
    }
    Ok(())
}

pub async fn delete(run: &Run, step: &Values) -> Result<(), Broken> {
    let (_operator, place, snapshot) = (run.operator.lock().await, step.index("place"), snapshot_name(step.get("name")));
    let Some(bucket) = run.bucket_name(place) else { return Ok(()) };
    let _ = run.command(site_of(place), async |leader| leader.service.delete_snapshot(&bucket, snapshot.as_bytes()).await).await?;
    if run.query(site_of(place), |service| service.snapshots(&bucket)).await?.is_ok_and(|all| all.iter().all(|s| s.name != snapshot)) {
        run.model.borrow_mut().bucket(place).snapshots.remove(&snapshot);
    }
    Ok(())
}

/// A restore that fails may have changed any of the names.
pub async fn restore(run: &Run, step: &Values) -> Result<(), Broken> {
    let (_operator, place, snapshot) = (run.operator.lock().await, step.index("place"), snapshot_name(step.get("name")));
    let Some(bucket) = run.primary_name(place) else { return Ok(()) };
    let Some(from) = run.model.borrow_mut().bucket(place).snapshots.get(&snapshot).cloned() else { return Ok(()) };

    let is_flat = run.model.borrow_mut().bucket(place).is_flat;
    let (path, prefix) = match (step.is("part") && !is_flat, place == HOME) {
        (true, _) => ("m/a", "m/a/"),
        (_, true) => ("m", "m/"),
        _ => ("", "m/"),
    };

    let (_gate, now_ns) = (run.exclusive(place, false).await?, run.clock.now_ns());
    let restored = run
        .command(site_of(place), async |leader| leader.service.restore_snapshot(&bucket, snapshot.as_bytes(), &name(path)).await?.outcome)
        .await?;
    let is_sure = restored.is_ok_and(|counts| counts.skipped == 0);

    run.with(|model, doubts| {
        let (now, mut ids) = (model.tick(), model.last_file);
        let bucket = model.bucket(place);
        // A file can return to a directory in which the restore has found nothing to change.
        let is_final = is_sure && !(run.settings.is("archives") && bucket.tree.has_lost_changes(&doubts.lost));
        bucket.tree.restore(&from, prefix, is_final, now, doubts, &mut ids);
        bucket.tree.versions.values_mut().for_each(|version| _ = version.superseded_ns.get_or_insert(now_ns));
        (model.last_file, model.freezes) = (ids, model.freezes + 1);
    });

    if is_sure {
        run.count("snapshots restored");
        super::owner_quotas::witness(run, place, "restores");
    }
    Ok(())
}

/// Takes a snapshot every ten seconds and keeps it for `seconds`, or with 0 stops that.
pub async fn schedule(run: &Run, step: &Values) -> Result<(), Broken> {
    let (place, keep) = (step.index("place"), Some(Duration::from_secs(step.get("seconds"))).filter(|keep| !keep.is_zero()));
    let Some(bucket) = run.bucket_name(place) else { return Ok(()) };
    run.model.borrow_mut().freezes += 2;
    run.command(site_of(place), async |leader| leader.service.schedule_snapshots(&bucket, SCHEDULE, keep).await).await.map(drop)
}

pub const SCHEDULE: Duration = Duration::from_secs(10);
