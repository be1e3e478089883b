//! A program whose threads use one file at the same time, on one mount or several. The reference state does not track the file.

use super::bulk::{claim_ballast, create_ballast};
use super::files::on_mount;
use crate::Broken;
use crate::clients::ino_of;
use crate::cluster::name;
use crate::content::WriteId;
use crate::search::files::{Done, Stop, User, buffered, find};
use crate::search::model::{Author, site_of};
use crate::search::mounts::MOUNTS;
use crate::search::plan::Values;
use crate::search::properties::committed;
use crate::search::properties::told::Reports;
use crate::search::run::Run;
use bytes::Bytes;
use futures::future::try_join_all;
use holdfast_fs_vfs::{Error, HandleId, NodeId, OpenFlags, ReadArgs, WriteArgs};
use holdfast_objstore_base::sim::Rng;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::sleep;

struct Program<'a> {
    name: String,
    /// Each mount with its session and its count of dropped writes at the start.
    users: Vec<(User<'a>, Author, u64)>,
    has_failed: Cell<bool>,
}

pub struct Thread<'a> {
    program: &'a Program<'a>,
    pub step: &'a Values,
    pub number: usize,
    pub user: &'a User<'a>,
    pub node: NodeId,
    handle: Option<HandleId>,
    pub rng: Rng,
}

impl Drop for Thread<'_> {
    fn drop(&mut self) {
        if let Some(handle) = self.handle {
            self.user.vfs().release(handle);
        }
        self.user.vfs().forget(&[(self.node, 1)]);
    }
}

/// Spreads `count` threads over `mounts` mounts. Their file grows to at most `bytes_max`.
pub async fn run(run: &Run, step: &Values, bytes_max: u64, work: impl AsyncFn(&mut Thread<'_>) -> Done) -> Result<(), Broken> {
    on_mount(run, step, async |first| {
        let _claimed = claim_ballast(first)?;

        let (file, node, handle) = create_ballast(first).await?;
        let synced = first.call(first.vfs().fsync(handle, false)).await;
        first.vfs().release(handle);
        first.vfs().forget(&[(node, 1)]);
        synced.map_err(|error| first.fail("fsync", error))?;

        let mut users = Vec::new();
        for slot in 0..step.index("mounts").min(MOUNTS) {
            let Some(user) = run.user(step.index("mount") + slot).await.filter(|user| user.place == first.place) else { continue };
            let author = run.author(&user.mount);
            let dropped = user.vfs().dropped_writes();
            users.push((user, author, dropped));
        }
        let program = Program { name: file, users, has_failed: false.into() };

        run.with(|model, _| {
            model.last_file += 1;
            model.fragmented.insert(model.last_file, bytes_max);
        });

        let thread = async |user: &User<'_>, number: usize| {
            let parent = user.parent("ballast/").await?.0;
            let node = user.call(find(user.vfs(), parent, &program.name)).await.map_err(|error| user.fail("lookup", error))?;
            let rng = Rng::new(step.get("seed") << 8 | number as u64);
            work(&mut Thread { program: &program, step, number, user, node: node.ok_or(Stop::Skipped)?, handle: None, rng }).await
        };

        let threads = program.users.iter().cycle().take(step.index("count")).enumerate();
        try_join_all(threads.map(|(number, (user, ..))| user.perform(thread(user, number)))).await?;

        let parent = first.parent("ballast/").await?.0;
        first.call(first.vfs().unlink(parent, name(&program.name))).await.map_err(|error| first.fail("unlink", error))
    })
    .await
}

impl Thread<'_> {
    pub fn handle(&self) -> HandleId {
        self.handle.expect("the file is open")
    }

    /// Whether nothing excuses the loss of an unsynced write.
    pub fn is_intact(&self) -> bool {
        let lost = self.user.run.suspicions().lost;
        !self.program.has_failed.get()
            && self.program.users.iter().all(|(user, author, dropped)| !lost.contains(author) && user.vfs().dropped_writes() == *dropped)
    }

    pub async fn call<T>(&self, what: &str, call: impl Future<Output = Result<T, Error>>) -> Done<T> {
        let note = |event: &str| self.user.run.note(format_args!("{} {:?}: {what} {event}", self.user.mount.address, self.handle));
        note("begins");
        let result = self.user.call(Box::pin(call)).await;
        note("ends");
        result
            .inspect_err(|_| self.program.has_failed.set(true))
            .map_err(|error| self.user.fail_reporting(Reports::File(ino_of(self.node), 0), what, error))
    }

    /// Opens the file before the first call, and again before `reopens` percent of the others. Returns whether it is open for writing.
    /// A reader's mount may hold only a read delegation when the next writer begins.
    pub async fn reopen_sometimes(&mut self, writes: bool, flags: i32) -> Done<bool> {
        if self.handle.is_some() && self.rng.below(100) >= self.step.get("reopens") {
            return Ok(writes);
        }
        let (vfs, writes) = (self.user.vfs(), self.rng.below(3) > 0);
        if let Some(handle) = self.handle {
            self.call("close", vfs.flush(handle)).await?;
            self.handle = None;
            vfs.release(handle);
        }
        let flags = OpenFlags { flags: if writes { libc::O_RDWR | flags } else { libc::O_RDONLY }, kill_suidgid: false };
        self.handle = Some(self.call("open", vfs.open(self.node, flags)).await?.handle);
        Ok(writes)
    }

    pub async fn pause_sometimes(&mut self) {
        if self.rng.coin() {
            sleep(Duration::from_millis(self.rng.below(1 + self.step.get("gap")))).await;
        }
    }

    pub fn write_id(&self) -> WriteId {
        self.user.run.recorder.write_id()
    }

    /// `direct` percent of the writes bypass the page cache.
    pub fn write_args(&mut self, offset: u64, data: Bytes) -> WriteArgs {
        self.user.run.model.borrow_mut().written[site_of(self.user.place)] += data.len() as u64 + 8192;
        WriteArgs { direct: self.rng.below(100) < self.step.get("direct"), ..buffered(self.node, self.handle(), offset, data) }
    }

    pub async fn read(&self, offset: u64, len: u64) -> Done<Vec<u8>> {
        let args = ReadArgs { node: self.node, handle: self.handle(), offset, len: len as u32 };
        Ok(self.call(&format!("a read of {len} bytes at {offset}"), self.user.vfs().read(args)).await?.concat())
    }

    /// Returns whether the sync has covered every write that had returned.
    pub async fn sync(&self) -> Done<bool> {
        self.call("fsync", self.user.vfs().fsync(self.handle(), false)).await?;
        Ok(self.is_intact())
    }

    /// What a crash of all mounts would leave, if that can be read now.
    pub async fn committed(&self) -> Option<Vec<u8>> {
        committed::contents(self.user.run, self.user.place, &format!("ballast/{}", self.program.name)).await
    }
}
