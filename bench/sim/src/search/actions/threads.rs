//! A program with several threads on one file, like a database. Its calls overlap, also within one mount.
//!
//! Each block has one writing thread, so its values have an order. A read must show the latest value that had returned, or a later one.
//! When any thread's `fsync` returns, the same holds for the committed state.

use super::bulk::{claim_ballast, create_ballast};
use super::files::on_mount;
use crate::Broken;
use crate::cluster::name;
use crate::content::{self, CELL, WriteId};
use crate::search::files::{CALLER, Done, Stop, User, buffered, find};
use crate::search::model::{Author, site_of};
use crate::search::mounts::MOUNTS;
use crate::search::plan::Values;
use crate::search::properties::committed;
use crate::search::run::Run;
use futures::future::try_join_all;
use holdfast_fs_vfs::{Error, HandleId, NodeId, OpenFlags, ReadArgs, SetAttrArgs, WriteArgs};
use holdfast_objstore_base::sim::Rng;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::time::Duration;
use tokio::time::sleep;

#[derive(Clone)]
struct Block {
    /// Every value that a call has begun to give it. 0 is a hole, or a place beyond the end of the file.
    values: Vec<WriteId>,
    /// The positions in `values` of the last call that has returned, and of the last one that a sync has covered.
    returned: usize,
    synced: usize,
}

struct Program<'a> {
    run: &'a Run,
    step: &'a Values,
    name: String,
    /// Each mount with its session and its count of dropped writes at the start.
    users: Vec<(User<'a>, Author, u64)>,
    blocks: RefCell<Vec<Block>>,
    has_failed: Cell<bool>,
}

struct Thread<'a> {
    program: &'a Program<'a>,
    user: &'a User<'a>,
    node: NodeId,
    handle: Option<HandleId>,
    rng: Rng,
}

impl Drop for Thread<'_> {
    fn drop(&mut self) {
        if let Some(handle) = self.handle {
            self.user.vfs().release(handle);
        }
        self.user.vfs().forget(&[(self.node, 1)]);
    }
}

/// `count` threads are spread over `mounts` mounts. Each owns `blocks` blocks of `cells` cells, and makes `calls` calls.
pub async fn run(run: &Run, step: &Values) -> Result<(), Broken> {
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
        let blocks = vec![Block { values: vec![0], returned: 0, synced: 0 }; step.index("count") * step.index("blocks").max(1)];
        let program = Program { run, step, name: file, users, blocks: blocks.into(), has_failed: false.into() };
        run.with(|model, _| {
            model.last_file += 1;
            model.fragmented.insert(model.last_file, program.offset(program.all().end));
        });
        let threads = program.users.iter().cycle().take(step.index("count")).enumerate();
        try_join_all(threads.map(|(number, (user, ..))| user.perform(program.thread(user, number)))).await?;
        let parent = first.parent("ballast/").await?.0;
        first.call(first.vfs().unlink(parent, name(&program.name))).await.map_err(|error| first.fail("unlink", error))
    })
    .await
}

impl Program<'_> {
    fn cells(&self) -> usize {
        self.step.index("cells").max(1)
    }

    fn offset(&self, block: usize) -> u64 {
        (block * self.cells() * CELL) as u64
    }

    fn all(&self) -> Range<usize> {
        0..self.blocks.borrow().len()
    }

    /// Whether nothing excuses the loss of an unsynced write.
    fn is_intact(&self) -> bool {
        let lost = self.run.suspicions().lost;
        !self.has_failed.get()
            && self.users.iter().all(|(user, author, dropped)| !lost.contains(author) && user.vfs().dropped_writes() == *dropped)
    }

    /// `data` was read from the blocks in `range` after the moment `before`.
    fn judge(&self, before: &[Block], range: Range<usize>, data: &[u8], what: &str) -> Result<(), Broken> {
        let mut seen = content::read((range.start * self.cells()) as u32, data).map_err(|why| ("right bytes", why))?;
        seen.resize(range.len() * self.cells(), 0);
        let is_intact = self.is_intact();
        let blocks = self.blocks.borrow();
        for (block, cells) in range.zip(seen.chunks(self.cells())) {
            let allowed = &blocks[block].values[if is_intact { before[block].returned } else { before[block].synced }..];
            if let Some(wrong) = cells.iter().find(|cell| !allowed.contains(cell)) {
                return Err(("Kept", format!("{what} has the write {wrong} in block {block}, and not one of {allowed:?}")));
            }
        }
        Ok(())
    }

    async fn thread(&self, user: &User<'_>, number: usize) -> Done {
        let parent = user.parent("ballast/").await?.0;
        let node = user.call(find(user.vfs(), parent, &self.name)).await.map_err(|error| user.fail("lookup", error))?;
        let rng = Rng::new(self.step.get("seed") << 8 | number as u64);
        let mut thread = Thread { program: self, user, node: node.ok_or(Stop::Skipped)?, handle: None, rng };
        let own = Vec::from_iter(self.all().skip(number).step_by(self.step.index("count")));
        // A reader's mount may hold only a read delegation when the next writer begins.
        let mut writes = false;
        for _ in 0..self.step.get("calls") {
            if thread.handle.is_none() || thread.rng.below(100) < self.step.get("reopens") {
                writes = thread.rng.below(3) > 0;
                thread.reopen(writes).await?;
            }
            let block = own[thread.rng.below(own.len() as u64) as usize];
            match thread.rng.below(20) {
                0..3 => thread.sync().await?,
                3..14 if writes => thread.write(block).await?,
                14 if writes => thread.erase(*own.last().expect("it has a block")).await?,
                _ => thread.read().await?,
            }
            if thread.rng.coin() {
                sleep(Duration::from_millis(thread.rng.below(1 + self.step.get("gap")))).await;
            }
        }
        if thread.handle.is_some() { thread.sync().await } else { Ok(()) }
    }
}

