//! A state's file whose device fails or hangs goes on where its copy is, with every byte.

use super::*;
use holdfast_objstore_base::disk::DiskSpace;
use holdfast_objstore_base::failpoint::must_reach;
use holdfast_objstore_base::sim::{Options, Rng, SimDisk};

const BLOCK: u64 = 4096;
const BLOCKS: u64 = 600;

const DIRS: [&str; 3] = ["/a/meta", "/b/meta", "/c/meta"];

/// Three devices, under `/a`, `/b` and `/c`.
struct Three([SimDisk; 3]);

impl Three {
    fn on(&self, path: &Path) -> &SimDisk {
        &self.0[["/a", "/b", "/c"].iter().position(|device| path.starts_with(device)).unwrap()]
    }
}

impl Disk for Three {
    fn open(&self, path: &Path, how: Open) -> Result<Arc<dyn File>> {
        self.on(path).open(path, how)
    }
    fn read_small(&self, path: &Path) -> Result<Option<Vec<u8>>> {
        self.on(path).read_small(path)
    }
    fn write_small(&self, path: &Path, data: &[u8], mode: u32) -> Result<()> {
        self.on(path).write_small(path, data, mode)
    }
    fn create_dir_all(&self, path: &Path) -> Result<()> {
        self.on(path).create_dir_all(path)
    }
    fn list(&self, path: &Path) -> Result<Vec<String>> {
        self.on(path).list(path)
    }
    fn exists(&self, path: &Path) -> bool {
        self.on(path).exists(path)
    }
    fn remove(&self, path: &Path) -> Result<()> {
        self.on(path).remove(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.on(from).rename(from, to)
    }
    fn sync_dir(&self, path: &Path) -> Result<()> {
        self.on(path).sync_dir(path)
    }
    fn space(&self, path: &Path) -> Result<DiskSpace> {
        self.on(path).space(path)
    }
}

struct Rig {
    devices: [SimDisk; 3],
    disk: Arc<dyn Disk>,
    twin: Arc<Twin>,
    moved: Arc<Mutex<Vec<PathBuf>>>,
    /// What the file should hold.
    model: Vec<u8>,
    rng: Rng,
}

/// What each device keeps back.
const BALLAST: u64 = 1 << 20;

/// `copies` on the devices behind the first; `refused`: where the state may not go on.
fn rig(copies: usize, refused: &'static [&str]) -> Rig {
    let devices = [1, 2, 3].map(|seed| SimDisk::with(seed, Options { overlap: false, ..Options::default() }));
    let disk: Arc<dyn Disk> = Arc::new(Three(devices.clone()));
    let dir = Path::new("/a/meta");
    DIRS.iter().for_each(|dir| disk.create_dir_all(Path::new(dir)).unwrap());
    let file = disk.open(&superblock::state_path(dir), Open::CreateNew).unwrap();
    let heard: Arc<Mutex<Vec<PathBuf>>> = Arc::default();
    let told = heard.clone();
    let tell = move |dir: &Path| {
        told.lock().push(dir.to_owned());
        if refused.iter().any(|r| dir == Path::new(r)) { Err("the test says so".to_string()) } else { Ok(()) }
    };
    let moved = Moved { cluster: [0; 16], unconfirmed: Arc::default(), tell: Arc::new(tell) };
    let copies = Copies { dirs: DIRS.map(PathBuf::from).to_vec(), count: copies, moved };
    let twin = Twin::open(disk.clone(), dir, file, Arc::new(Ballast::none(disk.clone(), dir)), BALLAST, copies).unwrap();
    twin.keep_copies().unwrap();
    let mut rig = Rig { devices, disk, twin, moved: heard, model: Vec::new(), rng: Rng::new(7) };
    rig.set_len(BLOCKS);
    rig
}

impl Rig {
    fn set_len(&mut self, blocks: u64) {
        self.twin.set_len(blocks * BLOCK).unwrap();
        self.model.resize((blocks * BLOCK) as usize, 0);
    }

    fn write(&mut self) -> Result<()> {
        let at = self.rng.below(BLOCKS - 8) * BLOCK;
        let mut data = AlignedBuf::zeroed((1 + self.rng.below(8) as usize) * BLOCK as usize);
        self.rng.fill(&mut data);
        self.model[at as usize..at as usize + data.len()].copy_from_slice(&data);
        block_on(self.twin.write_at(at, vec![data.freeze()]))
    }

