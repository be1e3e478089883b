//! Threads that update the blocks of one file, like a database. Their calls overlap, also within one mount.
//!
//! Each block has one writing thread, so its values have an order. A read must show the latest value that had returned, or a later one.
//! When any thread's `fsync` returns, the same holds for the committed state.

use super::program::{self, Thread};
use crate::Broken;
use crate::content::{self, CELL, WriteId};
use crate::search::files::{CALLER, Done};
use crate::search::plan::Values;
use crate::search::run::Run;
use holdfast_fs_vfs::{Error, SetAttrArgs};
use std::cell::RefCell;
use std::ops::Range;

#[derive(Clone)]
struct Block {
    /// Every value that a call has begun to give it. 0 is a hole, or a place beyond the end of the file.
    values: Vec<WriteId>,
    /// The positions in `values` of the last call that has returned, and of the last one that a sync has covered.
    returned: usize,
    synced: usize,
}

struct Database {
    /// Of each block.
    cells: usize,
    blocks: RefCell<Vec<Block>>,
}

/// Each thread owns `blocks` blocks of `cells` cells, and makes `calls` calls.
pub async fn run(run: &Run, step: &Values) -> Result<(), Broken> {
    let blocks = vec![Block { values: vec![0], returned: 0, synced: 0 }; step.index("count") * step.index("blocks").max(1)];
    let database = Database { cells: step.index("cells").max(1), blocks: blocks.into() };
    program::run(run, step, database.offset(database.all().end), async |thread| database.work(thread).await).await
}

impl Database {
    fn offset(&self, block: usize) -> u64 {
        (block * self.cells * CELL) as u64
    }

    fn all(&self) -> Range<usize> {
        0..self.blocks.borrow().len()
    }

    /// `data` was read from the blocks in `range` after the moment `before`.
    fn judge(&self, thread: &Thread<'_>, before: &[Block], range: Range<usize>, data: &[u8], what: &str) -> Result<(), Broken> {
        let mut seen = content::read((range.start * self.cells) as u32, data).map_err(|why| ("right bytes", why))?;
        seen.resize(range.len() * self.cells, 0);
        let is_intact = thread.is_intact();
        let blocks = self.blocks.borrow();
        for (block, cells) in range.zip(seen.chunks(self.cells)) {
            let allowed = &blocks[block].values[if is_intact { before[block].returned } else { before[block].synced }..];
            if let Some(wrong) = cells.iter().find(|cell| !allowed.contains(cell)) {
                return Err(("Kept", format!("{what} has the write {wrong} in block {block}, and not one of {allowed:?}")));
            }
        }
        Ok(())
    }

    async fn work(&self, thread: &mut Thread<'_>) -> Done {
        let own = Vec::from_iter(self.all().skip(thread.number).step_by(thread.step.index("count")));
        let mut writes = false;
        for _ in 0..thread.step.get("calls").max(1) {
            writes = thread.reopen_sometimes(writes, 0).await?;
            let block = own[thread.rng.below(own.len() as u64) as usize];
            match thread.rng.below(20) {
                0..3 => self.sync(thread).await?,
                3..14 if writes => self.write(thread, block).await?,
                14 if writes => self.erase(thread, *own.last().expect("it has a block")).await?,
                _ => self.read(thread).await?,
            }
            thread.pause_sometimes().await;
        }
        self.sync(thread).await
    }

    async fn change<T>(&self, thread: &Thread<'_>, block: usize, value: WriteId, call: impl Future<Output = Result<T, Error>>) -> Done {
        self.blocks.borrow_mut()[block].values.push(value);
        thread.call(&format!("the write {value} to block {block}"), call).await?;
        self.blocks.borrow_mut()[block].returned += 1;
        Ok(())
    }

    async fn write(&self, thread: &mut Thread<'_>, block: usize) -> Done {
        let id = thread.write_id();
        let args = thread.write_args(self.offset(block), content::make(id, (block * self.cells) as u32, self.cells as u32));
        self.change(thread, block, id, thread.user.vfs().write(args)).await
    }

    /// Cuts off the file's last block, or punches another one.
    async fn erase(&self, thread: &Thread<'_>, block: usize) -> Done {
        let vfs = thread.user.vfs();
        if block + 1 == self.all().end {
            let args = SetAttrArgs { size: Some(self.offset(block)), handle: Some(thread.handle()), ..SetAttrArgs::default() };
            return self.change(thread, block, 0, vfs.setattr(CALLER, thread.node, args)).await;
        }
        let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
        self.change(thread, block, 0, vfs.fallocate(thread.handle(), mode, self.offset(block), self.offset(1))).await
    }

    async fn read(&self, thread: &mut Thread<'_>) -> Done {
        let first = thread.rng.below(self.all().end as u64) as usize;
        let range = first..self.all().end.min(first + 1 + thread.rng.below(8) as usize);
        let before = self.blocks.borrow().clone();
        let data = thread.read(self.offset(first), self.offset(range.len())).await?;
        Ok(self.judge(thread, &before, range, &data, "a read")?)
    }

    async fn sync(&self, thread: &Thread<'_>) -> Done {
        let before = self.blocks.borrow().clone();
        if !thread.sync().await? {
            return Ok(());
        }
        for (block, earlier) in self.blocks.borrow_mut().iter_mut().zip(&before) {
            block.synced = block.synced.max(earlier.returned);
        }
        if let Some(data) = thread.committed().await {
            thread.user.run.count("overlapping syncs judged");
            self.judge(thread, &before, self.all(), &data, "after fsync, the committed file")?;
        }
        Ok(())
    }
}
