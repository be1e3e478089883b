//! Kept: reads every bucket, snapshot, version and point through a new client, and compares them with the reference state.

use crate::cluster::name;
use crate::search::actions::{races, replicas::shown_point, versions};
use crate::search::files::{find, read_all};
use crate::search::model::{Cells, Found, HOME, Place, Tree, site_of, twin_of};
use crate::search::run::Run;
use crate::search::site::Access;
use crate::{Broken, content, stuck};
use bytes::Bytes;
use futures::TryStreamExt;
use holdfast_fs_vfs::{Config, DirItem, Error, NoKernel, NodeId, OpenFlags, ROOT, Vfs};
use holdfast_meta_core::replication::{Role, newest_points};
use holdfast_objstore_client::Objects;
use holdfast_objstore_proto::meta::Kind;
use holdfast_objstore_s3::{Door, request};
use s3s::dto::{GetObjectInput, ListObjectsV2Input, StreamingBlob};
use s3s::{S3, S3Error, S3ErrorCode, S3Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// For one bucket. It exceeds the lease of a dead mount, and the wait for a hung disk.
const AUDIT_TIME_MAX: Duration = Duration::from_secs(120);

/// `None` if the key or the version does not exist.
pub async fn get_object(door: &Door, bucket: &str, key: &str, version_id: Option<String>) -> S3Result<Result<Option<Cells>, Broken>> {
    Ok(get_version(door, bucket, key, version_id).await?.map(|found| found.map(|(cells, _)| cells)))
}

/// The same, with the id of the version.
pub async fn get_version(
    door: &Door,
    bucket: &str,
    key: &str,
    version_id: Option<String>,
) -> S3Result<Result<Option<(Cells, Option<String>)>, Broken>> {
    let input = GetObjectInput { bucket: bucket.into(), key: key.into(), version_id, ..Default::default() };
    let output = match door.operations().get_object(request(input)).await {
        Err(error) if matches!(error.code(), S3ErrorCode::NoSuchKey | S3ErrorCode::NoSuchVersion) => return Ok(Ok(None)),
        reply => reply?.output,
    };
    let bytes = receive(output.body).await?;
    Ok(content::read(0, &bytes)
        .map(|cells| Some((cells.into(), output.version_id)))
        .map_err(|why| ("right bytes", format!("{key}: {why}"))))
}

/// Copies the body of a GET. Each piece holds memory of the gateway until it is dropped.
pub async fn receive(body: Option<StreamingBlob>) -> S3Result<Vec<u8>> {
    let copied = body.expect("a GET has a body").try_fold(Vec::new(), async |mut bytes, piece| {
        bytes.extend_from_slice(&piece);
        Ok(bytes)
    });
    copied.await.map_err(|e| S3Error::with_message(S3ErrorCode::InternalError, e.to_string()))
}

/// A mount that only the simulator uses.
pub async fn mount(run: &Run, access: &Access, bucket: Bytes, snapshot: Option<&str>) -> Result<Arc<Vfs>, Broken> {
    let (config, clock) = (Config { snapshot: snapshot.map(name), ..Config::default() }, Arc::new(run.clock));
    let vfs =
        Vfs::connect(access.meta.clone(), access.objects.clone(), bucket, Arc::new(NoKernel), access.budget.clone(), clock, config).await;
    vfs.map_err(|error| ("Kept", format!("it cannot be mounted: {error}")))
}

/// Every file below `m`, with its node.
pub async fn list(vfs: &Vfs) -> Result<Vec<(String, NodeId)>, Error> {
    list_below(vfs, "m").await
}

/// An empty `top` is the root.
pub async fn list_below(vfs: &Vfs, top: &str) -> Result<Vec<(String, NodeId)>, Error> {
    let mut start = ROOT;
    for entry in top.split_terminator('/') {
        let Some(found) = find(vfs, start, entry).await? else { return Ok(Vec::new()) };
        start = found;
    }

    let (mut files, mut directories) = (Vec::new(), vec![(top.to_string(), start)]);
    while let Some((path, node)) = directories.pop() {
        let mut entries = Vec::new();
        let mut fill = |item: &DirItem| {
            entries.extend((item.name[0] != b'.').then(|| (String::from_utf8_lossy(&item.name).into_owned(), item.kind)));
            true
        };
        let mut listed = vfs.readdir(node, 0, &mut fill).await;
        for (entry, kind) in entries {
            let list = if kind == Kind::Dir { &mut directories } else { &mut files };
            listed =
                listed.and(find(vfs, node, &entry).await.map(|found| list.extend(found.map(|node| (format!("{path}/{entry}"), node)))));
        }
        match listed {
            // A rule has removed the directory with its last file.
            Err(Error::Stale | Error::NotFound) => {}
            listed => listed?,
        }
    }
    Ok(files)
}

pub async fn read(vfs: &Vfs, node: NodeId) -> Result<Result<Cells, Broken>, Error> {
    let handle = vfs.open(node, OpenFlags { flags: libc::O_RDONLY, kill_suidgid: false }).await?.handle;
    let cells = read_all(vfs, node, handle).await;
    vfs.release(handle);
    cells
}

async fn read_tree(vfs: &Vfs) -> Result<Found, Broken> {
    let mut found = Found::new();
    for (path, node) in list(vfs).await.map_err(|error| ("Kept", format!("it cannot be listed: {error}")))? {
        match read(vfs, node).await {
            Ok(cells) => {
                drop(found.insert(path.clone(), (Some(node.0), cells.map_err(|(promise, why)| (promise, format!("{path}: {why}")))?)))
            }
            Err(Error::Stale | Error::NotFound) => {}
            Err(error) => return Err(("Kept", format!("{path} cannot be read: {error}"))),
        }
    }
    Ok(found)
}

async fn read_mounted(run: &Run, access: &Access, bucket: &Bytes, snapshot: Option<&str>) -> Result<Found, Broken> {
    let vfs = mount(run, access, bucket.clone(), snapshot).await?;
    let found = read_tree(&vfs).await;
    vfs.shutdown().await.map_err(stuck).and(found)
}

fn failed(error: S3Error) -> Broken {
    ("Kept", format!("a request fails: {error:?}"))
}

/// Reads the current objects.
async fn read_flat(run: &Run, place: Place) -> Result<Found, Broken> {
    let gateway = run.gateway(site_of(place)).await.ok_or_else(|| stuck("no gateway starts"))?;
    let (bucket, mut found) = (run.model.borrow().buckets[&place].name.clone(), Found::new());
    let listing =
        gateway.door.operations().list_objects_v2(request(ListObjectsV2Input { bucket: bucket.clone(), ..Default::default() })).await;
    for key in listing.map_err(failed)?.output.contents.into_iter().flatten().filter_map(|object| object.key) {
        found.extend(get_object(&gateway.door, &bucket, &key, None).await.map_err(failed)??.map(|cells| (key, (None, cells))));
    }
    Ok(found)
}

async fn check_versions(run: &Run, place: Place, expected: &Tree) -> Result<(), Broken> {
    let bucket = run.model.borrow().buckets[&place].name.clone();
    for ((key, id), version) in &expected.versions {
        let gateway = run.gateway(site_of(place)).await.ok_or_else(|| stuck("no gateway starts"))?;
        match get_object(&gateway.door, &bucket, key, Some(id.clone())).await.map_err(failed)?? {
            Some(cells) if cells == version.cells => run.count("versions read back"),
            None if expected.may_lack(key, version, &run.doubts()) => run.count("versions gone by request or rule"),
            other => {
                return Err(("Kept", format!("the version {id} of {key} {}", if other.is_some() { "has other bytes" } else { "is gone" })));
            }
        }
    }
    Ok(())
}

fn judge(run: &Run, tree: &mut Tree, found: &Found) -> Result<(), Broken> {
    run.with(|model, doubts| tree.audit(found, doubts, &mut model.last_file))
}

fn about(what: String) -> impl Fn(Broken) -> Broken {
    move |(promise, why)| (promise, format!("{what}: {why}"))
}

async fn audit_bucket(run: &Run, access: &Access, place: Place) -> Result<(), Broken> {
    let (mut bucket, name) = (run.model.borrow().buckets[&place].clone(), run.bucket_name(place).expect("it is listed"));
    if bucket.is_replica {
        audit_replica(run, place, false).await?;
    } else {
        let found = if bucket.is_flat { read_flat(run, place).await } else { read_mounted(run, access, &name, None).await };
        let found = found?;
        super::closed::check(run, &bucket.tree, &found)?;
        judge(run, &mut bucket.tree, &found)?;
        run.model.borrow_mut().buckets.insert(place, bucket);
    }
    audit_history(run, access, place).await
}

/// Reads the versions and the snapshots of a bucket.
async fn audit_history(run: &Run, access: &Access, place: Place) -> Result<(), Broken> {
    let mut bucket = run.model.borrow().buckets[&place].clone();
    let name = run.bucket_name(place).expect("it is listed");
    if !bucket.is_replica {
        check_versions(run, place, &bucket.tree).await?;
    }

    let listed = run.query(site_of(place), |service| service.snapshots(&name)).await?.map_err(stuck)?;
    if let Some(gone) =
        bucket.snapshots.keys().chain(&bucket.good_points).find(|wanted| listed.iter().all(|snapshot| snapshot.name != **wanted))
    {
        return Err(("Kept", format!("the snapshot {gone} is gone")));
    }

    if let Ok(status) = run.query(site_of(place), |service| service.replica_status(&name)).await?
        && bucket.is_replica
    {
        let points = run.query(site_of(place), |service| service.read(|kv| newest_points(kv, status.replica.bucket, usize::MAX))).await?;
        // The unsent writes of a demoted bucket need no hold, as long as their retention has not started.
        let permanent = points.map_err(stuck)?.into_iter().filter(|point| point.role == Role::Unsent && point.superseded.is_none());
        let kept = Vec::from_iter(permanent.map(|point| point.snapshot.name).chain(status.held));
        if let Some(point) = bucket.good_points.iter().find(|point| kept.iter().all(|name| name != *point)) {
            return Err(("Kept", format!("a round has destroyed most of the point {point}, which is not held")));
        }
    }

    // A snapshot of a flat bucket is read through its clones and restores.
    for (snapshot, tree) in bucket.snapshots.iter_mut().filter(|_| !bucket.is_flat) {
        run.note(format_args!("the audit reads the snapshot {snapshot} of place {place}"));
        let found = read_mounted(run, access, &name, Some(snapshot)).await;
        found.and_then(|found| judge(run, tree, &found)).map_err(about(format!("the snapshot {snapshot}")))?;
    }

    run.model.borrow_mut().bucket(place).snapshots = bucket.snapshots;
    Ok(())
}

/// The point that a replica shows has what its source had when it took that point, or with `is_current` what the source has now.
pub async fn audit_replica(run: &Run, place: Place, is_current: bool) -> Result<(), Broken> {
    let (site, name) = (site_of(place), run.bucket_name(place).expect("it is listed"));
    let shown = async || Ok::<_, Broken>(run.query(site, |service| shown_point(service, &name)).await?.ok().flatten());
    let Some(point) = shown().await? else { return Ok(()) };
    let mut tree = if is_current { run.model.borrow_mut().tree(twin_of(place)).clone() } else { run.model.borrow().point(point.id) };
    let found = if run.model.borrow().buckets[&place].is_flat {
        read_flat(run, place).await
    } else {
        let access = run.connect_surely(site).await?;
        let found = read_mounted(run, &access, &name, None).await;
        access.end();
        found
    };
    let found = check_versions(run, place, &tree).await.and(found);
    if shown().await?.is_none_or(|now| now.id != point.id) {
        return Ok(());
    }
    run.count("points read back");
    found.and_then(|found| judge(run, &mut tree, &found)).map_err(about(format!("the point {:?} at place {place}", point.snapshot.name)))
}

async fn in_time(place: Place, audit: impl Future<Output = Result<(), Broken>>) -> Result<(), Broken> {
    let audited = timeout(AUDIT_TIME_MAX, Box::pin(audit)).await;
    audited.unwrap_or_else(|_| Err(stuck("it does not end"))).map_err(about(format!("the audit of place {place}")))
}

pub async fn audit_one(run: &Run, place: Place) -> Result<(), Broken> {
    if run.bucket_name(place).is_none() {
        return Ok(());
    }
    let access = run.connect_surely(site_of(place)).await?;
    access.objects.drop_caches();
    in_time(place, audit_bucket(run, &access, place)).await?;
    access.end();
    Ok(())
}

/// Reads what the operator is about to delete from a full cluster.
pub async fn audit_histories(run: &Run) -> Result<(), Broken> {
    for place in run.places() {
        let access = run.connect_surely(site_of(place)).await?;
        in_time(place, audit_history(run, &access, place)).await?;
        run.stop_gateway(site_of(place)).await;
        access.end();
    }
    Ok(())
}

/// No step runs meanwhile. `is_synced` says that every running mount has been synced.
pub async fn audit(run: &Run, is_synced: bool) -> Result<(), Broken> {
    for (site, _) in run.sites() {
        let access = run.connect_surely(site).await?;
        access.objects.drop_caches();
        for place in run.places().into_iter().filter(|place| site_of(*place) == site) {
            in_time(place, audit_bucket(run, &access, place)).await?;
            versions::note_finished(run, place).await?;
        }
        if site == 0 {
            let vfs = mount(run, &access, run.bucket_name(HOME).expect("it is never deleted"), None).await?;
            races::judge(run, &vfs, is_synced).await?;
            vfs.shutdown().await.map_err(stuck)?;
        }
        run.stop_gateway(site).await;
        access.end();
    }
    Ok(())
}
