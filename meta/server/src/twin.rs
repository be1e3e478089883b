//! The state's file with copies on other devices, kept up while it is written: when its own device fails or hangs, a copy takes its place and
//! nobody notices.
//!
//! What always holds: a write or flush is answered by the device that the state is on from then on. A copy takes over only when it has everything, and
//! only once that is written down durably ([`Copies::moved`]). No start reads a copy that did not: it is void, and made anew.
//! What it leaves out: which folders there are (the caller's); bytes that a device changed, which the state's checksums find.

mod lane;
mod solitary;
#[cfg(test)]
mod tests;

use crate::ballast::{Ballast, Cushioned};
use crate::superblock::{self, ClusterId};
use bytes::Bytes;
use futures::executor::block_on;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::disk::{Disk, DiskError, DomainId, File, Open, Result};
use holdfast_objstore_base::failpoint;
use lane::{Lane, Pending};
use parking_lot::Mutex;
pub(crate) use solitary::Solitary;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak, mpsc};
use std::time::{Duration, Instant};

/// The copy's file, until it takes over.
pub(crate) const COPY: &str = "state.redb.copy";
/// How long one device may take for a call while the other has answered it.
const PATIENCE: Duration = Duration::from_millis(if cfg!(test) { 1_000 } else { 10_000 });
/// The same for the last copy, once the state's own device has failed.
const LAST_PATIENCE: Duration = PATIENCE.saturating_mul(6);
/// Bytes copied at once; writes wait meanwhile.
const PIECE: u64 = 256 << 10;
/// After each piece the copying rests for so many times as long as that took, within these bounds.
const REST: u32 = 4;
const REST_BOUNDS: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(100));
/// Between two looks whether there is something to do.
const LOOK: Duration = Duration::from_millis(if cfg!(test) { 20 } else { 1000 });
/// How long a device may take to report its free space, or to delete a copy.
const BRIEF_PATIENCE: Duration = Duration::from_secs(1);
/// A folder that could not keep the copy is tried again after so long.
const AGAIN: Duration = Duration::from_secs(60);

/// Where copies of the state may lie.
#[derive(Debug, Clone)]
pub struct Copies {
    /// Metadata folders, one on each device, the best first; the state's own among them does not count.
    pub dirs: Vec<PathBuf>,
    /// How many there are to be, as far as there are folders: as many devices may then fail at once. With none, the file gets its
    /// copies when the log does.
    pub count: usize,
    pub moved: Moved,
}

/// What a state that moves leaves word of.
#[derive(Clone)]
pub struct Moved {
    pub cluster: ClusterId,
    /// The state came from a backup, and no operator has confirmed it yet.
    pub unconfirmed: Arc<AtomicBool>,
    /// Writes down durably that the state is in this folder from now on; an error, a sentence, leaves it where it was.
    pub tell: Arc<dyn Fn(&Path) -> std::result::Result<(), String> + Send + Sync>,
}

impl std::fmt::Debug for Moved {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Moved")
    }
}

/// What is done to both files alike.
#[derive(Clone)]
enum Change {
    Write(u64, Vec<Bytes>),
    Len(u64),
    Flush,
    FlushAll,
}

impl Change {
    /// Blocks.
    fn make(self, file: &dyn File) -> Result<()> {
        match self {
            Change::Write(offset, parts) => block_on(file.write_at(offset, parts)),
            Change::Len(len) => file.set_len(len),
            Change::Flush => block_on(file.flush()),
            Change::FlushAll => block_on(file.flush_all()),
        }
    }
}

/// The file on one device.
struct Side {
    /// The metadata folder that it lies in.
    dir: PathBuf,
    file: Arc<dyn File>,
    ballast: Arc<Ballast>,
    /// A cold read does not wait for a checkpoint's flush.
    reads: Lane,
    writes: Lane,
}

fn no_thread(path: &Path, e: &std::io::Error) -> DiskError {
    DiskError::Io { call: "start a thread for", path: path.to_owned(), errno: e.raw_os_error().unwrap_or(0) }
}

