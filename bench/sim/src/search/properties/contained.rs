//! Contained: while one mount waits for space, reaches no OSD or is cut off, every call that does not touch its changes ends within a lease.
//! Background work in other buckets goes on.
//!
//! The step has two mounts and a directory of its own, so it knows the hindered mount's changes. It deletes all its files at the end.

use super::space::may_be_full;
use crate::cluster::name;
use crate::content::{self, CELL};
use crate::search::files::{CALLER, find, read_all};
use crate::search::model::Place;
use crate::search::mounts::Mount;
use crate::search::plan::Values;
use crate::search::run::Run;
use crate::search::site::{PATIENCE, poll};
use crate::{Broken, stuck};
use bytes::Bytes;
use holdfast_fs_vfs::{CreateArgs, DirItem, Error, MknodArgs, NodeId, OpenFlags, ROOT, RenameArgs, Vfs, WriteArgs};
use holdfast_objstore_proto::meta::Kind;
use holdfast_objstore_s3::request;
use s3s::S3;
use s3s::dto::{DeleteObjectInput, HeadObjectInput, ListObjectsV2Input};
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const JUDGED: &str = "calls beside a hindered mount";

/// A shorter lease does not shorten the time in which a mount must answer a recall.
const RECALL_TIME: Duration = Duration::from_secs(10);
/// For the eviction's commit, and for the call itself.
const SLACK: Duration = Duration::from_secs(4);
/// No other step uses this interval.
const SCHEDULE: Duration = Duration::from_secs(3);
const FLAT: Place = 2;
const OLD_FILES: usize = 6;
/// Too long to travel inside a batch.
const NEW_CELLS: u32 = (100 << 10) / CELL as u32;
/// The hindered mount changes names in the first directory, and has only committed changes in the second.
const DIRECTORIES: [&str; 2] = ["beside", "apart"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hindrance {
    NoSpace,
    NoOsds,
    /// Only for a remote mount.
    CutOff,
}

struct Scene<'a> {
    run: &'a Run,
    step: &'a Values,
    hindrance: Hindrance,
    hindered: Rc<Mount>,
    other: Rc<Mount>,
    /// From the bucket's root to the parent of [`DIRECTORIES`].
    path: [String; 2],
}

pub async fn hinder(run: &Run, step: &Values) -> Result<(), Broken> {
    super::settle(run, true).await?;
    let place = run.settings.index("place");
    let is_plain = run.model.borrow().buckets.get(&place).is_some_and(|bucket| !bucket.is_flat && !bucket.is_replica && !bucket.has_quota);
    if !is_plain || run.excuses.has_causes() || run.is_small(0) || may_be_full(run, 0) {
        return Ok(());
    }

    let (hindered, other) = (run.start_mount(place).await, run.start_mount(place).await);
    let (hindered, other) = hindered.zip(other).ok_or_else(|| stuck("a mount does not start"))?;
    let hindrance = match step.get("how") {
        0 => Hindrance::NoSpace,
        2 if run.site(0).world().is_some() => Hindrance::CutOff,
        _ => Hindrance::NoOsds,
    };
    let path = ["spare".to_string(), format!("hindered{}", hindered.number)];
    let scene = Scene { run, step, hindrance, hindered, other, path };

    Box::pin(scene.play()).await.map_err(|(promise, why)| (promise, format!("beside a mount with {hindrance:?}: {why}")))?;
    // The end of a session that has lost writes reaches the other mounts later.
    super::settle(run, false).await
}

