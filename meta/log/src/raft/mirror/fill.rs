//! Making a copy whole from what is in memory, while records go on.
//!
//! A filling is a run of records that a reader of the copy ends up with the same state after, whatever the copy held before:
//! all before is void, purged entries that are held for their bytes, the purge point with vote and stamp, the entries behind it. What is written meanwhile follows in order.
//!
//! What always holds: the copy counts only once all of the filling is on stable media; what it held before is told apart by its
//! records' names, so a filling cut short is never believed.

use super::folders::Folder;
use super::member::{Member, Record};
use super::rules::Event;
use super::set::{FILE, Place};
use crate::raft::layout::{self, Key};
use crate::raft::record::{self, ENTRY_OVERHEAD, Entries, Purge, StoredEntry, kind};
use crate::raft::store::RECORD_BYTES_MAX;
use crate::raft::types::{Payload, RaftEntry};
use crate::raft::wal::{State, Wal};
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_osd::log::{self, Append, Blocking, Log, Recovered, Visitor};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Bytes of a record that repeats entries, about: records of any size fit into a segment, and several of these.
pub fn batch_bytes(segment_bytes: u64) -> usize {
    RECORD_BYTES_MAX.min(segment_bytes as usize / 8)
}

/// How long a device may take to make an empty copy: another is asked then.
const MAKING_MAX: Duration = Duration::from_secs(30);

/// There is none in a log that was just made.
struct Nothing;

impl Visitor for Nothing {
    fn checkpoint(&mut self, _: u64, _: bytes::Bytes) -> Result<(), String> {
        Err("a new log holds a checkpoint".into())
    }
    fn record(&mut self, _: Recovered<'_>) -> Result<(), String> {
        Err("a new log holds a record".into())
    }
}

impl Wal {
    /// Fills the copy at `place` and tells how it went.
    pub async fn fill(self: Arc<Self>, place: Place) {
        let event = match self.clone().try_fill(place).await {
            Ok(true) => Event::Filled(place),
            Ok(false) => return,
            Err(why) => {
                failpoint::reached("wal.fill_failed");
                tracing::warn!(copy = %self.mirrors.folders.dir(place).display(), %why, "a copy of the metadata log could not be filled");
                self.refuse(place, why);
                Event::Failed(place)
            }
        };
        self.tell(event);
    }

    /// Whether it was filled; not, if it was left out meanwhile.
    async fn try_fill(self: Arc<Self>, place: Place) -> Result<bool, String> {
        let member = self.empty_copy(place).await?;
        tracing::info!(copy = %member.dir.display(), "filling a copy of the metadata log");
        let epoch = self.epoch();
        let batch_bytes = batch_bytes(self.mirrors.log.segment_bytes);
        let before = member.newest_life();
        let last = {
            // One moment: what is written from here on is handed over behind the filling.
            let s = self.state.lock();
            let key = Key { epoch, number: s.number };
            let mut put = 0;
            let now_ns = self.clock.boot_ns();
            filling(&s, batch_bytes, |kind, body, index_max| {
                let append = layout::pack(kind, key, index_max, body);
                let bytes = append.meta.len() as u64 + append.payload.len() as u64;
                member.queue(Record { number: key.number, append, index_max, bytes }, now_ns);
                put += 1;
            });
            self.mirrors.members.lock().insert(place, member.clone());
            member.ended() + put
        };
        member.run_queue(&self);
        let (late_ns, late_bytes) = (self.mirrors.config.late_after.as_nanos() as u64, self.mirrors.config.late_bytes);
        let (mut whole_ns, mut old) = (None, Some(before));
        // Each flush tells; what is lost is told too, by its own way.
        loop {
            let changed = self.mirrors.filled.notified();
            if member.ended() >= last {
                if let Some(before) = old.take() {
                    // What it held before, or each time that it is late would take as much room again.
                    member.void(before);
                    member.give_back(&self, 0, before);
                }
                // What was written meanwhile is to be there too, but for little, or it would be late at once. One that does not catch up soon is.
                let (now, lag) = (self.clock.boot_ns(), member.lag(0));
                let open_ns = lag.oldest.map_or(0, |(_, since)| now.saturating_sub(since));
                let abreast = open_ns < late_ns / 2 && lag.bytes <= late_bytes / 2;
                if abreast || now.saturating_sub(*whole_ns.get_or_insert(now)) > late_ns {
                    return Ok(true);
                }
            }
            if let Some(why) = member.log.failure() {
                return Err(why);
            }
            if self.is_broken() || !self.is_member(&member) {
                return Ok(false);
            }
            changed.await;
        }
    }

