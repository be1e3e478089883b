//! Versions in trees: finishing, undeleting and purging.

use super::{PATHS, faults, path};
use crate::cluster::name;
use crate::content::{self, CELL};
use crate::search::files::{CALLER, buffered, find};
use crate::search::model::{Cells, Place, Tree, Version, site_of};
use crate::search::plan::Values;
use crate::search::properties::{self, kept};
use crate::search::run::Run;
use crate::search::site::{PATIENCE, poll};
use crate::{Broken, stuck};
use holdfast_fs_vfs::{Error, MknodArgs, OpenFlags, ROOT, RenameArgs, Vfs};
use holdfast_meta_core::{finished, read};
use holdfast_meta_server::HistoryQuery;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::meta::{HistoryEntry, Kind, RestoreTarget, VersionRestore};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// More than the clocks of two hosts differ by.
const MARGIN: Duration = Duration::from_secs(4);
/// The manual's two quiet seconds, plus the heartbeats that report the close and the leader's next pass.
pub const FINISH_TIME_MAX: Duration = Duration::from_secs(5);

pub fn is_provisional(id: &str) -> bool {
    u64::from_str_radix(id, 16).is_ok_and(|id| id >> 63 == 1)
}

/// Remembers the current version of a key. A provisional id may vanish, but must never return other bytes either.
pub fn note(tree: &mut Tree, key: &str, id: String, cells: Cells, asked_ns: u64) -> Result<(), Broken> {
    if id == "null" {
        return Ok(());
    }
    let may_be_deleted = is_provisional(&id);
    let new = Version {
        cells: cells.clone(),
        created_ns: asked_ns,
        superseded_ns: Some(asked_ns),
        is_held: Some(false),
        retained_ns: 0,
        may_be_deleted,
    };
    if tree.versions.entry((key.into(), id.clone())).or_insert(new).cells != cells {
        return Err(("Kept", format!("the version {id} of {key} has returned other bytes before")));
    }
    Ok(())
}

pub fn surely_keeps_versions(run: &Run, place: Place) -> bool {
    let model = run.model.borrow();
    let is_enabled = model.buckets.get(&place).is_some_and(|bucket| bucket.tree.keeps_versions && !bucket.is_flat && !bucket.is_replica);
    is_enabled && model.versioned.get(&(place % 10)) == Some(&false)
}

/// At rest, every file finishes and every walk ends.
pub async fn await_finished(run: &Run, site: usize) -> Result<(), Broken> {
    let backlog = || run.site(site).background()?.service.read(finished::backlog).ok();
    let ended = poll(PATIENCE, || backlog().filter(|backlog| backlog.oldest.is_none())).await;
    ended.map(drop).ok_or_else(|| stuck(format!("files do not finish: {:?}", backlog())))
}

/// After ten versions in an hour, a file gets one every five minutes.
fn finish_time_max(run: &Run, place: Place, key: &str) -> Duration {
    let finishes = || {
        let service = run.site(site_of(place)).background()?.service.clone();
        let bucket = service.bucket(&run.bucket_name(place)?).ok()?.id;
        let (attr, _) = service.read(|kv| read::resolve(kv, bucket, &name(key))).ok()?.ok()?;
        run.finishes.lock().get(&attr.ino).copied()
    };
    FINISH_TIME_MAX + Duration::from_secs(if finishes() >= Some(10) { 300 } else { 0 })
}

/// After an audit: each file of a tree with versioning gets a lasting id by the time that the manual promises.
pub async fn note_finished(run: &Run, place: Place) -> Result<(), Broken> {
    if !surely_keeps_versions(run, place) {
        return Ok(());
    }

    let gateway = run.gateway(site_of(place)).await.ok_or_else(|| stuck("no gateway starts"))?;
    let bucket = run.model.borrow().buckets[&place].name.clone();
    let begun = Instant::now();

    for key in (0..PATHS).map(path).chain(["m/k0/1".into(), "m/c/1".into()]) {
        loop {
            let asked_ns = run.clock.now_ns();
            let time_max = finish_time_max(run, place, &key);
            let is_due = begun.elapsed() >= time_max;
            let seen =
                kept::get_version(&gateway.door, &bucket, &key, None).await.map_err(|error| ("Kept", format!("{key}: {error:?}")))??;
            run.with(|model, doubts| model.tree(place).check(&key, seen.as_ref().map(|(cells, _)| &**cells), doubts))?;
            match seen {
                Some((cells, Some(id))) if !is_provisional(&id) => {
                    break note(run.model.borrow_mut().tree(place), &key, id, cells, asked_ns)?;
                }
                Some((_, id)) if is_due => return Err(("Kept", format!("{key} is closed, and has no lasting version: {id:?}"))),
                Some(_) => sleep(time_max / 5).await,
                None => break,
            }
        }
    }

    await_finished(run, site_of(place)).await
}