    fn check(&self) {
        let read = block_on(self.twin.read_at(0, AlignedBuf::zeroed(self.model.len()))).unwrap();
        assert!(read[..] == self.model[..], "the file holds something else");
    }

    /// Writes until there are all copies, and whole, and room is kept for them.
    fn settle(&mut self) {
        let end = Instant::now() + Duration::from_secs(120);
        let ready = |c: &Copy| c.whole && !c.side.ballast.lacks(BALLAST);
        // A ballast that still grows would consume the fault that a test injects next.
        while self.twin.ballast().lacks(BALLAST)
            || self.twin.all().1.iter().filter(|c| ready(c)).count() < self.twin.count.load(std::sync::atomic::Ordering::Relaxed)
        {
            assert!(Instant::now() < end, "the copies were not made");
            self.write().unwrap();
        }
    }

    fn is_on(&self, device: &str) -> bool {
        self.twin.all().0.dir.starts_with(device)
    }
}

#[test]
fn a_state_whose_device_fails_or_hangs_goes_on_where_its_copy_is() {
    let _reached = must_reach(&["meta.state_moved"]);
    let faults: [fn(&SimDisk); 4] = [|d| d.fail_write(1), |d| d.fail_flush(1), |d| d.hold_flushes(true), |d| d.fail_read(1)];
    for fault in faults {
        let mut rig = rig(1, &[]);
        rig.settle();
        fault(&rig.devices[0]);
        for _ in 0..20 {
            rig.write().unwrap();
            block_on(rig.twin.flush_all()).unwrap();
        }
        rig.check();
        rig.devices[0].cut_now();
        rig.write().unwrap();
        rig.set_len(BLOCKS + 5);
        rig.check();
        assert!(rig.is_on("/b") && *rig.moved.lock() == [PathBuf::from("/b/meta")], "{:?}", rig.moved.lock());
        assert!(superblock::has_state(&*rig.disk, Path::new("/b/meta")) && !rig.disk.exists(&Path::new("/b/meta").join(COPY)));
    }
}

#[test]
fn no_copy_replaces_an_abandoned_file_that_is_set_aside() {
    let mut rig = rig(1, &[]);
    rig.settle();
    rig.twin.abandon();
    superblock::set_state_aside(&*rig.disk, Path::new("/a/meta")).unwrap();
    let (first, copies) = rig.twin.all();
    rig.twin.look(&first, &copies);
    assert!(rig.is_on("/a") && rig.moved.lock().is_empty());
}

#[test]
fn a_copy_whose_device_fails_is_given_up_and_the_state_stays() {
    let _reached = must_reach(&["meta.state_copy_lost"]);
    let mut rig = rig(1, &[]);
    rig.settle();
    // There is another device for it, which has nothing yet when the state's own fails.
    rig.devices[2].cut_now();
    rig.devices[1].fail_write(1);
    rig.write().unwrap();
    assert!(rig.twin.copies().is_empty() && rig.is_on("/a"));
    rig.devices[0].fail_write(1);
    assert!(rig.write().is_err(), "there is no other");
    assert!(rig.moved.lock().is_empty());
}

#[test]
fn devices_that_are_slow_together_are_waited_for() {
    let mut rig = rig(1, &[]);
    rig.settle();
    rig.devices[..2].iter().for_each(|d| d.hold_flushes(true));
    let slow = rig.devices.clone();
    let later = std::thread::spawn(move || {
        std::thread::sleep(PATIENCE * 2);
        slow.iter().for_each(|d| d.hold_flushes(false));
    });
    rig.write().unwrap();
    block_on(rig.twin.flush_all()).unwrap();
    later.join().unwrap();
    assert!(rig.is_on("/a") && rig.twin.copies() == [(PathBuf::from("/b/meta"), true)], "{:?}", rig.twin.copies());
}

#[test]
fn a_device_that_is_slow_is_waited_for_where_no_copy_can_stand_in() {
    let mut rig = rig(1, &["/b/meta"]);
    rig.settle();
    rig.devices[0].hold_flushes(true);
    let slow = rig.devices[0].clone();
    let later = std::thread::spawn(move || {
        std::thread::sleep(PATIENCE * 2);
        slow.hold_flushes(false);
    });
    rig.write().unwrap();
    block_on(rig.twin.flush_all()).unwrap();
    later.join().unwrap();
    rig.check();
    assert!(rig.is_on("/a") && rig.moved.lock().len() == 1, "the copy was asked");
}

#[test]
fn a_state_goes_on_nowhere_that_is_not_written_down() {
    let mut rig = rig(2, &["/b/meta", "/c/meta"]);
    rig.settle();
    rig.devices[0].fail_write(1);
    assert!(rig.write().is_err() && rig.is_on("/a"));
    assert_eq!(rig.moved.lock().len(), 2, "each copy was tried");
}

#[test]
fn a_state_outlives_as_many_devices_as_it_has_copies_though_they_fail_at_once() {
    let _reached = must_reach(&["meta.state_moved"]);
    let faults: [fn(&SimDisk); 4] = [|d| d.fail_write(1), |d| d.cut_now(), |d| d.hold_flushes(true), |d| d.fail_read(1)];
    for fault in faults {
        let mut rig = rig(2, &[]);
        rig.settle();
        rig.devices[..2].iter().for_each(fault);
        for _ in 0..20 {
            rig.write().unwrap();
            block_on(rig.twin.flush_all()).unwrap();
        }
        rig.check();
        rig.devices[..2].iter().for_each(SimDisk::cut_now);
        rig.write().unwrap();
        rig.check();
        assert!(rig.is_on("/c") && rig.moved.lock().last() == Some(&PathBuf::from("/c/meta")), "{:?}", rig.moved.lock());
    }
}

#[test]
fn a_copy_that_cannot_take_over_leaves_that_to_the_next() {
    let mut rig = rig(2, &["/b/meta"]);
    rig.settle();
    rig.devices[0].fail_write(1);
    rig.write().unwrap();
    rig.check();
    assert!(rig.is_on("/c"));
}

/// Nothing more fits on a device but what it keeps back.
fn fill_up(rig: &Rig, n: usize) {
    let space = rig.devices[n].space(Path::new(DIRS[n])).unwrap();
    rig.devices[n].set_capacity(Some(space.total - space.free));
}

#[test]
fn a_state_goes_on_where_there_is_room() {
    let mut rig = rig(2, &[]);
    rig.settle();
    fill_up(&rig, 1);
    rig.devices[0].fail_write(1);
    rig.write().unwrap();
    rig.check();
    assert!(rig.is_on("/c") && *rig.moved.lock() == [PathBuf::from("/c/meta")], "{:?}", rig.moved.lock());
}

#[test]
fn a_state_whose_device_is_full_goes_on_where_there_is_room() {
    let mut rig = rig(2, &[]);
    rig.settle();
    (0..2).for_each(|n| fill_up(&rig, n));
    // Blocks that nothing was written to yet take room.
    for blocks in (BLOCKS..).step_by(64).take(8) {
        rig.set_len(blocks + 64);
        let data = AlignedBuf::zeroed(64 * BLOCK as usize);
        block_on(rig.twin.write_at(blocks * BLOCK, vec![data.freeze()])).unwrap();
    }
    rig.check();
    assert!(rig.is_on("/c"));
    fill_up(&rig, 2);
    rig.set_len(BLOCKS + 2000);
    let more = AlignedBuf::zeroed(1000 * BLOCK as usize);
    assert!(block_on(rig.twin.write_at((BLOCKS + 1000) * BLOCK, vec![more.freeze()])).is_err_and(|e| e.is_no_space()));
    assert!(rig.is_on("/c"), "nobody has room");
}

#[test]
fn a_folder_that_leaves_the_cluster_keeps_no_copy() {
    let mut rig = rig(2, &[]);
    rig.settle();
    rig.twin.keep_in(vec!["/a/meta".into(), "/c/meta".into()], &[]);
    assert_eq!(rig.twin.copies(), [(PathBuf::from("/c/meta"), true)]);
    assert!(!rig.disk.exists(&Path::new("/b/meta").join(COPY)));
    rig.write().unwrap();
    rig.check();
}