    /// A copy that gets records from now on, and whose own are void: one of this run that was left out, or one made anew.
    async fn empty_copy(&self, place: Place) -> Result<Arc<Member>, String> {
        if let Some(member) = self.mirrors.dropped.lock().remove(&place) {
            // Its log is still open, and the only one that may write there.
            member.reopen();
            return Ok(member);
        }
        let folder = self.mirrors.folders.get(place).ok_or("it has no folder")?;
        // Another than any of a log that was made with this seed, which begin behind it.
        let nth = self.mirrors.made.fetch_add(1, Ordering::Relaxed) + 1;
        let id = self.mirrors.seed.wrapping_add(u128::from(nth) << 16 | u128::from(place));
        let making = Arc::new(());
        {
            let mut all = self.mirrors.making.lock();
            // What an earlier one still does would come over this one.
            if all.get(&place).is_some_and(|earlier| earlier.strong_count() > 0) {
                return Err("its device has not answered an earlier attempt yet".into());
            }
            all.insert(place, Arc::downgrade(&making));
        }
        let made = make(&self.mirrors.disk, &folder, id, &self.mirrors.log, making);
        let log = match self.mirrors.log.blocking {
            Blocking::Here => made.await,
            Blocking::Pool => tokio::time::timeout(MAKING_MAX, made).await.unwrap_or_else(|_| Err("its device does not answer".into())),
        }?;
        Ok(Member::new(place, folder.dir, log, Default::default(), 0))
    }
}

/// Makes an empty log in a folder and opens it. What a copy there held is given up: it counts no more, and only whole can it be believed again.
/// `making` is held as long as its device is asked for it.
async fn make(disk: &Arc<dyn Disk>, folder: &Folder, id: u128, config: &log::Config, making: Arc<()>) -> Result<Log, String> {
    let (d, at, c) = (disk.clone(), folder.clone(), config.clone());
    let format = move || {
        let _making = making;
        // Else it would be made on the device that the folder's was mounted on.
        if !at.is_there(&*d) {
            return Err("its folder is not there".to_string());
        }
        format_anew(&*d, &at.dir, id, &c)
    };
    match config.blocking {
        Blocking::Here => format(),
        Blocking::Pool => tokio::task::spawn_blocking(format).await.unwrap_or_else(|e| Err(e.to_string())),
    }?;
    Log::open(disk.clone(), &folder.dir, config.clone(), &mut Nothing).await.map(|(log, _)| log).map_err(|e| e.to_string())
}

/// Makes an empty log where another, or pieces of one, may be. Blocks.
pub fn format_anew(disk: &dyn Disk, dir: &Path, id: u128, config: &log::Config) -> Result<(), String> {
    let wipe = || {
        disk.create_dir_all(dir)?;
        // What says which copies count may be being replaced right now, by way of files beside it.
        for name in disk.list(dir)?.into_iter().filter(|n| !n.starts_with(FILE)) {
            disk.remove(&PathBuf::from(dir).join(name))?;
        }
        disk.sync_dir(dir)
    };
    wipe().map_err(|e: holdfast_objstore_base::disk::DiskError| e.to_string())?;
    Log::format(disk, dir, id, config).map_err(|e| e.to_string())
}

