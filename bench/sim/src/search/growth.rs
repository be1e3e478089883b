//! Builds the first site of a plan with `grows`: from one disk or one host, with short writes and crashes between the additions.
//!
//! Throughout, health `ok` must mean that the OSDs and the copies of the log keep what `status` promises. In the end `home` must have
//! the default code, although nobody has set it. The files are then removed, and the plan's steps run on the grown cluster.

use super::files::{CALLER, buffered, find};
use super::model::{BUCKETS, HOME};
use super::operator::submit;
use super::properties::facts::Facts;
use super::properties::kept;
use super::properties::truthful::eventually;
use super::run::Run;
use super::site::{PATIENCE, Site};
use crate::cluster::{meta_folder, name};
use crate::devices::folder;
use crate::history::End;
use crate::multinode::World;
use crate::{Broken, content, stuck};
use bytes::Bytes;
use holdfast_fs_node::osds::{Change, growth};
use holdfast_fs_vfs::{CreateArgs, Error, OpenFlags, ROOT, ReadArgs, Vfs, WriteArgs};
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_osd::log::Log;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::meta::{Command, Owner, Shape};
use std::time::Duration;
use tokio::time::sleep;

/// In cells. The last is not a short write.
const FILE_CELLS: [u32; 4] = [2, 40, 120, 600];

/// The shipped worker of a standalone process. The leader's manager needs no help.
pub async fn follow_disks(run: &Run) {
    loop {
        if let Some(running) = run.site(0).process().and_then(|process| process.running()) {
            let round = async {
                running.single.follow_disks(&*running).await?;
                growth::protect_metadata(&*running, &running.single.background, &running.single.pool()).await
            };
            if let Some(Err(error)) = running.devices.power().during(Box::pin(round)).await {
                run.note(format_args!("growth: {error:#}"));
            }
        }
        sleep(growth::LOOK_EVERY).await;
    }
}

pub async fn grow(run: &Run) -> Result<(), Broken> {
    tokio::select! {
        biased;
        () = follow_disks(run) => Ok(()),
        grown = Box::pin(add_and_judge(run, run.site(0))) => grown,
    }
}

async fn add_and_judge(run: &Run, site: &Site) -> Result<(), Broken> {
    let (mut rng, mut files) = (Rng::new(site.setup.seed ^ 0x6209), Vec::new());
    if site.world().is_some() {
        let (code, owner) = (Code::default_for(site.setup.osds), Owner { uid: 0, gid: 0 });
        let create = Command::CreateBucket { name: name(BUCKETS[HOME]), shape: Shape::Tree, code, owner, mode: 0o755 };
        submit(&site.leader().await?.service, create).await.map_err(stuck)?;
    }

    for next in 1..if site.world().is_some() { run.settings.index("hosts") } else { site.setup.osds } {
        let new =
            Vec::from_iter((0..1 + rng.below(6)).map(|_| content::make(run.recorder.write_id(), 0, FILE_CELLS[rng.below(4) as usize])));
        with_home(run, async |vfs| write(vfs, files.len(), &new).await).await?;
        files.extend(new);

        match site.world() {
            Some(world) => world.join(next, World::ALL_ROLES, site.setup.osds as u16).await?,
            None => drop(site.change_local(Change::Add(folder(next), false)).await.map_err(stuck)?),
        }
        for _ in 0..rng.below(4) * rng.below(20) {
            sleep(Duration::from_millis(rng.below(200))).await;
            false_promise(site).await.map_or(Ok(()), |why| Err(("Truthful", format!("while the cluster grows, {why}"))))?;
        }
        if site.process().is_some() && rng.below(3) == 0 {
            site.stop(0, if rng.coin() { End::PowerCut } else { End::Killed }).await?;
            site.start(0).await?;
        }
    }

    eventually(PATIENCE, async || weakness(site).await).await.map_err(|why| ("Live", format!("after its growth, {why}")))?;
    false_promise(site).await.map_or(Ok(()), |why| Err(("Truthful", why)))?;
    with_home(run, async |vfs| check_and_remove(vfs, &files).await).await?;
    run.count(if site.world().is_some() { "clusters grown from one host" } else { "clusters grown from one disk" });

    // The plan's steps expect that every stripe has the parity of the plan's code.
    let has_old_stripes = || site.background().is_none_or(|leader| leader.service.returning() > 0);
    eventually(PATIENCE, async || has_old_stripes().then(|| "the removed files stay".into())).await.map_err(stuck)
}

