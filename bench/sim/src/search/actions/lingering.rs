//! Cuts a mount off for longer than its lease, while it has a pending write.
//!
//! If nobody needs that write, the pause excuses no error and no eviction. Otherwise another mount reads the file, and the write must
//! not arrive afterwards.

use super::files::{on_mount, tolerate, write_file};
use super::walks::{tree_files, walk_tree, write_tree};
use super::{bulk, disks, faults, snapshots};
use crate::content;
use crate::search::files::{Done, Open, Stop, User, buffered, find, read_all};
use crate::search::model::{Cells, Edit, site_of};
use crate::search::plan::Values;
use crate::search::properties::{self, space::may_be_full};
use crate::search::run::Run;
use crate::search::site::poll;
use crate::{Broken, stuck};
use holdfast_fs_vfs::{Error, OpenFlags};
use holdfast_objstore_rpc::Service;
use holdfast_objstore_rpc::sim::{SimNetwork, Verdict};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// No other action uses these files.
const PENDING: &str = "m/a/pending";
const SEEN: &str = "m/a/seen";
/// A mount downgrades its idle write delegations within this time.
const IDLE: Duration = Duration::from_secs(10);
/// Longer than any lease with its margin.
const EXPIRY: Duration = Duration::from_secs(18);
const FLUSH_TIME: Duration = Duration::from_millis(300);
/// Shorter than any lease.
const AT_ONCE: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Meanwhile {
    Nothing,
    Schedule,
    Drain,
    Reader,
    Snapshot,
    Failover,
    Filling,
}

impl Meanwhile {
    const ALL: [Self; 7] = [Self::Nothing, Self::Schedule, Self::Drain, Self::Reader, Self::Snapshot, Self::Failover, Self::Filling];

    fn may_evict(self) -> bool {
        !matches!(self, Self::Nothing | Self::Schedule | Self::Drain)
    }

    fn event(self) -> String {
        format!("pauses with {self:?}")
    }
}

pub const KINDS: u64 = Meanwhile::ALL.len() as u64;

pub fn required_events() -> impl Iterator<Item = String> {
    Meanwhile::ALL.into_iter().map(Meanwhile::event)
}

/// The paused mount has also cached another file, which a second mount changes meanwhile.
/// With `walk`, the second mount also reads (1), changes (2), removes (3) or rewrites (4) a tree that the paused one has cached.
/// With `sync`, an `fsync` of the pending write lasts through the pause.
pub async fn linger(run: &Run, step: &Values) -> Result<(), Broken> {
    let is_quiet = || run.unfinished.borrow().is_empty() && !run.excuses.has_causes();
    if run.site(0).world().is_some() && !is_quiet() {
        Box::pin(properties::settle(run, true)).await?;
    }
    let Some(other) = run.user(step.index("mount") + 1).await.filter(|_| is_quiet()) else { return Ok(()) };

    let meanwhile = match Meanwhile::ALL[step.index("meanwhile") % Meanwhile::ALL.len()] {
        _ if run.is_small(0) && step.get("seed").is_multiple_of(2) => Meanwhile::Filling,
        Meanwhile::Filling if !run.is_small(0) => Meanwhile::Reader,
        // A drain ignores unpublished stripes.
        Meanwhile::Drain if run.site(0).parity() == 0 => Meanwhile::Nothing,
        drawn => drawn,
    };

    on_mount(run, step, async |user| {
        let site = site_of(user.place);
        let Some(world) = run.site(site).world().filter(|_| other.place == user.place && !may_be_full(run, site)) else { return Ok(()) };
        let pending = prepare(user, step).await?;

        let pause = async {
            cut_off(&world.network, &user.mount.address, step.is("sync")).await;
            sleep(EXPIRY).await;
            let seen = Box::pin(work_beside(user, &other, step, meanwhile)).await;
            world.network.rejoin(&user.mount.address);
            seen
        };
        let (seen, synced) = futures::join!(pause, async { if step.is("sync") { user.fsync(&pending).await } else { Ok(()) } });

        let finished = async {
            synced?;
            user.read(SEEN).await?;
            user.fsync(&pending).await?;
            user.close(&pending).await?;
            if step.is("walk") { walk_tree(user, &tree_files(false), 0).await } else { Ok(()) }
        };
        match seen? {
            None => finished.await?,
            Some(before) => {
                tolerate(finished.await)?;
                judge_late_write(user, &other, &pending, before).await?;
            }
        }
        run.count(&meanwhile.event());
        Ok(())
    })
    .await
}

/// Returns the file with the pending write. With `direct`, that write is on the OSDs already.
async fn prepare(user: &User<'_>, step: &Values) -> Done<Open> {
    if step.is("walk") {
        write_tree(user, &tree_files(false)).await?;
    }
    write_file(user, SEEN, step.index("kib"), 0, true).await?;
    let (pending, _claimed) = user.open(PENDING, true).await?;
    // It reports what an earlier pause has lost.
    tolerate(user.fsync(&pending).await)?;
    user.fsync(&pending).await?;
    user.read(SEEN).await?;
    sleep(IDLE).await;

    user.write(&pending, 0, 2 * step.index("kib"), if step.is("direct") { libc::O_DIRECT } else { 0 }).await?;
    Ok(pending)
}