/// `holdfast versions list`.
pub async fn list(run: &Run, place: Place, path: &str) -> Result<Vec<HistoryEntry>, Broken> {
    let Some(bucket) = run.bucket_name(place) else { return Ok(Vec::new()) };
    let list = async |leader: &holdfast_fs_node::Background| {
        let mut query =
            HistoryQuery { bucket: leader.service.bucket(&bucket)?.id, path: path.as_bytes(), cursor: Default::default(), user: None };
        let mut entries = Vec::new();
        loop {
            let (page, next) = leader.service.list_history(&query).await?;
            entries.extend(page);
            let Some(next) = next else { return Ok(entries) };
            query.cursor = next;
        }
    };
    run.command(site_of(place), list).await?.map_err(stuck)
}

/// No version is marked `incomplete` until a writer was cut off.
pub async fn check_complete(run: &Run) -> Result<(), Broken> {
    let place = run.settings.index("place");
    if run.model.borrow().has_cut_off_writer || !surely_keeps_versions(run, place) {
        return Ok(());
    }
    match list(run, place, "m").await?.iter().find(|entry| entry.is_incomplete) {
        Some(entry) => Err(("Truthful", format!("no writer was cut off, but {entry:?}"))),
        None => Ok(()),
    }
}

/// `holdfast versions purge`. It is refused in a bucket without versions.
pub async fn purge_below(run: &Run, place: Place, path: &str) -> Result<(), Broken> {
    let Some(bucket) = run.primary_name(place).filter(|_| run.model.borrow().versioned.contains_key(&(place % 10))) else { return Ok(()) };
    let doubt = || {
        run.with(|model, doubts| {
            for (_, version) in model.tree(place).versions.iter_mut().filter(|((key, _), _)| key.starts_with(path)) {
                let is_locked = version.is_held == Some(true) || version.retained_ns > doubts.now_ns;
                version.may_be_deleted |= !is_locked && version.superseded_ns.is_some();
            }
        });
    };
    let purge = async |leader: &holdfast_fs_node::Background| {
        let mut query =
            HistoryQuery { bucket: leader.service.bucket(&bucket)?.id, path: path.as_bytes(), cursor: Default::default(), user: None };
        while let Some(next) = leader.service.purge_history(&query, false).await?.1 {
            query.cursor = next;
        }
        Ok(())
    };
    doubt();
    let _ = run.command(site_of(place), purge).await?;
    doubt();
    Ok(())
}

pub async fn purge(run: &Run, step: &Values) -> Result<(), Broken> {
    let _operator = run.operator.lock().await;
    let _gate = run.gates[step.index("place")].write().await;
    purge_below(run, step.index("place"), if step.is("part") { "m/a" } else { "" }).await
}