/// What keeps the grown cluster from being as safe as one that was founded with all its disks.
async fn weakness(site: &Site) -> Option<String> {
    let (Some(shown), Some(leader)) = (site.status(0).await, site.background()) else { return Some("it gives no status".into()) };
    let Ok(home) = leader.service.bucket(&name(BUCKETS[HOME])) else { return Some("it has no leader".into()) };
    let is_reencoding = !leader.service.pending_reencodings().is_ok_and(|pending| pending.is_empty());

    let (data, metadata) = (shown.tolerance.data, shown.tolerance.metadata);
    let is_safe = match site.world() {
        Some(_) => data.hosts > 0 && metadata.hosts > 0,
        // The metadata also needs a majority of the disks.
        None => home.code == site.setup.code && metadata.disks as usize == usize::from(home.code.m).min((site.setup.osds - 1) / 2),
    };
    (!shown.is_ok || is_reencoding || !is_safe).then(|| format!("home has the code {}, and status shows {shown:?}", home.code))
}

/// A promise that the disks do not keep, or metadata with fewer copies than the data needs under health `ok`.
///
/// The facts take time to gather, so only a status that is the same before and after counts.
async fn false_promise(site: &Site) -> Option<String> {
    let (shown, facts) = (site.status(0).await.filter(|shown| shown.is_ok)?, Facts::gather(site).await?);
    site.status(0).await.filter(|after| after.is_ok && after.tolerance == shown.tolerance)?;

    let (claim, stored) = (shown.tolerance, Vec::from_iter(facts.stripes.iter().filter(|stripe| stripe.missing == 0)));
    let real = |stripe| facts.tolerance(stripe, None);
    if let Some(stripe) = stored.iter().find(|stripe| real(stripe).is_some_and(|real| real.weakest(claim.data) != claim.data)) {
        return Some(format!("status claims {claim:?}, but {stripe:?} has {:?}", real(stripe)));
    }

    let needed = stored.iter().filter_map(|stripe| real(stripe)).map(|real| real.disks).chain([claim.metadata.disks]).max()?;
    let (copies, is_covered) = (log_copies(site)?, site.background()?.service.local_copies().is_covered);
    (needed > 0 && (copies <= needed as usize || !is_covered))
        .then(|| format!("health is ok with {copies} copies of the log (covered: {is_covered}), but {needed} disks may fail: {claim:?}"))
}

/// The devices of a standalone process that have a copy of the metadata log.
fn log_copies(site: &Site) -> Option<usize> {
    let devices = site.process()?.devices();
    Some((0..devices.count()).filter(|device| Log::exists(&devices, &meta_folder(*device).join("wal"))).count())
}

async fn with_home(run: &Run, work: impl AsyncFnOnce(&Vfs) -> Result<Option<String>, Error>) -> Result<(), Broken> {
    let access = run.connect_surely(0).await?;
    let vfs = kept::mount(run, &access, name(BUCKETS[HOME]), None).await?;
    let complaint = work(&vfs).await.unwrap_or_else(|error| Some(error.to_string()));
    vfs.shutdown().await.map_err(stuck)?;
    access.end();
    complaint.map_or(Ok(()), |why| Err(("Kept", format!("while the cluster grows: {why}"))))
}

async fn write(vfs: &Vfs, first: usize, files: &[Bytes]) -> Result<Option<String>, Error> {
    for (number, data) in (first..).zip(files) {
        let open = OpenFlags { flags: libc::O_WRONLY, kill_suidgid: false };
        let made = vfs.create(CALLER, CreateArgs { parent: ROOT, name: name(&number.to_string()), mode: 0o644, open }).await?;
        let (node, handle) = (made.entry.attr.node, made.open.handle);
        vfs.write(WriteArgs { direct: true, ..buffered(node, handle, 0, data.clone()) }).await?;
        vfs.fsync(handle, false).await?;
        vfs.release(handle);
    }
    Ok(None)
}

async fn check_and_remove(vfs: &Vfs, files: &[Bytes]) -> Result<Option<String>, Error> {
    for (number, data) in files.iter().enumerate() {
        let node = find(vfs, ROOT, &number.to_string()).await?.ok_or(Error::NotFound)?;
        let handle = vfs.open(node, OpenFlags { flags: libc::O_RDONLY, kill_suidgid: false }).await?.handle;
        let found = vfs.read(ReadArgs { node, handle, offset: 0, len: data.len() as u32 }).await?.concat();
        vfs.release(handle);
        if found != *data {
            return Ok(Some(format!("the file {number} has other bytes")));
        }
        vfs.unlink(ROOT, name(&number.to_string())).await?;
    }
    Ok(None)
}