impl Side {
    fn new(dir: PathBuf, file: Arc<dyn File>, ballast: Arc<Ballast>) -> Result<Arc<Side>> {
        let lane = |threads| Lane::with_threads(threads).map_err(|e| no_thread(&dir, &e));
        let (reads, writes) = (lane(crate::state::LOADS_MAX)?, lane(1)?);
        Ok(Arc::new(Side { dir, file, ballast, reads, writes }))
    }

    fn read(&self, lane: &Lane, offset: u64, buf: AlignedBuf) -> Pending<AlignedBuf> {
        let file = self.file.clone();
        lane.call(move || block_on(file.read_at(offset, buf)))
    }

    fn make(&self, change: Change) -> Pending<()> {
        let file = self.file.clone();
        self.writes.call(move || change.make(&*file))
    }

    /// Whether the state could grow there: its device has room, and keeps some back.
    fn has_room(&self, ballast_bytes: u64) -> bool {
        let (ballast, file) = (self.ballast.clone(), self.file.clone());
        let free = self.reads.call(move || ballast.room());
        !self.ballast.spent() && free.wait(file.path(), Some(BRIEF_PATIENCE)).is_ok_and(|free| free > ballast_bytes)
    }

    /// As [`Side::make`]; the answer goes where those of others go, with `mark`.
    fn make_among(&self, change: Change, mark: usize, tell: mpsc::Sender<(usize, Result<()>)>) {
        let file = self.file.clone();
        drop(self.writes.call(move || {
            // Nobody may wait any more.
            let _ = tell.send((mark, change.make(&*file)));
            Ok(())
        }));
    }
}

#[derive(Clone)]
struct Copy {
    side: Arc<Side>,
    /// Bytes that it has; what is written behind them comes with the rest.
    upto: u64,
    /// It has everything, durably.
    whole: bool,
}

struct Now {
    first: Arc<Side>,
    copies: Vec<Copy>,
    dirs: Vec<PathBuf>,
    /// Folders that could not keep it, and when.
    failed: BTreeMap<PathBuf, Instant>,
    /// Folders where a copy is being made, as long as the device takes for it.
    making: BTreeMap<PathBuf, Weak<()>>,
}

pub(crate) struct Twin {
    disk: Arc<dyn Disk>,
    /// As the file was called at first, for messages.
    path: PathBuf,
    ballast_bytes: u64,
    /// Copies there are to be.
    count: AtomicUsize,
    now: Mutex<Now>,
    /// Changes are made one after the other, and none while a piece is copied or a copy takes over.
    order: Mutex<()>,
    moved: Moved,
    is_abandoned: AtomicBool,
}

