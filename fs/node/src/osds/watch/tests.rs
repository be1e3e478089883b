//! The disk watch on simulated disks and a paused clock.

use super::*;
use crate::osds::{ClusterFiles, Told};
use holdfast_objstore_base::sim::SimDisk;
use holdfast_objstore_host::layout::{self, Layout, OsdPlace};
use holdfast_objstore_host::osd::Opened;
use holdfast_objstore_osd::{Config, FormatOptions, Osd};
use holdfast_objstore_proto::Code;

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Events(Mutex<BTreeSet<String>>);

impl Directories for Events {
    fn unlock(&self, dir: &Path) {
        self.0.lock().insert(format!("unlock {}", dir.display()));
    }
    fn close_metadata<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, ()> {
        self.0.lock().insert(format!("close {}", dir.display()));
        Box::pin(async {})
    }
    fn on_home_failed<'a>(&'a self, _: &'a str) -> BoxFuture<'a, ()> {
        assert!(self.0.lock().insert("home failed".into()), "it is reported once");
        Box::pin(async {})
    }
}

struct Unrecorded;

impl ClusterFiles for Unrecorded {
    fn record(&self, _: &Layout, _: &[Arc<OsdState>], _: Told) -> anyhow::Result<()> {
        Ok(())
    }
    fn mounted_at(&self, _: &Path) -> Option<PathBuf> {
        None
    }
}

/// The metadata is in `/0`. Each of `/0` and `/1` has one OSD. All three have a disk of their own.
struct Rig {
    home: SimDisk,
    disks: Vec<SimDisk>,
    watch: DiskWatch,
    events: Events,
}

impl Rig {
    async fn new() -> Rig {
        let home = SimDisk::new(9);
        home.create_dir_all(Path::new("/0")).unwrap();
        home.write_small(&Path::new("/0").join(FILE), b"{}", 0o644).unwrap();

        let places = (0..2).map(|id| OsdPlace { id, dir: id.into(), path: format!("osd.{id}"), ..OsdPlace::default() }).collect();
        let layout = layout::finish(false, 7, Code::new(1, 1), vec!["/0".into(), "/1".into()], places);

        let mut disks = Vec::new();
        let mut states = Vec::new();
        for (id, path) in &layout.osds {
            let disk = SimDisk::new(id.0.into());
            Osd::format(&disk, path, FormatOptions { segment_bytes: 64 << 10, ..FormatOptions::new(7, *id, 1, 1) }).unwrap();
            let config = Config { capacity_bytes: Some(4 << 20), blocking: Blocking::Here, ..Config::default() };
            let osd = Osd::open(Arc::new(disk.clone()), path, config).await.unwrap().0;
            states.push(OsdState::open(
                *id,
                path.clone(),
                Opened { service: Arc::new(osd.clone()), osd, faults: 0, drives: Vec::new() },
                true,
                false,
            ));
            disks.push(disk);
        }

        let watch = DiskWatch::new(OsdTable::new(layout, states, Box::new(Unrecorded)), Arc::new(home.clone()), Blocking::Here);
        Rig { home, disks, watch, events: Events::default() }
    }

    async fn run(&self, time: Duration) {
        tokio::time::timeout(time, self.watch.run(&self.events)).await.unwrap_err();
    }

    fn failed(&self) -> Vec<bool> {
        self.watch.table.list().iter().map(|osd| osd.failure().is_some()).collect()
    }

    fn events(&self) -> Vec<String> {
        self.events.0.lock().iter().cloned().collect()
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_osd_fails_within_a_minute_of_its_disk_and_its_directory_is_unlocked() {
    let rig = Rig::new().await;
    rig.run(MINUTE).await;
    assert_eq!((rig.failed(), rig.events()), (vec![false, false], vec![]));
    rig.disks[1].cut_now();
    rig.run(MINUTE).await;
    assert_eq!((rig.failed(), rig.events()), (vec![false, true], vec!["unlock /1".into()]));
}

#[tokio::test(start_paused = true)]
async fn a_dead_metadata_disk_is_closed_and_reported_once() {
    let rig = Rig::new().await;
    rig.home.cut_now();
    assert!(rig.watch.probe_home().await.is_err());
    rig.run(MINUTE).await;
    assert_eq!(rig.events(), ["close /0", "home failed", "unlock /0"]);
    assert!(rig.watch.has_failed(Path::new("/0")) && !rig.watch.has_failed(Path::new("/1")));
}

#[tokio::test(start_paused = true)]
async fn only_lasting_errors_of_the_disk_count() {
    let error = |errno| DiskError::Io { call: "read", path: "/0".into(), errno };
    let [eio, enoent, enomem, emfile, erofs] = [5, 2, 12, 24, 30].map(error);
    let watch = Rig::new().await.watch;
    assert_eq!([&eio, &erofs, &enoent, &enomem, &emfile].map(|error| watch.is_fault(error)), [true, true, false, false, false]);
    let mut schedule = Schedule::new();
    let verdicts = [true, true, false, true, true, true].map(|fails| schedule.record(fails.then(|| eio.clone())).is_some());
    assert_eq!(verdicts, [false, false, false, false, false, true]);
}