impl Thread<'_> {
    fn handle(&self) -> HandleId {
        self.handle.expect("the file is open")
    }

    async fn call<T>(&self, what: &str, call: impl Future<Output = Result<T, Error>>) -> Done<T> {
        let note = |event: &str| self.program.run.note(format_args!("{} {:?}: {what} {event}", self.user.mount.address, self.handle));
        note("begins");
        let result = self.user.call(Box::pin(call)).await;
        note("ends");
        result.inspect_err(|_| self.program.has_failed.set(true)).map_err(|error| self.user.fail(what, error))
    }

    async fn reopen(&mut self, writes: bool) -> Done {
        let vfs = self.user.vfs();
        if let Some(handle) = self.handle {
            self.call("close", vfs.flush(handle)).await?;
            self.handle = None;
            vfs.release(handle);
        }
        let flags = OpenFlags { flags: if writes { libc::O_RDWR } else { libc::O_RDONLY }, kill_suidgid: false };
        self.handle = Some(self.call("open", vfs.open(self.node, flags)).await?.handle);
        Ok(())
    }

    async fn change<T>(&self, block: usize, value: WriteId, call: impl Future<Output = Result<T, Error>>) -> Done {
        self.program.blocks.borrow_mut()[block].values.push(value);
        self.call(&format!("the write {value} to block {block}"), call).await?;
        self.program.blocks.borrow_mut()[block].returned += 1;
        Ok(())
    }

    async fn write(&mut self, block: usize) -> Done {
        let program = self.program;
        let id = program.run.recorder.write_id();
        let data = content::make(id, (block * program.cells()) as u32, program.cells() as u32);
        program.run.model.borrow_mut().written[site_of(self.user.place)] += data.len() as u64 + 8192;
        let direct = self.rng.below(100) < program.step.get("direct");
        let args = WriteArgs { direct, ..buffered(self.node, self.handle(), program.offset(block), data) };
        self.change(block, id, self.user.vfs().write(args)).await
    }

    /// Cuts off the file's last block, or punches another one.
    async fn erase(&self, block: usize) -> Done {
        let program = self.program;
        if block + 1 == program.all().end {
            let args = SetAttrArgs { size: Some(program.offset(block)), handle: self.handle, ..SetAttrArgs::default() };
            return self.change(block, 0, self.user.vfs().setattr(CALLER, self.node, args)).await;
        }
        let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
        self.change(block, 0, self.user.vfs().fallocate(self.handle(), mode, program.offset(block), program.offset(1))).await
    }

    async fn read(&mut self) -> Done {
        let program = self.program;
        let first = self.rng.below(program.all().end as u64) as usize;
        let range = first..program.all().end.min(first + 1 + self.rng.below(8) as usize);
        let before = program.blocks.borrow().clone();
        let args =
            ReadArgs { node: self.node, handle: self.handle(), offset: program.offset(first), len: program.offset(range.len()) as u32 };
        let data = self.call(&format!("a read of {range:?}"), self.user.vfs().read(args)).await?.concat();
        Ok(program.judge(&before, range, &data, "a read")?)
    }

    async fn sync(&self) -> Done {
        let program = self.program;
        let before = program.blocks.borrow().clone();
        self.call("fsync", self.user.vfs().fsync(self.handle(), false)).await?;
        if !program.is_intact() {
            return Ok(());
        }
        for (block, earlier) in program.blocks.borrow_mut().iter_mut().zip(&before) {
            block.synced = block.synced.max(earlier.returned);
        }
        if let Some(data) = committed::contents(program.run, self.user.place, &format!("ballast/{}", program.name)).await {
            program.run.count("overlapping syncs judged");
            program.judge(&before, program.all(), &data, "after fsync, the committed file")?;
        }
        Ok(())
    }
}