impl Twin {
    /// Takes the state's file in `dir`. There is no copy before [`Twin::keep_copies`].
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        file: Arc<dyn File>,
        ballast: Arc<Ballast>,
        ballast_bytes: u64,
        copies: Copies,
    ) -> Result<Arc<Twin>> {
        for void in copies.dirs.iter().map(|d| d.join(COPY)).filter(|p| disk.exists(p)) {
            if let Err(e) = disk.remove(&void) {
                // Nobody reads it.
                tracing::warn!("cannot delete an obsolete copy of the metadata database: {e}");
            }
        }
        let path = file.path().to_owned();
        let file = Arc::new(Cushioned { file, ballast: ballast.clone() });
        let first = Side::new(dir.to_owned(), file, ballast)?;
        let now = Now { first, copies: Vec::new(), dirs: copies.dirs, failed: BTreeMap::new(), making: BTreeMap::new() };
        Ok(Arc::new(Twin {
            disk,
            path,
            ballast_bytes,
            count: copies.count.into(),
            now: Mutex::new(now),
            order: Mutex::new(()),
            moved: copies.moved,
            is_abandoned: AtomicBool::new(false),
        }))
    }

    /// From now on a thread keeps the copies: once the start is over, whose marks beside the state would be missing where that goes on.
    pub fn keep_copies(self: &Arc<Self>) -> Result<()> {
        let kept = Arc::downgrade(self);
        std::thread::Builder::new().name("state-copy".into()).spawn(move || keep(kept)).map_err(|e| no_thread(&self.path, &e))?;
        Ok(())
    }

    /// Keeps at least this many copies from now on.
    pub fn raise_count(&self, count: usize) {
        self.count.fetch_max(count, Ordering::Relaxed);
    }

    /// No copy replaces the file from now on. Call it before a damaged file is set aside, because the copies may have the same damage.
    pub fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::SeqCst);
    }

    /// What is kept back for the state where it is now.
    pub fn ballast(&self) -> Arc<Ballast> {
        self.now.lock().first.ballast.clone()
    }

    /// The folders with copies, and whether each has everything.
    pub fn copies(&self) -> Vec<(PathBuf, bool)> {
        self.now.lock().copies.iter().map(|c| (c.side.dir.clone(), c.whole)).collect()
    }

    /// Only these folders may keep copies from now on; one on another device than before (`renewed`) has lost its own. When this is answered no
    /// other is held open.
    pub fn keep_in(&self, dirs: Vec<PathBuf>, renewed: &[PathBuf]) {
        let stays = |dir: &PathBuf| dirs.contains(dir) && !renewed.contains(dir);
        let gone: Vec<Copy> = self.now.lock().copies.iter().filter(|c| !stays(&c.side.dir)).cloned().collect();
        self.now.lock().dirs = dirs;
        if !gone.is_empty() {
            let _one = self.order.lock();
            gone.iter().for_each(|copy| self.part_with(&copy.side, None));
        }
    }

    fn all(&self) -> (Arc<Side>, Vec<Copy>) {
        let now = self.now.lock();
        (now.first.clone(), now.copies.clone())
    }

    /// Gives up the copy in `side`; `why` it could not be kept there.
    fn part_with(&self, side: &Arc<Side>, why: Option<&DiskError>) {
        let mut now = self.now.lock();
        let Some(at) = now.copies.iter().position(|c| Arc::ptr_eq(&c.side, side)) else { return };
        now.copies.remove(at);
        if let Some(why) = why {
            failpoint::reached("meta.state_copy_lost");
            tracing::warn!("{} keeps no copy of the metadata database any more: {why}", side.dir.display());
            now.failed.insert(side.dir.clone(), Instant::now());
        }
        drop(now);
        let (disk, path) = (self.disk.clone(), side.dir.join(COPY));
        let gone = side.writes.call({
            let (path, ballast) = (path.clone(), side.ballast.clone());
            move || {
                ballast.clear();
                disk.remove(&path)
            }
        });
        // It is void in any case, and the next start removes it.
        let _ = gone.wait(&path, Some(BRIEF_PATIENCE));
    }

    fn change(&self, change: Change) -> Result<()> {
        let _one = self.order.lock();
        let (first, copies) = self.all();
        let has = |c: &Copy| match &change {
            Change::Write(offset, _) => c.whole || *offset < c.upto,
            Change::Len(_) => true,
            Change::Flush | Change::FlushAll => c.whole,
        };
        let copies: Vec<_> = copies.into_iter().filter(has).collect();
        let (tell, told) = mpsc::channel();
        first.make_among(change.clone(), copies.len(), tell.clone());
        copies.iter().enumerate().for_each(|(n, copy)| copy.side.make_among(change.clone(), n, tell.clone()));
        drop(tell);
        let mut answers: Vec<Option<Result<()>>> = (0..=copies.len()).map(|_| None).collect();
        // Whoever is slow is given up only for one that was not, or a busy minute would leave nobody.
        let mut patient = None;
        while answers.iter().any(Option::is_none) {
            let next = match patient {
                Some(until) => told.recv_timeout(Instant::saturating_duration_since(&until, Instant::now())).ok(),
                None => told.recv().ok(),
            };
            let Some((n, answer)) = next else { break };
            let patience = match &answer {
                Ok(()) if copies.get(n).is_none_or(|c| c.whole) => Some(PATIENCE),
                // Where nobody has room the state stays where it is, whatever its copies say.
                Err(e) if n == copies.len() && (e.is_no_space() || !copies.iter().any(|c| c.whole)) => Some(PATIENCE),
                // Nobody else can go on: only a copy that is slow.
                Err(_) if n == copies.len() => Some(LAST_PATIENCE),
                _ => None,
            };
            if let Some(until) = patience.map(|p| Instant::now() + p) {
                patient = Some(patient.map_or(until, |p: Instant| p.min(until)));
            }
            answers[n] = Some(answer);
        }
        let own = answers.pop().flatten();
        let mut whole = false;
        for (copy, made) in copies.iter().zip(answers) {
            match made.unwrap_or_else(|| Err(lane::silent(copy.side.file.path()))) {
                Ok(()) => whole |= copy.whole,
                Err(e) => self.part_with(&copy.side, Some(&e)),
            }
        }
        let is_silent = own.is_none();
        match own.unwrap_or_else(|| Err(lane::silent(first.file.path()))) {
            Err(e) if whole && (!e.is_no_space() || self.has_roomier()) && self.take_over(&first, &e) => Ok(()),
            // Nobody can stand in for it.
            Err(e) if is_silent => told.iter().find(|(n, _)| *n == copies.len()).map_or(Err(e), |(_, answer)| answer),
            answer => answer,
        }
    }

    fn read(&self, offset: u64, buf: AlignedBuf) -> Result<AlignedBuf> {
        let len = buf.len();
        let (mut first, mut copies) = self.all();
        let mut read = first.read(&first.reads, offset, buf);
        loop {
            let whole = copies.iter().any(|c| c.whole);
            let e = match read.wait(first.file.path(), whole.then_some(PATIENCE)) {
                Err(e) if whole => e,
                answer => return answer,
            };
            let _one = self.order.lock();
            // Where nobody can stand in for one that is silent, it is waited for.
            if !self.take_over(&first, &e) && !lane::is_silent(&e) {
                return Err(e);
            }
            (first, copies) = self.all();
            read = first.read(&first.reads, offset, AlignedBuf::zeroed(len));
        }
    }

    /// Whether there is a copy on a device with room.
    fn has_roomier(&self) -> bool {
        self.all().1.iter().any(|c| c.whole && c.side.has_room(self.ballast_bytes))
    }

    /// Puts a copy in the place of `first`, which failed with `why`; whether that is not the state's any more. The caller has the order.
    fn take_over(&self, first: &Arc<Side>, why: &DiskError) -> bool {
        let (now, copies) = self.all();
        if !Arc::ptr_eq(&now, first) {
            return true;
        }
        if self.is_abandoned.load(Ordering::SeqCst) {
            return false;
        }
        let mut whole: Vec<Copy> = copies.into_iter().filter(|c| c.whole).collect();
        whole.sort_by_cached_key(|c| !c.side.has_room(self.ballast_bytes));
        for copy in &whole {
            let dir = &copy.side.dir;
            let moved = self.name(&copy.side).map_err(|e| e.to_string()).and_then(|()| (self.moved.tell)(dir));
            let mut now = self.now.lock();
            now.copies.retain(|c| !Arc::ptr_eq(&c.side, &copy.side));
            if let Err(e) = moved {
                tracing::error!(
                    "the metadata database in {} has failed ({why}), and the copy in {} cannot be used: {e}",
                    first.dir.display(),
                    dir.display()
                );
                continue;
            }
            failpoint::reached("meta.state_moved");
            tracing::error!(
                "the metadata database in {} has failed ({why}): continuing with the copy in {}",
                first.dir.display(),
                dir.display()
            );
            now.failed.insert(first.dir.clone(), Instant::now());
            now.first = copy.side.clone();
            return true;
        }
        false
    }

    /// Gives the copy the name of a state, and says beside it that it counts. Its device may have failed as well; the next copy is not kept waiting for that.
    fn name(&self, side: &Side) -> Result<()> {
        let (disk, dir, moved) = (self.disk.clone(), side.dir.clone(), self.moved.clone());
        let named = side.writes.call(move || {
            if superblock::has_state(&*disk, &dir) {
                superblock::set_state_aside(&*disk, &dir)?;
            }
            disk.rename(&dir.join(COPY), &superblock::state_path(&dir))?;
            disk.sync_dir(&dir)?;
            superblock::write_moved(&*disk, &dir, moved.cluster, moved.unconfirmed.load(Ordering::Acquire))
        });
        named.wait(&side.dir, Some(PATIENCE))
    }

    /// Takes the next step towards a whole copy; how long to rest then.
    fn step(&self) -> Duration {
        let (first, copies) = self.all();
        self.look(&first, &copies);
        let begun = Instant::now();
        let has_more = match copies.iter().find(|c| !c.whole) {
            Some(copy) => self.copy_piece(copy).map(|whole| !whole).unwrap_or_else(|e| {
                self.part_with(&copy.side, Some(&e));
                false
            }),
            None => {
                if copies.len() < self.count.load(Ordering::Relaxed) {
                    self.begin(&first);
                }
                self.keep_room(&first, &copies)
            }
        };
        if has_more { (begun.elapsed() * REST).clamp(REST_BOUNDS.0, REST_BOUNDS.1) } else { LOOK }
    }

    /// Has each device that the state is on, or may go on, keep some room back for it; whether there is more to be done.
    fn keep_room(&self, first: &Arc<Side>, copies: &[Copy]) -> bool {
        let mut more = false;
        let sides = copies.iter().filter(|c| c.whole).map(|c| &c.side).chain([first]);
        for side in sides.filter(|s| s.ballast.lacks(self.ballast_bytes)) {
            let (ballast, bytes) = (side.ballast.clone(), self.ballast_bytes);
            match side.writes.call(move || block_on(ballast.grow(bytes))).wait(&side.dir, Some(PATIENCE)) {
                Ok(has_more) => more |= has_more,
                Err(e) => tracing::debug!("{}: {e}", side.dir.display()),
            }
        }
        more
    }

    /// Whether the files still have their names: they take writes without them as before, and no start would find them.
    fn look(&self, first: &Arc<Side>, copies: &[Copy]) {
        let missing = |path: PathBuf| (!self.disk.exists(&path)).then_some(DiskError::Io { call: "look at", path, errno: libc::ENOENT });
        for copy in copies.iter().filter(|c| c.whole) {
            if let Some(why) = missing(copy.side.dir.join(COPY)) {
                self.part_with(&copy.side, Some(&why));
            }
        }
        if copies.iter().any(|c| c.whole)
            && let Some(why) = missing(superblock::state_path(&first.dir))
        {
            let _one = self.order.lock();
            self.take_over(first, &why);
        }
    }

    /// Makes one more copy, an empty one, in the best folder there is.
    fn begin(&self, first: &Arc<Side>) {
        let place = {
            let now = self.now.lock();
            let rests = |dir: &PathBuf| now.failed.get(dir).is_some_and(|since| since.elapsed() < AGAIN);
            let hangs = |dir: &PathBuf| now.making.get(dir).is_some_and(|making| making.strong_count() > 0);
            let taken = |dir: &PathBuf| *dir == first.dir || now.copies.iter().any(|c| c.side.dir == *dir);
            now.dirs.iter().find(|d| !taken(d) && !rests(d) && !hangs(d)).cloned()
        };
        let Some(dir) = place else { return };
        let made = (|| {
            let file = self.make_empty(&dir)?;
            let ballast = Arc::new(Ballast::none(self.disk.clone(), &dir));
            let file = Arc::new(Cushioned { file, ballast: ballast.clone() });
            let copy = Copy { side: Side::new(dir.clone(), file, ballast)?, upto: 0, whole: false };
            let _one = self.order.lock();
            copy.side.make(Change::Len(first.file.len()?)).wait(copy.side.file.path(), Some(PATIENCE))?;
            let mut now = self.now.lock();
            if Arc::ptr_eq(&now.first, first) && now.dirs.contains(&dir) {
                now.copies.push(copy);
            }
            Ok::<_, DiskError>(())
        })();
        if let Err(e) = made {
            tracing::warn!("{} cannot keep a copy of the metadata database: {e}", dir.display());
            self.now.lock().failed.insert(dir, Instant::now());
        }
    }

    /// An empty file for a copy. Whoever waits for the state does not wait for this: the device may hang, and is left alone then until it answers.
    fn make_empty(&self, dir: &Path) -> Result<Arc<dyn File>> {
        let (lane, making) = (Lane::new().map_err(|e| no_thread(dir, &e))?, Arc::new(()));
        self.now.lock().making.insert(dir.to_owned(), Arc::downgrade(&making));
        let (disk, at, path) = (self.disk.clone(), dir.to_owned(), dir.join(COPY));
        let made = lane.call(move || {
            let _making = making;
            // The folder may have been moved away.
            if !at.parent().is_some_and(|data| disk.exists(data)) {
                return Err(DiskError::Io { call: "open", path: at, errno: libc::ENOENT });
            }
            disk.create_dir_all(&at)?;
            let file = disk.open(&at.join(COPY), Open::Create)?;
            file.set_len(0)?;
            Ok(file)
        });
        made.wait(&path, Some(PATIENCE))
    }

    /// Copies some more; whether it is whole now.
    fn copy_piece(&self, copy: &Copy) -> Result<bool> {
        let _one = self.order.lock();
        let (first, copies) = self.all();
        let whole = copies.iter().any(|c| c.whole);
        let len = first.file.len()?;
        let piece = PIECE.min(len.saturating_sub(copy.upto));
        let make = |change| copy.side.make(change).wait(copy.side.file.path(), Some(PATIENCE));
        match piece {
            0 => {
                make(Change::FlushAll)?;
                let (disk, dir) = (self.disk.clone(), copy.side.dir.clone());
                copy.side.writes.call(move || disk.sync_dir(&dir)).wait(&copy.side.dir, Some(PATIENCE))?;
            }
            _ => {
                match first.read(&first.writes, copy.upto, AlignedBuf::zeroed(piece as usize)).wait(&self.path, whole.then_some(PATIENCE)) {
                    Ok(read) => make(Change::Write(copy.upto, vec![read.freeze()]))?,
                    // It goes on from where the state is then.
                    Err(e) if whole && self.take_over(&first, &e) => return Ok(false),
                    Err(e) => return Err(e),
                }
            }
        }
        let mut now = self.now.lock();
        if let Some(now) = now.copies.iter_mut().find(|c| Arc::ptr_eq(&c.side, &copy.side)) {
            (now.upto, now.whole) = (copy.upto + piece, piece == 0);
        }
        Ok(piece == 0)
    }
}

