//! Remote mounts that write one file or directory together: what that costs, and the guarantees that it keeps.

use super::{Cluster, LEASE, SECOND, open};
use crate::rig::*;
use futures::future::{join, join_all};
use holdfast_fs_vfs::{Error, HandleId, NodeId, ROOT, WriteArgs};
use holdfast_meta_server::Service;
use holdfast_objstore_base::rng::Rng;
use holdfast_objstore_client::fake::Point;
use holdfast_objstore_rpc::sim::Faults;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::sync::Arc;
use tokio::time::{sleep, timeout};

const MIB: u64 = 1 << 20;

pub(super) type File = (NodeId, HandleId);

impl Cluster {
    pub(super) fn service(&self) -> Arc<Service> {
        self.node.as_ref().unwrap().0.leader().unwrap()
    }

    /// Mounts named `0`, `1` and so on. Each has a share of the file `f`, with one byte at its multiple of `stride`.
    pub(super) async fn sharers<const N: usize>(&self, stride: u64) -> [(Mount, File); N] {
        let mut all = Vec::new();
        for n in 0..N {
            let mount = self.mount(&n.to_string()).await;
            let file = if n == 0 { mount.file("f").await } else { open(&mount, "f").await };
            all.push((mount, file));
        }
        for _ in 0..4 {
            for (n, (mount, file)) in (0..).zip(&all) {
                mount.put(*file, n * stride, vec![0]).await;
            }
        }
        assert!(all.iter().all(|(mount, _)| mount.metrics().vfs_claimed_ranges.get() > 0));
        std::array::from_fn(|n| all[n].clone())
    }
}

pub(super) async fn create(mount: &Mount, name: &str) {
    assert!(mount.find(ROOT, name).await.is_none());
    let file = mount.make(ROOT, name, libc::O_WRONLY | libc::O_EXCL).await;
    mount.put(file, 0, name.to_string()).await;
    mount.flush(file.1).await.unwrap();
    mount.release(file.1);
}

