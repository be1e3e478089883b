//! Replicas at the second site, their rounds, and changes of role in any order.

use super::objects::put_at;
use super::path;
use crate::Broken;
use crate::cluster::name;
use crate::search::feature::Feature;
use crate::search::model::{BUCKETS, Bucket, FIRST_CLONE, HOME, Place, Tree, site_of, twin_of};
use crate::search::plan::Values;
use crate::search::run::Run;
use crate::search::site::poll;
use bytes::Bytes;
use holdfast_meta_client::{MetaError, MetaResult};
use holdfast_meta_core::replication::{self, Point, Role};
use holdfast_meta_server::{ReplicaStatus, Service};
use holdfast_objstore_proto::meta::Shape;
use holdfast_objstore_proto::replication::{ReplicaConfig, ReplicationChange};
use std::time::Duration;

const SECOND_NS: i64 = 1_000_000_000;
const ROUND_WAIT: Duration = Duration::from_secs(60);
/// The model counts only its own files, so it leaves a margin above [`PINNED_FILES_MIN`].
const GOOD_POINT_FILES_MIN: usize = 120;
/// The product holds a point once half of at least this many files are gone.
const PINNED_FILES_MIN: u64 = 100;
/// The same for half of at least this much of their sizes.
const GOOD_POINT_BYTES_MIN: u64 = 64 << 20;

/// Rounds run on request, and a point expires soon after the next one. A replica that is `slow` is paused.
fn config(source: Place, is_slow: bool) -> ReplicaConfig {
    let (every_ns, keep_ns, addresses) = (3600 * SECOND_NS, 3600 * SECOND_NS, vec!["twin:7400".into()]);
    ReplicaConfig { addresses, source_bucket: source.to_string(), every_ns, keep_ns, is_paused: is_slow, ..Default::default() }
}

/// The one of a bucket and its twin that is a replica, or with `false` one that is not.
fn with_role(run: &Run, place: Place, is_replica: bool) -> Option<(Place, Bytes)> {
    let model = run.model.borrow();
    let fits = |place: &Place| {
        model.buckets.contains_key(&twin_of(*place)) && model.buckets.get(place).is_some_and(|b| b.is_replica == is_replica)
    };
    [place, twin_of(place)].into_iter().find(fits).map(|place| (place, name(&model.buckets[&place].name)))
}

pub fn shown_point(service: &Service, bucket: &Bytes) -> MetaResult<Option<Point>> {
    let id = service.bucket(bucket)?.id;
    service.read(|kv| replication::shown(kv, id))
}

async fn status(run: &Run, place: Place, bucket: &Bytes) -> Result<Option<ReplicaStatus>, Broken> {
    Ok(run.query(site_of(place), |service| service.replica_status(bucket)).await?.ok())
}

pub async fn replicate(run: &Run, step: &Values) -> Result<(), Broken> {
    let (_operator, source) = (run.operator.lock().await, step.index("place"));
    let place = twin_of(source);
    if source >= FIRST_CLONE || run.primary_name(source).is_none() || run.bucket_name(place).is_some() {
        return Ok(());
    }
    run.build_second_site().await?;
    let (bucket, is_flat) = (name(BUCKETS[source]), run.model.borrow_mut().bucket(source).is_flat);
    run.create_bucket(place, if is_flat { Shape::Flat } else { Shape::Tree }).await?;
    let attach = async |leader: &holdfast_fs_node::Background| {
        leader.service.replicate_from(run.sources.link());
        leader.service.attach_replica(&bucket, config(source, step.is("slow")), holdfast_objstore_s3::private_attributes()).await
    };
    let _ = run.command(1, attach).await?;
    if status(run, place, &bucket).await?.is_some() {
        run.model
            .borrow_mut()
            .buckets
            .insert(place, Bucket { name: BUCKETS[source].into(), is_flat, is_replica: true, ..Bucket::default() });
    }
    Ok(())
}

