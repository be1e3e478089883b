//! Threads that append records to one log file, on one mount or several.
//!
//! No record appears twice. A read shows every record that had returned, whole and after those that had returned before it began.
//! When any thread's `fsync` returns, the same holds for the committed state. After a loss, it holds for the synced records.

use super::program::{self, Thread};
use crate::Broken;
use crate::content::{self, CELL, WriteId};
use crate::search::files::{Done, Stop};
use crate::search::plan::Values;
use crate::search::run::Run;
use holdfast_fs_vfs::WriteArgs;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// One call reads the whole log.
const LOG_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
struct Log {
    /// Of each record. A record has the cells that a write to the start of a file would have.
    cells: usize,
    /// For each append that has begun, the number of those that had returned.
    begun: RefCell<BTreeMap<WriteId, usize>>,
    returned: RefCell<Vec<WriteId>>,
    /// So many of `returned` are covered by a sync.
    synced: Cell<usize>,
}

/// Each thread makes `calls` calls. Its records have `cells` cells.
pub async fn run(run: &Run, step: &Values) -> Result<(), Broken> {
    let log = Log { cells: step.index("cells").max(1), ..Log::default() };
    program::run(run, step, LOG_BYTES_MAX as u64, async |thread| log.work(thread).await).await
}

impl Log {
    /// The position of each whole record, in cells.
    fn records(&self, data: &[u8]) -> Result<BTreeMap<WriteId, usize>, Broken> {
        let mut records = BTreeMap::new();
        for at in 0..data.len() / CELL {
            let Some(record) = data.get(at * CELL..(at + self.cells) * CELL) else { break };
            let id = WriteId::from_le_bytes(record[..4].try_into().expect("four bytes"));
            let is_whole =
                id != 0 && content::read(0, &record[..CELL]).is_ok() && record == content::make(id, 0, self.cells as u32).as_ref();
            if is_whole && records.insert(id, at).is_some() {
                return Err(("Kept", format!("the log has the record {id} twice")));
            }
        }
        Ok(records)
    }

    /// `data` was read after the moment `before`. Returns the number of its records.
    fn judge(&self, thread: &Thread<'_>, before: (usize, usize), data: &[u8], what: &str) -> Result<usize, Broken> {
        let (records, returned, begun) = (self.records(data)?, self.returned.borrow(), self.begun.borrow());
        let promised = &returned[..if thread.is_intact() { before.0 } else { before.1 }];
        if let Some(id) = promised.iter().find(|id| !records.contains_key(id)) {
            return Err(("Kept", format!("{what} lacks the record {id}; it has {records:?}")));
        }
        for id in promised {
            if let Some(earlier) = returned[..begun[id]].iter().find(|earlier| records[earlier] > records[id]) {
                return Err(("Ordered", format!("{what} has the record {id} before the earlier record {earlier}")));
            }
        }
        Ok(records.len())
    }

    /// Only the committed state may have gaps: an unsynced direct append can be committed before a buffered one.
    async fn read(&self, thread: &Thread<'_>) -> Done {
        let before = self.moment();
        let data = thread.read(0, LOG_BYTES_MAX as u64).await?;
        let count = self.judge(thread, before, &data, "a read")?;
        if thread.is_intact() && data.len() / CELL >= (count + 1) * self.cells {
            return Err(Stop::Broken(("Kept", format!("a read has {} bytes, but only {count} records", data.len()))));
        }
        Ok(())
    }

    /// The numbers of returned and of synced records.
    fn moment(&self) -> (usize, usize) {
        (self.returned.borrow().len(), self.synced.get())
    }

    async fn work(&self, thread: &mut Thread<'_>) -> Done {
        let mut writes = false;
        for _ in 0..thread.step.get("calls").max(1) {
            writes = thread.reopen_sometimes(writes, libc::O_APPEND).await?;
            let has_room = (self.begun.borrow().len() + 1) * self.cells * CELL <= LOG_BYTES_MAX;
            match thread.rng.below(20) {
                0..2 => self.sync(thread).await?,
                2..17 if writes && has_room => self.append(thread).await?,
                _ => self.read(thread).await?,
            }
            thread.pause_sometimes().await;
        }
        self.sync(thread).await
    }

    async fn append(&self, thread: &mut Thread<'_>) -> Done {
        let (id, earlier) = (thread.write_id(), self.returned.borrow().len());
        // The kernel passes the size that it knows, which may be out of date.
        let args = thread.write_args((earlier * self.cells * CELL) as u64, content::make(id, 0, self.cells as u32));
        self.begun.borrow_mut().insert(id, earlier);
        thread.call(&format!("the append {id}"), thread.user.vfs().write(WriteArgs { append: true, ..args })).await?;
        self.returned.borrow_mut().push(id);
        Ok(())
    }

    async fn sync(&self, thread: &Thread<'_>) -> Done {
        let before = self.moment();
        if !thread.sync().await? {
            return Ok(());
        }
        self.synced.set(self.synced.get().max(before.0));
        if let Some(data) = thread.committed().await {
            thread.user.run.count("synced logs judged");
            self.judge(thread, before, &data, "after fsync, the committed log")?;
        }
        Ok(())
    }
}
