//! Room kept back for the state's file, so that a checkpoint ends well on a device that others have filled.
//!
//! What always holds: a write that meets a full device takes from the ballast and is made again, so the state meets `ENOSPC` only when
//! all of it is spent; while some of it is, commands that make the state grow are refused, and what frees room goes on. It is made
//! whole again as soon as the device has twice as much free. Devices with a copy of the state keep as much. It is files of zeroes beside the state's, never read, removed one by one.

use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::disk::{self, Disk, DomainId, File, Open, Result};
use holdfast_objstore_base::failpoint;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Bytes of each of its files.
const STEP: u64 = 1 << 20;

pub(crate) struct Ballast {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Files there should be.
    whole: AtomicU64,
    held: AtomicU64,
    filling: AtomicBool,
    /// One removal at a time.
    giving: Mutex<()>,
}

impl Ballast {
    /// Makes it, or what there is room for.
    pub async fn open(disk: Arc<dyn Disk>, dir: &Path, bytes: u64) -> Result<Arc<Self>> {
        let whole = bytes.div_ceil(STEP);
        let mut held = 0;
        // One that a crash cut short is made anew, with those after it.
        while held < whole && is_whole(&*disk, &dir.join(name(held)))? {
            held += 1;
        }
        let this = Self::of(disk, dir, whole, held);
        this.fill().await?;
        Ok(Arc::new(this))
    }

    /// None at all, until it grows.
    pub fn none(disk: Arc<dyn Disk>, dir: &Path) -> Self {
        Self::of(disk, dir, 0, 0)
    }

    fn of(disk: Arc<dyn Disk>, dir: &Path, whole: u64, held: u64) -> Self {
        let (whole, held) = (AtomicU64::new(whole), AtomicU64::new(held));
        Self { disk, dir: dir.to_owned(), whole, held, filling: AtomicBool::new(false), giving: Mutex::new(()) }
    }

    fn whole(&self) -> u64 {
        self.whole.load(Ordering::Relaxed)
    }

    /// Makes one more of its files on the way to so many bytes; whether there is more to be made. Nothing counts as spent meanwhile, but where there is
    /// no room for them all that is missing does.
    pub async fn grow(&self, bytes: u64) -> Result<bool> {
        if !self.lacks(bytes) || self.filling.swap(true, Ordering::AcqRel) {
            return Ok(false);
        }
        let (whole, n) = (bytes.div_ceil(STEP), self.held.load(Ordering::Relaxed));
        let made = async {
            let there = is_whole(&*self.disk, &self.dir.join(name(n)))?;
            Ok(there || self.room()? >= 2 * (whole - n) * STEP && self.make(n).await?)
        };
        let made = made.await.map(|made| made && self.gained(n));
        match &made {
            Ok(true) => drop(self.whole.fetch_max(n + 1, Ordering::Relaxed)),
            Ok(false) => drop(self.whole.fetch_max(whole, Ordering::Relaxed)),
            Err(_) => {}
        }
        self.filling.store(false, Ordering::Release);
        made.map(|made| made && n + 1 < whole)
    }

    /// Whether it is less than so many bytes.
    pub fn lacks(&self, bytes: u64) -> bool {
        self.held.load(Ordering::Relaxed) < bytes.div_ceil(STEP)
    }

    /// Bytes free on its device.
    pub fn room(&self) -> Result<u64> {
        self.disk.space(&self.dir).map(|s| s.free)
    }

    /// Takes all of it away: the state is not to go on here.
    pub fn clear(&self) {
        let _one = self.giving.lock();
        self.whole.store(0, Ordering::Relaxed);
        for n in 0..self.held.swap(0, Ordering::Relaxed) {
            // What stays is taken in when there is a state here again.
            let _ = self.disk.remove(&self.dir.join(name(n)));
        }
    }

    /// Counts a file that was made; false, and it is gone again, where others were given up meanwhile.
    fn gained(&self, n: u64) -> bool {
        let counts = self.held.compare_exchange(n, n + 1, Ordering::Relaxed, Ordering::Relaxed).is_ok();
        if !counts {
            // One that stays is taken in when its turn comes.
            let _ = self.disk.remove(&self.dir.join(name(n)));
        }
        counts
    }

    /// Whether some of it was needed and is not back.
    pub fn spent(&self) -> bool {
        self.held.load(Ordering::Relaxed) < self.whole()
    }