/// Asks for a round (0), a resync (1) or a verification (2), or releases the held points (3).
pub async fn sync(run: &Run, step: &Values) -> Result<(), Broken> {
    let _operator = run.operator.lock().await;
    let Some((place, bucket)) = with_role(run, step.index("place"), true) else { return Ok(()) };
    let (site, shown) = (site_of(place), async || {
        Ok::<_, Broken>(run.query(site_of(place), |service| shown_point(service, &bucket)).await?.ok().flatten())
    });

    let change = match step.get("how") {
        2 => ReplicationChange::RequestVerification { is_deep: step.get("seed").is_multiple_of(2) },
        3 => {
            run.model.borrow_mut().bucket(place).good_points.clear();
            ReplicationChange::ReleaseHeld
        }
        how => ReplicationChange::RequestRound { is_resync: how == 1 },
    };
    run.model.borrow_mut().bucket(place).has_resynced |= step.get("how") == 1;
    let before = shown().await?;
    let Ok(asked) = run.command(site, async |leader| leader.service.change_replica(&bucket, |_| change.clone()).await).await? else {
        return Ok(());
    };

    let now = || run.site(site).background()?.service.replica_status(&bucket).ok();
    let ended = poll(ROUND_WAIT, || {
        now().filter(|status| status.failure.is_some() || !status.replica.has_request() && status.replica.verifying.is_none())
    })
    .await;
    run.note(format_args!("the replica has {:?}", ended.as_ref().map(|status| (&status.failure, &status.held, status.replica.rounds))));
    let Some(ended) = ended.filter(|status| status.failure.is_none()) else { return Ok(()) };

    if let Some(verified) = ended.replica.verified.filter(|verified| verified.differences > 0) {
        return Err(("Kept", format!("the replica differs from its source: {:?}", verified.examples)));
    }
    [place, twin_of(place)].into_iter().for_each(|place| run.effect(place, Feature::Replicas));

    let (Some(before), Some(after)) = (before, shown().await?) else { return Ok(()) };
    if ended.replica.rounds != asked.replica.rounds + 1 {
        return Ok(());
    }
    let point = &before.snapshot.name;
    if loses_most(run, &before, &after) {
        run.model.borrow_mut().bucket(place).good_points.insert(String::from_utf8_lossy(point).into());
        run.count("destructive rounds");
    } else if !asked.held.contains(point) && !may_pin(run, place, &before, &after) {
        if ended.held.contains(point) {
            return Err(("Bounded", format!("a harmless round has pinned the point {point:?}")));
        }
        run.count("harmless rounds");
    }
    Ok(())
}

/// Whether one of the manual's reasons to pin a point may apply.
fn may_pin(run: &Run, place: Place, before: &Point, after: &Point) -> bool {
    let is_large = before.contents.is_none_or(|old| old.files >= PINNED_FILES_MIN || old.bytes >= GOOD_POINT_BYTES_MIN);
    let is_emptied = after.contents.is_none_or(|new| new.bytes == 0);
    run.with(|model, _| {
        let old = model.point(before.id);
        let new = model.point(after.id);
        let mut locked = old.versions.iter().filter(|(_, version)| version.is_held != Some(false) || version.retained_ns > 0);
        let may_lack_lock = old.is_unknown || locked.any(|(id, _)| new.versions.get(id).is_none_or(|version| version.may_be_deleted));
        is_large || is_emptied || may_lack_lock || model.bucket(place).has_resynced
    })
}

/// The reference state lacks the largest files. Their sizes come from the buckets' usage, which `meta check` verifies.
fn loses_most(run: &Run, before: &Point, after: &Point) -> bool {
    let has_shrunk = before.contents.zip(after.contents).is_some_and(|(old, new)| old.bytes >= GOOD_POINT_BYTES_MIN + 2 * new.bytes);
    let (old, new) = run.with(|model, _| (model.point(before.id), model.point(after.id)));
    // A removed file that stays as a version is not lost.
    has_shrunk || !new.is_versioned && old.loses_most_to(&new, GOOD_POINT_FILES_MIN, &run.doubts())
}

pub async fn promote(run: &Run, step: &Values) -> Result<(), Broken> {
    let _operator = run.operator.lock().await;
    let Some((place, bucket)) = with_role(run, step.index("place"), true) else { return Ok(()) };
    let (site, _gate, failures) = (site_of(place), run.gates[place].write().await, run.sources.failures.get());

    let points =
        run.query(site, |service| service.bucket(&bucket).and_then(|b| service.read(|kv| replication::newest_points(kv, b.id, 2)))).await?;
    let earlier = points.unwrap_or_default().get(1).filter(|_| step.is("earlier")).map(|point| point.snapshot.name.clone());
    let (is_forced, was_calm) = (step.is("force") || earlier.is_some(), run.is_calm());

    let promote = async |leader: &holdfast_fs_node::Background| {
        if !is_forced {
            leader.service.check_promotion(&bucket).await?;
        }
        let keep = |policy: &[u8], _: &[u8]| Ok(Bytes::copy_from_slice(policy));
        leader.service.promote(&bucket, earlier.as_ref(), if step.get("seed").is_multiple_of(2) { Some(&keep) } else { None }).await
    };
    let promoted = run.command(site, promote).await?;

    let Some(status) = status(run, place, &bucket).await?.filter(|status| status.replica.is_promoted) else { return Ok(()) };
    let point = run.query(site, |service| service.read(|kv| replication::point(kv, status.replica.bucket, status.replica.base))).await?;
    // A promotion that locks have turned into a restore shows a mixture.
    let point = point.ok().flatten().filter(|point| promoted.is_ok_and(|promotion| promotion.point == point.snapshot.name));
    let could_ask = was_calm && run.is_calm() && run.sources.failures.get() == failures;
    run.with(|model, doubts| {
        if point.as_ref().is_some_and(|point| point.role == Role::Received) {
            [place, twin_of(place)].into_iter().for_each(|place| model.bucket(place).shares_a_point = true);
        }
        let (own, twin) = (model.bucket(place).clone(), model.bucket(twin_of(place)).clone());
        let mut tree = point.map_or_else(Tree::unknown, |point| model.point(point.id));
        if !is_forced && could_ask && twin.is_replica && twin.has_authority && twin.has_new_writes {
            // No change of role discards newer writes, so the bucket must have what the last primary had.
            tree = twin.tree.clone();
        }
        tree.expiry_ns = [own.tree.expiry_ns, twin.tree.expiry_ns].into_iter().flatten().min();
        let has_quota = own.has_quota || twin.has_quota;
        *model.bucket(place) = Bucket { tree, is_replica: false, has_authority: true, has_new_writes: false, has_quota, ..own };
        model.bucket(twin_of(place)).has_authority = false;
        model.note_promotion(place, run.recorder.last_write_id(), doubts);
    });

    run.note(format_args!("place {place} is promoted"));
    run.count("replicas promoted");
    Ok(())
}

