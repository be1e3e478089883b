//! Each release's log, applied by this build to an empty state, gives the rows that the release itself has stored.

use crate::state::{Item, decode, dump_rows};
use crate::superblock::{state_path, wal_path};
use bytes::Bytes;
use holdfast_meta_core::dump::describe;
use holdfast_meta_core::{MemKv, apply, check, initialise};
use holdfast_meta_log::raft;
use holdfast_objstore_base::disk::{Disk, Open};
use holdfast_objstore_base::dump::Line;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_proto::meta::{Request, TimeNs};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;
use std::process::Command;

/// The fixtures that have both their whole log and a late checkpoint, each with its metadata directory.
const FIXTURES: [(&str, &str); 16] = [
    ("level1/clean", "data/meta"),
    ("level1/multipart", "data/meta"),
    ("level2/backup2", "data/meta"),
    ("level3/protected", "data/meta"),
    ("level4/cloned", "data/meta"),
    ("level4/nodes4", "1-a/data/meta"),
    ("level5/repacked", "data/meta"),
    ("level5/nodes5", "1-a/data/meta"),
    ("level6/versions", "data/meta"),
    ("level6/nodes6", "1-a/data/meta"),
    ("level7/undeleted", "data/meta"),
    ("level7/nodes7", "1-a/data/meta"),
    ("level8/rotated", "data/meta"),
    ("level8/nodes8", "1-a/data/meta"),
    ("level9/compressed", "data/meta"),
    ("level9/nodes9", "1-a/data/meta"),
];

fn unpack(fixture: &str, meta: &str, into: &Path) {
    let archive = format!("{}/../../tests/fixtures/{fixture}.tar.xz", env!("CARGO_MANIFEST_DIR"));
    let mut tar = Command::new("tar");
    tar.current_dir(into).args(["-xf", &archive, "--exclude=ballast*", "--no-anchored", meta]);
    assert!(tar.status().unwrap().success(), "{archive}");
}

async fn logged_requests(dir: &Path) -> BTreeMap<u64, (TimeNs, Request)> {
    let requests = Mutex::new(BTreeMap::new());
    let collect = |line: Line, bytes: &[u8]| {
        let index: u64 = line.field("index").unwrap().parse().unwrap();
        let now: TimeNs = line.field("now_ns").unwrap().parse().unwrap();
        requests.lock().insert(index, (now, decode::<Request>(bytes).unwrap()));
        line
    };
    raft::dump(&RealDisk::new(), &wal_path(dir), &collect, &mut |_| Ok(())).await.unwrap();
    requests.into_inner()
}

/// The index of the checkpoint, and its rows.
fn checkpoint(dir: &Path) -> (u64, MemKv) {
    let mut applied = 0;
    let mut rows = MemKv::default();
    let file = RealDisk::new().open(&state_path(dir), Open::Existing).unwrap();
    dump_rows(file, (Bound::Unbounded, Bound::Unbounded), &mut |item| {
        match item {
            Item::Mark(_, index, _) => applied = index,
            Item::Row(key, value) => _ = rows.0.insert(key.to_vec(), Bytes::copy_from_slice(value.unwrap())),
            Item::Damage(why) => panic!("{why}"),
        }
        Ok(())
    })
    .unwrap();
    (applied, rows)
}

#[tokio::test]
async fn released_logs_replay_to_identical_rows() {
    for (fixture, meta) in FIXTURES {
        let work = tempfile::tempdir_in(std::env::var("HOLDFAST_TEST_DIR").unwrap_or("/var/tmp".into())).unwrap();
        unpack(fixture, meta, work.path());
        let dir = work.path().join(meta);
        let requests = logged_requests(&dir).await;
        let (applied, released) = std::thread::spawn(move || checkpoint(&dir)).join().unwrap();
        assert!(released.0.len() > 500, "{fixture} has an early checkpoint");

        let mut replayed = MemKv::default();
        initialise(&mut replayed).unwrap();
        for (index, (now, request)) in requests.range(..=applied) {
            apply(&mut replayed, *index, *now, request).unwrap();
        }
        for key in released.0.keys().chain(replayed.0.keys()) {
            let shown = |kv: &MemKv| kv.0.get(key).map(|value| describe(Line::new("row", Path::new(fixture)), key, value).to_string());
            assert!(replayed.0.get(key) == released.0.get(key), "replayed: {:?}\nreleased: {:?}", shown(&replayed), shown(&released));
        }
        assert_eq!(check(&replayed), Vec::<String>::new(), "{fixture}");
    }
}