/// With `lets_flush`, the mount loses the OSDs a moment after the leader. A sync then waits with stripes that are already durable.
async fn cut_off(network: &SimNetwork, mount: &str, lets_flush: bool) {
    if lets_flush {
        let mount = mount.to_owned();
        network.intercept(move |sent| if sent.from == mount && sent.service != Service::Shard { Verdict::Drop } else { Verdict::Deliver });
        sleep(FLUSH_TIME).await;
        network.clear_intercept();
    }
    network.isolate(mount);
}

/// If the mount may have been evicted, returns what the other mount has then read of its file.
async fn work_beside(user: &User<'_>, other: &User<'_>, step: &Values, meanwhile: Meanwhile) -> Done<Option<Cells>> {
    let (run, place) = (user.run, ("place", user.place as u64));
    let with = |values: &[(&'static str, u64)]| Values([values, &[("seed", step.get("seed"))]].concat());
    other.perform(write_file(other, SEEN, step.index("kib") + 1, 0, true)).await?;
    if let Some(how) = step.get("walk").checked_sub(1) {
        other.perform(walk_tree(other, &tree_files(false), how)).await?;
    }

    if meanwhile.may_evict() {
        faults::strike(run, step.index("mount"));
    }
    match meanwhile {
        Meanwhile::Nothing | Meanwhile::Reader => {}
        Meanwhile::Schedule => await_scheduled_snapshot(user).await?,
        Meanwhile::Drain => {
            // The drain is cancelled if the cluster cannot do without the OSD.
            let osds = run.site(0).disks().len();
            disks::change(run, &with(&[("disk", step.get("disk")), ("how", 2)])).await?;
            if run.site(0).disks().len() == osds {
                disks::change(run, &with(&[("disk", step.get("disk")), ("how", 1)])).await?;
            }
        }
        Meanwhile::Snapshot => snapshots::create(run, &with(&[place])).await?,
        Meanwhile::Failover => faults::power_cut(run, &with(&[("host", faults::LEADER), ("seconds", 4)])).await?,
        Meanwhile::Filling => bulk::fill(run, &with(&[("mount", step.get("mount") + 1), ("percent", 100)])).await?,
    }
    sleep(Duration::from_secs(step.get("seconds"))).await;

    // Space that is needed ends a session too.
    if !meanwhile.may_evict() && !may_be_full(run, 0) {
        return Ok(None);
    }
    faults::strike(run, step.index("mount"));

    let began = Instant::now();
    let seen = read_pending(other).await?;
    if meanwhile == Meanwhile::Reader && began.elapsed() > AT_ONCE {
        return Err(Stop::Broken(("Contained", format!("the file of a lingering mount took {:?}", began.elapsed()))));
    }
    Ok(Some(seen))
}

async fn await_scheduled_snapshot(user: &User<'_>) -> Done {
    let (run, bucket) = (user.run, user.run.primary_name(user.place).ok_or(Stop::Skipped)?);
    let schedule = async |seconds| snapshots::schedule(run, &Values(vec![("place", user.place as u64), ("seconds", seconds)])).await;
    let service = run.site(0).leader().await?.service.clone();
    let names = || Vec::from_iter(service.snapshots(&bucket).unwrap_or_default().into_iter().map(|snapshot| snapshot.name));

    let earlier = names();
    schedule(10).await?;
    let taken = poll(3 * snapshots::SCHEDULE, || names().iter().any(|name| !earlier.contains(name)).then_some(())).await;
    schedule(0).await?;

    if taken.is_none() && !may_be_full(run, 0) {
        return Err(stuck("a lingering mount stops the snapshot schedule").into());
    }
    Ok(())
}

async fn read_pending(user: &User<'_>) -> Done<Cells> {
    user.read(PENDING).await?;

    let (vfs, (parent, last)) = (user.vfs(), user.parent(PENDING).await?);
    let read = async {
        let node = find(vfs, parent, last).await?.ok_or(Error::NotFound)?;
        let handle = vfs.open(node, OpenFlags { flags: libc::O_RDONLY, kill_suidgid: false }).await?.handle;
        let cells = read_all(vfs, node, handle).await;
        vfs.release(handle);
        vfs.forget(&[(node, 1)]);
        cells
    };
    Ok(user.call(read).await.map_err(|error| user.fail("read", error))??)
}

/// The reference state lets the change of a lost session be present or absent at each read, so it cannot judge this.
async fn judge_late_write(user: &User<'_>, other: &User<'_>, pending: &Open, before: Cells) -> Done {
    if user.run.planted.writes_late() {
        write_again(user, pending).await;
    }
    tolerate(user.sync_mount(false).await)?;

    if read_pending(other).await? != before {
        return Err(Stop::Broken(("Ordered", "a pending write has arrived after another client had read its file".into())));
    }
    Ok(())
}

/// [`Bug::LateWrite`](crate::Bug::LateWrite).
async fn write_again(user: &User<'_>, pending: &Open) {
    let last = user.run.model.borrow_mut().tree(user.place).files[&pending.file].changes.last().map(|change| change.what.clone());
    if let Some(Edit::Write { at, len, id }) = last {
        let data = content::make(id, at as u32, len as u32);
        let _ = user.vfs().write(buffered(pending.node, pending.handle, (at * content::CELL) as u64, data)).await;
    }
}