pub async fn demote(run: &Run, step: &Values) -> Result<(), Broken> {
    let _operator = run.operator.lock().await;
    let Some((place, bucket)) = with_role(run, step.index("place"), false).filter(|(place, _)| *place != HOME) else { return Ok(()) };
    let (site, _gate, config) = (site_of(place), run.exclusive(place, true).await?, config(twin_of(place), step.is("slow")));
    run.stop_gateway(site).await;

    let demote = async |leader: &holdfast_fs_node::Background| {
        let service = &leader.service;
        service.source_shape(&config).await?;
        if !step.is("force") {
            service.check_demotion(&bucket, &config).await?;
        }
        let snapshot = service.demote(&bucket, config.clone()).await?;
        if step.is("force") {
            service.change_replica(&bucket, |_| ReplicationChange::RequestRound { is_resync: true }).await?;
        }
        let (id, number) = (service.bucket(&bucket)?.id, service.snapshots(&bucket)?.iter().find(|s| s.name == snapshot).map(|s| s.number));
        service.read(|kv| replication::point(kv, id, number.unwrap_or(0)))?.ok_or(MetaError::NotFound)
    };

    let demoted = run.command(site, demote).await?;
    if status(run, place, &bucket).await?.is_none_or(|status| status.replica.is_promoted) {
        return Ok(());
    }

    run.note(format_args!("place {place} is demoted"));
    run.count("buckets demoted");

    run.with(|model, doubts| {
        let (now, is_twin_primary) = (model.tick(), !model.bucket(twin_of(place)).is_replica);
        let own = model.bucket(place);
        own.tree = Tree { expiry_ns: own.tree.expiry_ns, ..own.tree.frozen(now, doubts) };
        own.is_replica = true;
        own.has_resynced = true;
        let (tree, is_later) = (own.tree.clone(), own.has_authority && own.has_new_writes && own.shares_a_point);
        if is_twin_primary {
            (model.bucket(place).has_authority, model.bucket(twin_of(place)).has_authority) = (false, !is_later);
        }

        model.has_received[site] = true;
        model.points.extend(demoted.map(|point| ((point.id.0, point.id.1), Tree { expiry_ns: None, ..tree })));
        match is_later && is_twin_primary && !step.is("force") {
            true => Err(("Kept", format!("place {place} follows an older primary without --force, and so discards its own writes"))),
            false => Ok(()),
        }
    })
}

/// A random walk of writes, rounds and changes of role at both sites.
pub async fn switch(run: &Run, step: &Values) -> Result<(), Broken> {
    let (mut rng, first) = (step.rng(), step.get("place") % 10);
    replicate(run, &Values(vec![("place", first)])).await?;
    for _ in 0..step.get("count") {
        let place = first + 10 * rng.below(2);
        let values = Values(vec![("place", place), ("slow", rng.below(2)), ("seed", rng.below(1000))]);
        let Some(is_replica) = run.model.borrow().buckets.get(&(place as Place)).map(|bucket| bucket.is_replica) else { return Ok(()) };
        match (is_replica, rng.below(3)) {
            (true, 0) => sync(run, &values).await?,
            (true, _) => promote(run, &values).await?,
            (false, 0) => demote(run, &values).await?,
            (false, next) => {
                put_at(run, place as Place, &path(rng.below(6)), 3, false).await?;
                if next == 1 {
                    demote(run, &values).await?;
                }
            }
        }
    }
    Ok(())
}
