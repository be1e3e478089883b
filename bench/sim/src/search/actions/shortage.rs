//! Takes away space that mounts have been promised. It excuses ENOSPC, but no lost byte and no eviction.

use super::disks::choose;
use crate::cluster::name;
use crate::search::excuses::Victim;
use crate::search::files::{CALLER, Done, Stop, User};
use crate::search::model::site_of;
use crate::search::plan::Values;
use crate::search::run::Run;
use crate::{Broken, stuck};
use holdfast_fs_vfs::{Error, MknodArgs, NodeId};
use holdfast_meta_core::read::HistoryQuery;
use holdfast_objstore_proto::meta::Kind;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The OSDs, their reports and the pauses between attempts need this long to show the space again.
const RECOVERY_TIME: Duration = Duration::from_secs(12);
/// Longer than any pause or lease, so only a wait for the space itself exceeds it.
const REMEDY_TIME_MAX: Duration = Duration::from_secs(120);

/// Another program fills the filesystem of one OSD, or with `all` of every OSD. Blocks that an OSD has reserved stay usable.
pub async fn fill_filesystems(run: &Run, step: &Values) -> Result<(), Broken> {
    let site = run.site(0);
    let disks = if step.is("all") { site.disks() } else { Vec::from_iter(choose(site, step.index("disk"))) };
    let set_full = |is_full| disks.iter().for_each(|disk| site.devices(disk.host).set_full(disk.device, is_full));

    run.space[0].note_shortage();
    set_full(true);
    sleep(Duration::from_secs(step.get("seconds"))).await;

    set_full(false);
    sleep(RECOVERY_TIME).await;
    Ok(())
}

/// Every stripe of a mount is refused from this moment on, as if no reserved block were left.
/// The space returns only after a user has listed a directory, deleted a file and purged versions.
pub async fn refuse_stripes(run: &Run, step: &Values) -> Result<(), Broken> {
    let Some(user) = run.user(step.index("mount")).await.filter(|user| site_of(user.place) == 0) else { return Ok(()) };
    let spare = user.mount.access.power.during(make_spare(&user, step)).await;
    let spare = match spare {
        Some(Ok(spare)) => spare,
        Some(Err(Stop::Broken(broken))) => return Err(broken),
        Some(Err(Stop::Skipped)) | None => return Ok(()),
    };
    sleep(Duration::from_millis(step.get("ms"))).await;

    let mut mounts = run.clients.all();
    mounts.retain(|mount| site_of(mount.place) == 0 && (step.is("all") || mount.number == user.mount.number));
    run.space[0].note_shortage();
    mounts.iter().for_each(|mount| _ = mount.tap.shortages.fetch_add(1, Ordering::Relaxed));
    sleep(Duration::from_secs(step.get("seconds"))).await;

    let freed = timeout(REMEDY_TIME_MAX, user.perform(free_space(&user, spare))).await;
    mounts.iter().for_each(|mount| _ = mount.tap.shortages.fetch_sub(1, Ordering::Relaxed));
    match freed {
        Ok(freed) => freed?,
        Err(_) if run.excuses.cause_for(0, user.mount.number).is_some() => {}
        Err(_) => return Err(stuck(format!("{} frees no space while its writes wait for space", user.mount.address))),
    }

    // Without enough OSDs the writes need a new disk, which comes only after the faults. `settle` then awaits them.
    let needs_disk = || run.excuses.cause(Victim::Site(0)).is_some() && !run.site(0).hurt.borrow().is_empty();
    while !needs_disk() && mounts.iter().any(|mount| !mount.access.power.is_off() && mount.vfs.awaits_space()) {
        sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}

/// Returns a directory that no other step uses. It has the committed file `spare`.
async fn make_spare(user: &User<'_>, step: &Values) -> Done<NodeId> {
    let parent = user.parent(&format!("spare/{}/", step.get("seed"))).await?.0;
    let make = async {
        let made = user.vfs().mknod(CALLER, MknodArgs { parent, name: name("spare"), kind: Kind::File, mode: 0o644, rdev: 0 }).await?;
        user.vfs().forget(&[(made.attr.node, 1)]);
        user.vfs().fsyncdir(parent).await
    };

    match user.call(make).await {
        Ok(()) => Ok(parent),
        Err(Error::Exists | Error::NotFound | Error::Stale) => Err(Stop::Skipped),
        Err(error) => Err(user.fail("making a spare file", error)),
    }
}

async fn free_space(user: &User<'_>, dir: NodeId) -> Done {
    let (run, vfs) = (user.run, user.vfs());
    let is_stalled = vfs.awaits_space();

    let remove = async {
        vfs.readdir(dir, 0, &mut |_| true).await?;
        run.planted.before_unlink(vfs).await;
        vfs.unlink(dir, name("spare")).await
    };
    match user.call(remove).await {
        Ok(()) => {}
        Err(Error::NoSpace) => return Err(stuck("a deletion is refused for lack of space").into()),
        Err(error) => return Err(user.fail("deleting a spare file", error)),
    }
    if !is_stalled {
        return Ok(());
    }

    let bucket = vfs.bucket().id;
    let purge = async |leader: &holdfast_fs_node::Background| {
        leader.service.purge_history(&HistoryQuery { bucket, path: b"spare", cursor: Default::default(), user: None }, true).await
    };
    let _ = run.command(0, purge).await?;
    run.count("deletions during a stall");
    Ok(())
}