/// Removes, overwrites and moves files and directories, behind the back of the reference state.
async fn vandalise(run: &Run, vfs: &Vfs, rng: &mut Rng) -> Result<(), Error> {
    let Some(top) = find(vfs, ROOT, "m").await? else { return Ok(()) };
    let files = kept::list(vfs).await?;

    let directory = |parent, entry: &str| MknodArgs { parent, name: name(entry), kind: Kind::Dir, mode: 0o755, rdev: 0 };
    let attics = match find(vfs, ROOT, "attic").await? {
        Some(node) => node,
        None => vfs.mknod(CALLER, directory(ROOT, "attic")).await?.attr.node,
    };
    let attic = vfs.mknod(CALLER, directory(attics, &run.clients.new_number().to_string())).await?.attr.node;

    for directory in ["a", "b", "c", "k0"] {
        let Some(parent) = find(vfs, top, directory).await? else { continue };
        let fate = rng.below(3);
        if fate == 0 {
            // A quota may refuse the move.
            let _ =
                vfs.rename(RenameArgs { parent: top, name: name(directory), new_parent: attic, new_name: name(directory), flags: 0 }).await;
        }

        for (entry, node) in files.iter().filter_map(|(path, node)| Some((path.strip_prefix(&format!("m/{directory}/"))?, *node))) {
            if rng.coin() {
                let flags = libc::O_RDWR | if rng.coin() { libc::O_TRUNC } else { 0 };
                let handle = vfs.open(node, OpenFlags { flags, kill_suidgid: false }).await?.handle;
                let data = content::make(run.recorder.write_id(), 0, 1);
                run.model.borrow_mut().written[0] += (CELL + 8192) as u64;
                let _ = vfs.write(buffered(node, handle, 0, data)).await;
                vfs.release(handle);
            }

            let moved =
                RenameArgs { parent, name: name(entry), new_parent: attic, new_name: name(&format!("{directory}-{entry}")), flags: 0 };
            if rng.below(3) == 0 && vfs.rename(moved).await.is_ok() {
                continue;
            }
            if fate == 1 || rng.coin() {
                vfs.unlink(parent, name(entry)).await?;
            }
        }

        if fate == 1 {
            vfs.rmdir(top, name(directory)).await?;
        }
    }
    Ok(())
}

/// The reference state does not know the moved files.
async fn empty_attic(vfs: &Vfs) -> Result<(), Error> {
    let mut directories = Vec::from_iter(find(vfs, ROOT, "attic").await?);
    while let Some(parent) = directories.pop() {
        for entry in crate::clients::audit::names(vfs, parent).await.map_err(|_| Error::Io)?.iter().filter(|entry| !entry.starts_with('.'))
        {
            if vfs.unlink(parent, name(entry)).await.is_err() {
                directories.extend(find(vfs, parent, entry).await?);
            }
        }
    }
    Ok(())
}

/// Uses the promise of versioning: after any damage through a mount, `versions restore --overwrite` brings back the earlier state.
pub async fn undelete(run: &Run, step: &Values) -> Result<(), Broken> {
    let place = run.settings.index("place");
    if !surely_keeps_versions(run, place) {
        return Ok(());
    }
    properties::settle(run, false).await?;
    let Some(bucket) = run.primary_name(place).filter(|_| surely_keeps_versions(run, place)) else { return Ok(()) };

    sleep(MARGIN).await;
    let at = run.clock.wall_ns() as i64;
    sleep(MARGIN).await;

    let access = run.connect_surely(0).await?;
    let vfs = kept::mount(run, &access, bucket.clone(), None).await?;
    let damaged = vandalise(run, &vfs, &mut step.rng()).await.and(vfs.shutdown().await);
    run.note(format_args!("the damage has ended with {damaged:?}"));
    access.end();

    if step.is("restart") && run.has_faults {
        faults::power_cut(run, &Values(vec![("host", 4), ("seed", step.get("seed"))])).await?;
        properties::live::restore_service(run, run.site(0)).await?;
    }

    let restore = async |leader: &holdfast_fs_node::Background| {
        let how = VersionRestore { target: RestoreTarget::At(at), overwrites: true, is_dry_run: false };
        let mut query = HistoryQuery { bucket: leader.service.bucket(&bucket)?.id, path: b"m", cursor: Default::default(), user: None };
        while let Some(next) = leader.service.restore_history(&query, how).await?.1 {
            query.cursor = next;
        }
        Ok(())
    };
    run.command(0, restore).await?.map_err(|error| ("Kept", format!("the versions cannot be restored: {error}")))?;
    run.count("trees undeleted");

    let access = run.connect_surely(0).await?;
    let vfs = kept::mount(run, &access, bucket, None).await?;
    empty_attic(&vfs).await.and(vfs.shutdown().await).map_err(stuck)?;
    access.end();
    properties::settle(run, false).await
}