/// The records that make a reader end up with `state`.
fn filling(state: &State, batch_bytes: usize, mut put: impl FnMut(u8, Vec<u8>, u64)) {
    put(kind::RESET, record::encode(&record::Reset {}), 0);
    let committed = state.committed.map(Into::into);
    // Before the purge point, so that a reader sees their bytes and then drops them.
    entries(state.held(), None, batch_bytes, &mut put);
    match (state.window.purged(), state.vote) {
        (Some(upto), vote) => {
            let purge = Purge { upto: upto.into(), vote: vote.map(Into::into), committed, now_ns: state.now_ns };
            put(kind::PURGE, record::encode(&purge), 0);
        }
        (None, Some(vote)) => put(kind::VOTE, record::encode(&record::StoredVote::from(vote)), 0),
        (None, None) => {}
    }
    entries(state.window.range(..).iter(), committed, batch_bytes, &mut put);
}

/// Puts entries in records of about `batch_bytes`.
pub fn entries<'a>(
    from: impl Iterator<Item = &'a RaftEntry>,
    committed: Option<record::StoredId>,
    batch_bytes: usize,
    put: &mut impl FnMut(u8, Vec<u8>, u64),
) {
    let mut batch = Entries { committed, entries: Vec::new() };
    let mut bytes = 0;
    for entry in from {
        let (now_ns, size) = match &entry.payload {
            Payload::Normal(c) => (c.now_ns, c.bytes.len()),
            Payload::Blank | Payload::Membership(_) => (0, 0),
        };
        if bytes + size + ENTRY_OVERHEAD > batch_bytes && !batch.entries.is_empty() {
            seal(&mut batch, put);
            bytes = 0;
        }
        bytes += size + ENTRY_OVERHEAD;
        batch.entries.push(StoredEntry::from_raft(entry, now_ns));
    }
    if !batch.entries.is_empty() {
        seal(&mut batch, put);
    }
}

fn seal(batch: &mut Entries, put: &mut impl FnMut(u8, Vec<u8>, u64)) {
    let index_max = batch.entries.last().map_or(0, |e| e.index);
    put(kind::ENTRIES, record::encode(batch), index_max);
    batch.entries.clear();
}

/// Copies records behind the one both have. The bytes are taken as they are, name included.
pub async fn copy_tail(
    from: &Log,
    found: &[crate::raft::recover::Found],
    to: &Log,
    lives: &mut std::collections::BTreeMap<u32, u64>,
) -> Result<(), String> {
    for f in found {
        let mut append = Append::new(f.kind, f.meta.clone()).urgent();
        if f.location.payload_bytes > 0 {
            append = append.payload(from.read(&f.location, 0, f.location.payload_bytes).await.map_err(|e| e.to_string())?);
        }
        let appended = to.append(append).await.map_err(|e| e.to_string())?;
        let life = lives.entry(appended.location.position.life).or_default();
        *life = (*life).max(f.index_max);
    }
    to.flush().await.map(drop).map_err(|e| e.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_base::sim::SimDisk;

    #[test]
    fn a_log_that_is_made_anew_leaves_alone_what_says_which_copies_count_and_how_that_is_replaced() {
        let (disk, dir) = (SimDisk::new(1), PathBuf::from("/wal"));
        disk.create_dir_all(&dir).unwrap();
        for name in [FILE, "mirrors.tmp", "mirrors.room", "1.segment"] {
            disk.write_small(&dir.join(name), b"x", 0o600).unwrap();
        }
        format_anew(&disk, &dir, 1, &log::Config::wal()).unwrap();
        let mut left = disk.list(&dir).unwrap();
        left.retain(|name| disk.read_small(&dir.join(name)).is_ok_and(|b| b.as_deref() == Some(b"x")));
        left.sort();
        assert_eq!(left, [FILE, "mirrors.room", "mirrors.tmp"]);
    }
}