#[tokio::test(start_paused = true)]
async fn writers_of_separate_regions_cause_no_recall_and_at_most_one_commit_per_4_mib() {
    const REGION: u64 = 1_000_000_007;
    for len in [47_008, MIB] {
        let c = Cluster::new(1).await;
        let (mounts, service) = (c.sharers::<4>(REGION).await, c.service());
        let counts = || [service.metrics().recalls.get(), service.metrics().commands.get()];
        let (before, writes) = (counts(), 16 * MIB / len);
        let write = async |(n, (mount, file)): (u64, &(Mount, File))| {
            for at in 0..writes {
                mount.put(*file, n * REGION + at * len, vec![n as u8 + 1; len as usize]).await;
                sleep(2 * SECOND / writes as u32).await;
            }
            mount.fsync(file.1, false).await.unwrap();
        };
        join_all((0..).zip(&mounts).map(write)).await;
        let [recalls, commits] = [0, 1].map(|n| counts()[n] - before[n]);
        println!("64 MiB in writes of {len}: {recalls} recalls, {commits} commits, {} claims", service.metrics().claims.get());
        assert!(recalls == 0 && commits <= 16);
        assert_eq!(mounts[0].0.get(mounts[0].1, 3 * REGION + writes * len - 2, 9).await, [4, 4]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_create_in_a_shared_directory_waits_for_no_commit() {
    let c = Cluster::new(1).await;
    let (mounts, service) = ([c.mount("a").await, c.mount("b").await], c.service());
    for n in 0..10 {
        create(&mounts[n % 2], &n.to_string()).await;
    }
    mounts[0].fsyncdir(ROOT).await.unwrap();
    let counts = || [&service.metrics().recalls, &service.metrics().commands, &service.metrics().claims].map(|count| count.get());
    let [recalls, commits, claims] = counts();
    for n in 10..50 {
        create(&mounts[n % 2], &n.to_string()).await;
    }
    assert_eq!(mounts[0].size(ROOT).await, 50);
    assert_eq!(counts(), [recalls, commits, claims + 40]);
    assert_eq!(mounts[0].names(ROOT).await.len(), 52);
    assert_eq!(mounts[0].get(open(&mounts[0], "49").await, 0, 9).await, b"49");
}

#[tokio::test(start_paused = true)]
async fn a_mount_that_works_alone_makes_no_request_beside_its_commits() {
    let c = Cluster::new(1).await;
    let (a, service) = (c.mount("a").await, c.service());
    let file = a.file("f").await;
    let before = service.metrics().reads.get();
    for n in 0..10 {
        create(&a, &n.to_string()).await;
        a.put(file, n, "x").await;
        a.fsync(file.1, false).await.unwrap();
        a.fsyncdir(ROOT).await.unwrap();
    }
    assert_eq!(service.metrics().reads.get(), before);
}

#[tokio::test(start_paused = true)]
async fn a_marker_that_follows_a_close_does_not_outlive_the_data() {
    let c = Cluster::new(1).await;
    let [(a, on_a), (b, on_b)] = c.sharers(100).await;
    a.put(on_a, 0, "data").await;
    a.flush(on_a.1).await.unwrap();
    a.release(on_a.1);
    a.file("done").await;
    c.net.isolate("0");
    sleep(2 * LEASE).await;
    assert!(b.find(ROOT, "done").await.is_some());
    assert_eq!(b.get(on_b, 0, 4).await, b"data");
}

#[tokio::test(start_paused = true)]
async fn an_eviction_loses_only_its_own_writes_since_any_mounts_fsync_and_every_writer_gets_an_error() {
    let c = Cluster::new(1).await;
    let [(a, on_a), (b, on_b)] = c.sharers(4).await;
    a.put(on_a, 0, "kept").await;
    b.fsync(on_b.1, false).await.unwrap();
    a.put(on_a, 0, "lost").await;
    b.put(on_b, 4, " too").await;
    c.net.isolate("0");
    sleep(2 * LEASE).await;
    c.net.heal();
    assert_eq!((a.fsync(on_a.1, false).await, b.fsync(on_b.1, false).await), (Err(Error::Io), Err(Error::Io)));
    assert_eq!(b.fsync(on_b.1, false).await, Ok(()));
    assert_eq!(b.get(on_b, 0, 99).await, b"kept too");
}

#[tokio::test(start_paused = true)]
async fn a_full_quota_refuses_only_the_writes_that_extend_a_shared_file() {
    let c = Cluster::new(1).await;
    let service = c.service();
    assert_eq!(service.set_quota(&name("home"), name(""), Some(MIB), None).await, Ok(true));
    let [(a, on_a), (b, on_b)] = c.sharers(1).await;
    a.fsync(on_a.1, false).await.unwrap();
    b.put(on_b, MIB - 1, "x").await;
    b.fsync(on_b.1, false).await.unwrap();
    // The refusal makes `a` learn the usage.
    let other = a.file("other").await;
    assert_eq!(a.write(a.args(other, MIB, "x")).await, Err(Error::QuotaExceeded));
    a.put(on_a, MIB / 2, "within").await;
    assert_eq!(a.write(a.args(on_a, MIB, "beyond")).await, Err(Error::QuotaExceeded));
}

#[tokio::test(start_paused = true)]
async fn a_command_that_recalls_its_own_mounts_slow_share_is_repeated_until_it_succeeds() {
    let c = Cluster::new(1).await;
    let [(a, on_a), (b, on_b)] = c.sharers(MIB).await;
    a.put(on_a, 0, vec![1; 100_000]).await;
    let slow_disks = c.fake.hold(Point::Write);
    let delay = async {
        sleep(12 * SECOND).await;
        drop(slow_disks);
    };
    assert_eq!(timeout(2 * LEASE, join(a.unlink(ROOT, name("f")), delay)).await, Ok((Ok(()), ())));
    assert_eq!(b.get(on_b, 99_999, 2).await, [1, 0]);
}

#[tokio::test(start_paused = true)]
#[ignore = "full: thousands of commands"]
async fn a_command_that_waits_for_its_own_mounts_share_does_not_keep_the_window_full() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let (on_a, on_b) = (a.file("f").await, open(&b, "f").await);
    // Nothing packs inline data here, so it would fill the log.
    for _ in 0..4 {
        a.put(on_a, 0, vec![1; 100_000]).await;
        b.put(on_b, MIB, vec![1; 100_000]).await;
    }
    assert!(a.metrics().vfs_claimed_ranges.get() > 0);
    let other = a.file("other").await;
    let slow_disks = c.fake.hold(Point::Write);
    let fill_the_window = async {
        for size in 1..holdfast_meta_client::limits::REPLIES_MAX + 9 {
            a.resize(other.0, size).await;
            a.fsync(other.1, false).await.unwrap();
        }
        drop(slow_disks);
    };
    assert_eq!(timeout(20 * LEASE, join(a.unlink(ROOT, name("f")), fill_the_window)).await, Ok((Ok(()), ())));
}

/// Each mount rewrites its own bytes without a pause, on disks that take `seconds` for a write. `work` must end all the same.
async fn beside_slow_writers(c: &Cluster, writers: &[(Mount, File)], seconds: u32, work: impl Future) {
    let write = async |(n, (mount, file)): (u64, &(Mount, File))| {
        while mount.write(mount.args(*file, n * 20_000, vec![1; 20_000])).await.is_ok() {
            sleep(seconds * SECOND / 20).await;
        }
    };
    let delay = async {
        for _ in 0..10 {
            let hold = c.fake.hold(Point::Write);
            sleep(seconds * SECOND).await;
            drop(hold);
            sleep(SECOND / 1000).await;
        }
    };
    tokio::select! {
        biased;
        () = delay => panic!("it starves"),
        _ = join_all((0..).zip(writers).map(write)) => panic!("the writes fail"),
        _ = async { sleep(SECOND / 4).await; work.await } => {}
    }
}

#[tokio::test(start_paused = true)]
async fn slow_writers_starve_neither_an_fsync_nor_a_read() {
    for (seconds, reads) in [(1, false), (1, true), (20, false), (20, true)] {
        println!("{seconds} s per write, reading: {reads}");
        let c = Cluster::new(1).await;
        let [writers @ .., (mount, (node, handle))] = c.sharers::<4>(20_000).await;
        let read = holdfast_fs_vfs::ReadArgs { node, handle, offset: 0, len: 60_000 };
        let work = async { if reads { mount.read(read).await.map(drop) } else { mount.fsync(handle, false).await }.unwrap() };
        beside_slow_writers(&c, &writers, seconds, work).await;
    }
}

/// The versions of a record that has one writer at a time.
#[derive(Default)]
struct Record {
    begun: Cell<u8>,
    /// Acknowledged, or seen by a reader.
    certain: Cell<u8>,
    is_being_written: Cell<bool>,
}

const RECORD_BYTES: usize = 9000;
const RECORDS: usize = 24;

async fn check_records(mount: &Mount, (node, handle): File, records: &[Record], wanted: Range<usize>) {
    let floors = Vec::from_iter(records.iter().map(|record| record.certain.get()));
    let (offset, len) = ((wanted.start * RECORD_BYTES) as u64, (wanted.len() * RECORD_BYTES) as u32);
    let data = mount.read(holdfast_fs_vfs::ReadArgs { node, handle, offset, len }).await.unwrap().concat();
    assert_eq!(data.len(), len as usize);
    for (n, bytes) in wanted.zip(data.chunks(RECORD_BYTES)) {
        assert!(bytes[1..] == bytes[..RECORD_BYTES - 1], "record {n} is torn");
        assert!((floors[n]..=records[n].begun.get()).contains(&bytes[0]), "record {n} is {} after {}", bytes[0], floors[n]);
        records[n].certain.set(records[n].certain.get().max(bytes[0]));
    }
}

/// Three programs on each of three mounts work through a restart of the leader. Returns the claims of ranges and of names.
async fn work_together(seed: u64) -> [u64; 2] {
    let mut c = Cluster::new(seed).await;
    let (mounts, end) = (c.sharers::<3>(RECORD_BYTES as u64).await, (RECORDS * RECORD_BYTES) as u64);
    mounts[0].0.put(mounts[0].1, end - 1, vec![0]).await;
    c.net.set_faults(if seed.is_multiple_of(2) { Faults::lossy() } else { Faults::default() });

    let (records, appended, names): ([Record; RECORDS], Cell<u64>, RefCell<Vec<String>>) = Default::default();
    let series: [Cell<u32>; 3] = Default::default();

    let program = async |number: usize| {
        let ((mount, file), mut rng) = (&mounts[number % 3], Rng::new(seed * 9 + number as u64));
        for _ in 0..60 {
            let (choice, any) = (rng.below(200), rng.below(RECORDS as u64) as usize);
            let n = if choice < 97 { any / 3 * 3 + number % 3 } else { any };
            match choice {
                0..100 if !records[n].is_being_written.replace(true) => {
                    let version = records[n].begun.get() + 1;
                    records[n].begun.set(version);
                    let write = mount.args(*file, (n * RECORD_BYTES) as u64, vec![version; RECORD_BYTES]);
                    mount.write(WriteArgs { direct: rng.below(4) == 0, ..write }).await.unwrap();
                    records[n].certain.set(version);
                    records[n].is_being_written.set(false);
                }
                100 => {
                    mount.write(WriteArgs { append: true, ..mount.args(*file, 0, "+") }).await.unwrap();
                    appended.set(appended.get() + 1);
                }
                101 => mount.fallocate(file.1, 0, 0, 1).await.unwrap(),
                102 => check_records(mount, *file, &records, 0..RECORDS).await,
                103..108 => mount.fsync(file.1, false).await.unwrap(),
                108..115 => assert!(end + appended.get() <= mount.size(file.0).await),
                115..150 => {
                    // Some creates continue another mount's names.
                    let owner = if choice == 115 { any % 3 } else { number % 3 };
                    let new = format!("{owner}.{}", series[owner].replace(series[owner].get() + 1));
                    create(mount, &new).await;
                    names.borrow_mut().push(new);
                }
                150..156 => {
                    let Some(newest) = names.borrow_mut().pop() else { continue };
                    if rng.coin() {
                        assert_eq!(mount.find(ROOT, &newest).await.unwrap().attr.size, newest.len() as u64);
                    }
                    mount.unlink(ROOT, name(&newest)).await.unwrap();
                }
                _ => check_records(mount, *file, &records, n..n + 1).await,
            }
            sleep(SECOND / 1000 * rng.below(60) as u32).await;
        }
    };

    let restart = async {
        sleep(SECOND / 10 * (3 + seed % 11) as u32).await;
        c.cut_power();
        c.start().await;
    };

    timeout(40 * LEASE, join(join_all((0..9).map(&program)), restart)).await.expect("the programs end");

    for (mount, file) in &mounts {
        mount.fsync(file.1, false).await.unwrap();
        check_records(mount, *file, &records, 0..RECORDS).await;
        let found = (mount.size(file.0).await, mount.names(ROOT).await.len());
        assert_eq!(found, (end + appended.get(), names.borrow().len() + 3));
    }
    assert_eq!(c.service().check().unwrap(), Vec::<String>::new());
    [mounts[0].0.metrics().vfs_claimed_ranges.get(), mounts[0].0.metrics().vfs_claimed_names.get()]
}

fn work_together_on(seeds: Range<u64>) {
    let mut sums = [0; 2];
    for seed in seeds.clone() {
        println!("seed {seed}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        sums.iter_mut().zip(runtime.block_on(work_together(seed))).for_each(|(sum, claims)| *sum += claims);
    }
    println!("claims of ranges and names: {sums:?}");
    assert!(sums.iter().all(|sum| *sum > 2 * (seeds.end - seeds.start)));
}

#[test]
fn concurrent_programs_see_each_others_ranges_and_names() {
    work_together_on(0..2);
}

#[test]
#[ignore = "full: more seeds"]
fn concurrent_programs_see_each_others_ranges_and_names_on_more_seeds() {
    work_together_on(2..30);
}