    /// Gives up a part; false: there is none left.
    fn give(&self) -> bool {
        let _one = self.giving.lock();
        let Some(left) = self.held.load(Ordering::Relaxed).checked_sub(1) else { return false };
        if self.disk.remove(&self.dir.join(name(left))).is_err() {
            return false;
        }
        if left + 1 == self.whole() {
            failpoint::reached("meta.ballast_given");
            tracing::warn!(dir = %self.dir.display(), "the device is full: the metadata database is using its reserved space");
        }
        self.held.store(left, Ordering::Relaxed);
        true
    }

    /// Gives up as much as makes `wanted` bytes free on the device, or all there is; answers how many bytes that were.
    pub fn make_way(&self, wanted: u64) -> Result<u64> {
        let mut given = 0;
        while self.room()? < wanted && self.give() {
            given += STEP;
        }
        if given > 0 {
            failpoint::reached("meta.ballast_made_way");
        }
        Ok(given)
    }

    async fn fill(&self) -> Result<()> {
        let missing = self.whole() - self.held.load(Ordering::Relaxed);
        if missing == 0 || self.room()? < 2 * missing * STEP {
            return Ok(());
        }
        while self.spent() {
            let n = self.held.load(Ordering::Relaxed);
            if !self.make(n).await? || !self.gained(n) {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Makes one of its files; false: others have taken the room.
    async fn make(&self, n: u64) -> Result<bool> {
        let path = self.dir.join(name(n));
        let file = self.disk.open(&path, Open::Create)?;
        let written = match disk::write_zeroes(&*file, 0, STEP).await {
            // It takes its room only once it is stable, and so is its name.
            Ok(()) => file.flush().await.and_then(|()| self.disk.sync_dir(&self.dir)),
            failed => failed,
        };
        match written {
            Ok(()) => Ok(true),
            Err(e) if e.is_no_space() => self.disk.remove(&path).map(|()| false),
            Err(e) => Err(e),
        }
    }

    /// Makes it whole again when the device has the room. In the background of whoever polls it; only one at a time does anything.
    pub async fn refill(&self) {
        if self.spent() && !self.filling.swap(true, Ordering::AcqRel) {
            if let Err(e) = self.fill().await {
                tracing::warn!(error = %e, "the ballast could not be fully allocated");
            }
            self.filling.store(false, Ordering::Release);
        }
    }
}

fn is_whole(disk: &dyn Disk, path: &Path) -> Result<bool> {
    Ok(disk.exists(path) && disk.open(path, Open::Existing)?.len()? == STEP)
}

fn name(n: u64) -> String {
    format!("ballast.{n}")
}

/// A file whose writes may take from the ballast.
pub(crate) struct Cushioned {
    pub file: Arc<dyn File>,
    pub ballast: Arc<Ballast>,
}

impl Cushioned {
    /// Allocates space from `offset` on, also past the end of the file. The program that filled the device would otherwise take what the
    /// ballast or a truncation has freed, and every restart would cost another step. Half a step stays free for small files.
    fn keep_freed_space(&self, offset: u64) {
        // Without it, later writes take from the ballast.
        let _ = self.file.allocate(offset, STEP / 2);
    }
}

impl File for Cushioned {
    fn path(&self) -> &Path {
        self.file.path()
    }
    fn len(&self) -> Result<u64> {
        self.file.len()
    }
    fn set_len(&self, len: u64) -> Result<()> {
        let frees_space = self.ballast.spent() && len <= self.file.len()?;
        self.file.set_len(len)?;
        if frees_space {
            self.keep_freed_space(len);
        }
        Ok(())
    }
    fn read_at(&self, offset: u64, buf: AlignedBuf) -> BoxFuture<'_, Result<AlignedBuf>> {
        self.file.read_at(offset, buf)
    }
    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut has_taken = false;
            loop {
                match self.file.write_at(offset, parts.clone()).await {
                    Err(e) if e.is_no_space() && self.ballast.give() => has_taken = true,
                    Ok(()) if has_taken => {
                        self.keep_freed_space(offset);
                        return Ok(());
                    }
                    done => return done,
                }
            }
        })
    }
    fn flush(&self) -> BoxFuture<'_, Result<()>> {
        self.file.flush()
    }
    fn flush_all(&self) -> BoxFuture<'_, Result<()>> {
        self.file.flush_all()
    }
    fn domain(&self) -> DomainId {
        self.file.domain()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_base::sim::{Options, SimDisk};

    #[tokio::test]
    async fn writes_on_a_full_device_take_from_the_ballast_and_it_comes_back() {
        let _reached = holdfast_objstore_base::failpoint::must_reach(&["meta.ballast_given"]);
        let sim = SimDisk::with(1, Options { overlap: false, ..Options::default() });
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        let dir = Path::new("/meta");
        disk.create_dir_all(dir).unwrap();
        let ballast = Ballast::open(disk.clone(), dir, 2 << 20).await.unwrap();
        let file = disk.open(&dir.join("state"), Open::Create).unwrap();
        file.set_len(8 << 20).unwrap();
        let file = Cushioned { file, ballast: ballast.clone() };
        let block = || vec![AlignedBuf::zeroed(1 << 20).freeze()];
        file.write_at(0, block()).await.unwrap();
        assert!(!ballast.spent());
        sim.set_capacity(Some((3 << 20) + 8192));
        file.write_at(1 << 20, block()).await.unwrap();
        file.write_at(2 << 20, block()).await.unwrap();
        assert!(ballast.spent());
        ballast.refill().await;
        assert!(ballast.spent(), "there is no room");
        assert!(file.write_at(3 << 20, block()).await.is_err_and(|e| e.is_no_space()), "all is spent");
        sim.set_capacity(None);
        ballast.refill().await;
        assert!(!ballast.spent());
    }

    #[tokio::test]
    async fn one_that_grows_is_spent_only_where_there_is_no_room_for_it() {
        let sim = SimDisk::with(1, Options { overlap: false, ..Options::default() });
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        let dir = Path::new("/meta");
        disk.create_dir_all(dir).unwrap();
        let ballast = Ballast::none(disk, dir);
        assert!(ballast.grow(3 << 20).await.unwrap() && !ballast.spent());
        sim.set_capacity(Some(4 << 20));
        assert!(!ballast.grow(3 << 20).await.unwrap() && ballast.spent());
        sim.set_capacity(None);
        while ballast.grow(3 << 20).await.unwrap() {}
        assert!(!ballast.spent() && !ballast.lacks(3 << 20));
        ballast.clear();
        assert!(!ballast.spent() && !sim.exists(&dir.join(name(0))));
    }

    #[tokio::test]
    async fn a_start_on_a_full_device_takes_what_it_needs_from_the_ballast() {
        let _reached = holdfast_objstore_base::failpoint::must_reach(&["meta.ballast_made_way"]);
        let sim = SimDisk::with(1, Options { overlap: false, ..Options::default() });
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        let dir = Path::new("/meta");
        disk.create_dir_all(dir).unwrap();
        let ballast = Ballast::open(disk.clone(), dir, 4 << 20).await.unwrap();
        assert_eq!(ballast.make_way(1 << 20).unwrap(), 0, "there is room");
        sim.set_capacity(Some(4 << 20));
        assert_eq!(ballast.make_way((1 << 20) + 1).unwrap(), 2 << 20);
        assert_eq!(ballast.make_way(2 << 20).unwrap(), 0, "it is free already");
        assert!(ballast.spent(), "nothing may grow until it is back");
        assert_eq!(ballast.make_way(8 << 20).unwrap(), 2 << 20, "all there is");
    }

    #[tokio::test]
    async fn what_a_power_cut_leaves_of_it_is_made_whole() {
        let dir = Path::new("/meta");
        let whole =
            |disk: &SimDisk| (0..4).filter(|n| disk.read_small(&dir.join(name(*n))).unwrap().is_some_and(|b| b.len() == 1 << 20)).count();
        for seed in 0..20 {
            let sim = SimDisk::with(seed, Options { overlap: false, ..Options::default() });
            sim.create_dir_all(dir).unwrap();
            sim.sync_dir(Path::new("/")).unwrap();
            drop(Ballast::open(Arc::new(sim.clone()), dir, 4 << 20).await.unwrap());
            let cut = sim.crash(seed);
            assert_eq!(whole(&cut), 4, "what was held is stable");
            // One of them is cut short, the others have to be told apart from it.
            cut.open(&dir.join(name(seed % 4)), Open::Existing).unwrap().set_len(4096).unwrap();
            let ballast = Ballast::open(Arc::new(cut.clone()), dir, 4 << 20).await.unwrap();
            assert_eq!((whole(&cut), ballast.spent()), (4, false));
        }
    }
}