impl Scene<'_> {
    async fn play(&self) -> Result<(), Broken> {
        let beside = self.make_old_files().await.map_err(stuck)?;
        sleep(Duration::from_secs(self.step.get("idle"))).await;
        if self.step.is("contend") {
            self.contend(beside).await.map_err(stuck)?;
        }

        // A mount without a reservation stores its data before it answers, and then has no waiting change.
        self.set_hindered(self.hindrance != Hindrance::CutOff);
        let is_queued = timeout(SLACK, self.queue_changes(beside)).await == Ok(Ok(()));
        self.set_hindered(true);
        sleep(Duration::from_millis(self.step.get("ms"))).await;

        if is_queued {
            Box::pin(self.judge()).await?;
            self.delete_waiting_file(beside).await?;
        }
        self.set_hindered(false);
        self.clean_up().await
    }

    fn set_hindered(&self, is_hindered: bool) {
        let mount = &self.hindered;
        match (self.hindrance, self.run.site(0).world()) {
            (Hindrance::NoSpace, _) => mount.tap.shortages.store(is_hindered.into(), Ordering::Relaxed),
            (Hindrance::CutOff, Some(world)) if is_hindered => world.network.isolate(&mount.address),
            (Hindrance::CutOff, Some(world)) => world.network.rejoin(&mount.address),
            _ => mount.objects.hang(is_hindered),
        }
    }

    /// Creates what is missing of the path.
    async fn enter(&self, vfs: &Vfs, last: Option<&str>) -> Result<NodeId, Error> {
        let mut dir = ROOT;
        for entry in self.path.iter().map(String::as_str).chain(last) {
            dir = match find(vfs, dir, entry).await? {
                Some(found) => found,
                None => make(vfs, dir, entry, Kind::Dir).await?,
            };
        }
        Ok(dir)
    }

    async fn save(&self, vfs: &Vfs, parent: NodeId, entry: &str, cells: u32) -> Result<(), Error> {
        {
            let model = &mut *self.run.model.borrow_mut();
            model.written[0] += u64::from(cells) * CELL as u64 + 8192;
            model.unreferenced += u64::from(cells) * CELL as u64;
        }

        let open = OpenFlags { flags: libc::O_WRONLY, kill_suidgid: false };
        let made = vfs.create(CALLER, CreateArgs { parent, name: name(entry), mode: 0o644, open }).await?;
        let (node, handle, data) = (made.entry.attr.node, made.open.handle, content::make(self.run.recorder.write_id(), 0, cells));
        let write =
            WriteArgs { node, handle, offset: 0, data, append: false, direct: false, sync: false, kill_suidgid: false, from_cache: false };
        let saved = async { vfs.write(write).await.and(vfs.flush(handle).await) }.await;

        vfs.release(handle);
        vfs.forget(&[(node, 1)]);
        saved
    }

    /// Returns the directory `beside`.
    async fn make_old_files(&self) -> Result<NodeId, Error> {
        let vfs = &self.hindered.vfs;
        for directory in DIRECTORIES {
            let dir = self.enter(vfs, Some(directory)).await?;
            for number in 0..OLD_FILES {
                self.save(vfs, dir, &format!("old{number}"), 1).await?;
            }
        }

        vfs.syncfs().await?;
        self.enter(vfs, Some(DIRECTORIES[0])).await
    }

    /// Leaves both mounts with a share of the directory.
    async fn contend(&self, beside: NodeId) -> Result<(), Error> {
        let theirs = self.enter(&self.other.vfs, Some(DIRECTORIES[0])).await?;
        for number in 0..6 {
            make(&self.other.vfs, theirs, &format!("theirs{number}"), Kind::File).await?;
            make(&self.hindered.vfs, beside, &format!("own{number}"), Kind::File).await?;
        }
        Ok(())
    }

    async fn queue_changes(&self, beside: NodeId) -> Result<(), Error> {
        let vfs = &self.hindered.vfs;
        self.save(vfs, beside, "new", NEW_CELLS).await?;

        match self.step.get("then") {
            0 => Ok(()),
            1 => make(vfs, beside, "sub", Kind::Dir).await.map(drop),
            2 => vfs.unlink(beside, name("old0")).await,
            _ => vfs.rename(RenameArgs { parent: beside, name: name("old0"), new_parent: beside, new_name: name("moved"), flags: 0 }).await,
        }
    }

    fn limit(&self) -> Duration {
        let lease = self.run.site(0).setup.lease.unwrap_or_else(|| holdfast_meta_server::Config::default().session_lease);
        lease.max(RECALL_TIME) + SLACK
    }

    async fn in_time<T, E: Debug>(&self, what: &str, call: impl Future<Output = Result<T, E>>) -> Result<T, Broken> {
        self.run.count(JUDGED);
        match timeout(self.limit(), Box::pin(call)).await {
            Ok(answer) => answer.map_err(|error| ("Contained", format!("{what} fails: {error:?}"))),
            Err(_) => Err(("Contained", format!("{what} does not end within {:?}", self.limit()))),
        }
    }

    /// With `waiter`, a call that does touch the changes waits meanwhile.
    async fn judge(&self) -> Result<(), Broken> {
        let waiter = async {
            if self.step.is("waiter")
                && let Ok(dir) = self.enter(&self.other.vfs, Some(DIRECTORIES[0])).await
            {
                let _ = find(&self.other.vfs, dir, "new").await;
            }
            std::future::pending().await
        };
        let calls = async {
            let mut rng = self.step.rng();
            let mut calls = Vec::from_iter((0..7).flat_map(|call| DIRECTORIES.map(|directory| (call, directory))));
            while !calls.is_empty() {
                let (call, directory) = calls.swap_remove(rng.below(calls.len() as u64) as usize);
                if call < 4 { self.call_mount(call, directory).await? } else { self.call_s3(call, directory).await? }
            }
            Ok(())
        };
        let all = async { futures::future::try_join(self.judge_schedules(), calls).await.map(drop) };

        tokio::select! {
            biased;
            never = waiter => never,
            judged = all => judged,
        }
    }

    async fn call_mount(&self, call: u64, directory: &str) -> Result<(), Broken> {
        let vfs = &*self.other.vfs;
        let dir = self.in_time(&format!("the path to {directory}"), self.enter(vfs, Some(directory))).await?;

        match call {
            0 => {
                let names = self.in_time(&format!("a listing of {directory}"), list(vfs, dir)).await?;
                let has_new = directory == DIRECTORIES[0] && self.hindrance != Hindrance::CutOff;
                if !names.contains(&name("old1")) || has_new && !names.contains(&name("new")) {
                    return Err(("Contained", format!("{directory} lists only {names:?}")));
                }
            }
            1 => {
                let read = async {
                    let node = find(vfs, dir, "old1").await?.ok_or(Error::NotFound)?;
                    let handle = vfs.open(node, OpenFlags { flags: libc::O_RDONLY, kill_suidgid: false }).await?.handle;
                    read_all(vfs, node, handle).await.inspect(|_| vfs.release(handle))
                };
                let cells = self.in_time(&format!("a read in {directory}"), read).await??;
                if cells.len() != 1 {
                    return Err(("Contained", format!("an old file in {directory} has {} cells", cells.len())));
                }
            }
            2 => self.in_time(&format!("an unlink in {directory}"), vfs.unlink(dir, name("old2"))).await?,
            _ => {
                self.in_time(&format!("a synced save in {directory}"), async {
                    self.save(vfs, dir, "other", 1).await.and(vfs.syncfs().await)
                })
                .await?
            }
        }
        Ok(())
    }

    async fn call_s3(&self, call: u64, directory: &str) -> Result<(), Broken> {
        let gateway = self.run.gateway(0).await.ok_or_else(|| stuck("the gateway does not start"))?;
        let bucket = self.run.model.borrow().buckets[&self.other.place].name.clone();
        let (s3, prefix) = (gateway.door.operations(), format!("{}/{directory}/old", self.path.join("/")));

        match call {
            4 => {
                let head = HeadObjectInput { bucket, key: format!("{prefix}3"), ..Default::default() };
                self.in_time(&format!("a HEAD in {directory}"), s3.head_object(request(head))).await.map(drop)
            }
            5 => {
                let delete = DeleteObjectInput { bucket, key: format!("{prefix}4"), ..Default::default() };
                self.in_time(&format!("a DELETE in {directory}"), s3.delete_object(request(delete))).await.map(drop)
            }
            _ => {
                let list = ListObjectsV2Input { bucket, prefix: Some(format!("{prefix}5")), ..Default::default() };
                self.in_time(&format!("an S3 listing in {directory}"), s3.list_objects_v2(request(list))).await.map(drop)
            }
        }
    }

    /// The schedule of the mount's own bucket may wait. That of another bucket must take two snapshots.
    async fn judge_schedules(&self) -> Result<(), Broken> {
        let (Some(own), Some(other)) = (self.run.primary_name(self.other.place), self.run.primary_name(FLAT)) else { return Ok(()) };
        let service = self.run.site(0).leader().await?.service.clone();
        let scheduled = |bucket: &Bytes| {
            let all = service.snapshots(bucket).unwrap_or_default().into_iter();
            Vec::from_iter(all.filter(|snapshot| snapshot.every_ns == Some(SCHEDULE.as_nanos() as i64)).map(|snapshot| snapshot.name))
        };

        self.run.model.borrow_mut().freezes += 2;
        for bucket in [&own, &other] {
            service.schedule_snapshots(bucket, SCHEDULE, Some(2 * SCHEDULE)).await.map_err(stuck)?;
        }
        let taken = poll(self.limit(), || (scheduled(&other).len() >= 2).then_some(())).await;
        taken.ok_or(("Contained", "the snapshot schedule of another bucket has stopped".to_string()))?;

        for bucket in [&own, &other] {
            service.schedule_snapshots(bucket, SCHEDULE, None).await.map_err(stuck)?;
            for snapshot in scheduled(bucket) {
                // A replica may keep it. The end of the run deletes what is left.
                let _ = service.delete_snapshot(bucket, &snapshot).await;
            }
        }
        Ok(())
    }

    /// With `delete`, this must end a wait for space, unless the file becomes a version.
    async fn delete_waiting_file(&self, beside: NodeId) -> Result<(), Broken> {
        let is_versioned = !self.run.model.borrow().versioned.is_empty();
        if !self.step.is("delete") || self.hindrance != Hindrance::NoSpace || is_versioned {
            return Ok(());
        }

        let vfs = &self.hindered.vfs;
        self.in_time("the unlink of the waiting file", vfs.unlink(beside, name("new"))).await?;
        let ended = poll(self.limit(), || (!vfs.awaits_space() && !vfs.has_unsynced()).then_some(())).await;
        ended.ok_or(("Contained", "the wait goes on although its file is deleted".to_string()))
    }

    /// Only a mount that was cut off may have lost anything.
    async fn clean_up(&self) -> Result<(), Broken> {
        let may_lose = self.hindrance == Hindrance::CutOff;
        self.run.model.borrow_mut().has_cut_off_writer = true;
        let ended = timeout(PATIENCE, self.hindered.vfs.shutdown()).await.map_err(|_| stuck("the hindered mount does not stop"))?;
        self.hindered.access.end();
        if !may_lose && ended.is_err() {
            return Err(("Contained", format!("the hindered mount has lost writes: {ended:?}")));
        }

        let vfs = &*self.other.vfs;
        let remove = async {
            let top = self.enter(vfs, None).await?;
            for directory in DIRECTORIES {
                let dir = self.enter(vfs, Some(directory)).await?;
                for entry in list(vfs, dir).await? {
                    if entry == "sub" { vfs.rmdir(dir, entry).await? } else { vfs.unlink(dir, entry).await? }
                }
                vfs.rmdir(top, name(directory)).await?;
            }
            vfs.shutdown().await
        };
        remove.await.map_err(|error| stuck(format!("the files cannot be deleted: {error}")))?;
        self.other.access.end();
        Ok(())
    }
}

async fn make(vfs: &Vfs, parent: NodeId, entry: &str, kind: Kind) -> Result<NodeId, Error> {
    Ok(vfs.mknod(CALLER, MknodArgs { parent, name: name(entry), kind, mode: 0o755, rdev: 0 }).await?.attr.node)
}

async fn list(vfs: &Vfs, dir: NodeId) -> Result<BTreeSet<Bytes>, Error> {
    let mut names = BTreeSet::new();
    let mut fill = |item: &DirItem| {
        names.extend((item.name != "." && item.name != "..").then(|| item.name.clone()));
        true
    };

    vfs.readdir(dir, 0, &mut fill).await?;
    Ok(names)
}