/// Keeps the copies as long as there is a file.
fn keep(twin: Weak<Twin>) {
    let mut rest = LOOK;
    loop {
        std::thread::sleep(rest);
        let Some(next) = twin.upgrade().map(|twin| twin.step()) else { return };
        rest = next;
    }
}

/// Its futures block, and are complete when they were polled once: for threads that serve nobody else.
impl File for Twin {
    fn path(&self) -> &Path {
        &self.path
    }
    fn len(&self) -> Result<u64> {
        loop {
            let first = self.all().0;
            let error = match first.file.len() {
                Ok(len) => return Ok(len),
                Err(error) => error,
            };
            let _one = self.order.lock();
            if !self.take_over(&first, &error) {
                return Err(error);
            }
        }
    }
    fn set_len(&self, len: u64) -> Result<()> {
        self.change(Change::Len(len))
    }
    fn read_at(&self, offset: u64, buf: AlignedBuf) -> BoxFuture<'_, Result<AlignedBuf>> {
        Box::pin(async move { self.read(offset, buf) })
    }
    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { self.change(Change::Write(offset, parts)) })
    }
    fn flush(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { self.change(Change::Flush) })
    }
    fn flush_all(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { self.change(Change::FlushAll) })
    }
    fn domain(&self) -> DomainId {
        self.all().0.file.domain()
    }
}
