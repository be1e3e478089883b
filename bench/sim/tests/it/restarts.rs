//! A mount's process is replaced, also together with the leader and on a lossy network.

mod delegated_locks;

use bytes::Bytes;
use holdfast_bench_sim::multinode::{Broken, Mounted, World, simulate};
use holdfast_fs_vfs::ledger::{self, Ledger};
use holdfast_fs_vfs::locks::{LockArgs, LockClass, LockMode, LockReply};
use holdfast_fs_vfs::{Caller, Config, CreateArgs, Error, HandleId, Legacy, NodeId, OpenFlags, ROOT, ReadArgs, Vfs, WriteArgs};
use holdfast_objstore_proto::Code;
use holdfast_objstore_rpc::Peer;
use holdfast_objstore_rpc::sim::Faults;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::time::sleep;

/// These seeds cover both kinds of network, and both orders of planned restarts and crashes.
const DEFAULT_SEEDS: Range<u64> = 0..2;
const RESTARTS: u64 = 4;

type File = (NodeId, HandleId);

struct Process {
    vfs: Arc<Vfs>,
    _client: Arc<holdfast_fs_node::Client>,
    address: String,
    ledger: Ledger,
    memory: Arc<Vec<AtomicU64>>,
}

impl Process {
    async fn start(world: &World, number: u64, legacy: Option<Arc<Legacy>>) -> Result<Self, Broken> {
        let (address, memory) = (format!("process-{number}"), Arc::new(Vec::from_iter((0..1024).map(|_| AtomicU64::new(0)))));
        let ledger = Ledger::new(memory.clone());
        let config = Config { ledger: ledger.clone(), legacy: legacy.clone(), ..Config::default() };
        let Mounted { vfs, client } = world.mount_with(Peer::Client(World::CLIENT_TOKEN), &address, "home", config).await?;
        if let Some(legacy) = legacy {
            vfs.take_over(&legacy, None).await.unwrap();
        }
        Ok(Self { vfs, _client: client, address, ledger, memory })
    }

    /// Nothing that the process does afterwards reaches the cluster or the ledger.
    fn kill(&self, world: &World) -> Option<Arc<Legacy>> {
        self.ledger.freeze();
        world.network.isolate(&self.address);
        Some(Arc::new(Legacy::new(ledger::read(&self.memory).unwrap())))
    }
}

async fn open(vfs: &Vfs, name: &'static str) -> File {
    let file = open_unsynced(vfs, name).await;
    vfs.fsync(file.1, false).await.unwrap();
    file
}

async fn open_unsynced(vfs: &Vfs, name: &'static str) -> File {
    let open = OpenFlags { flags: libc::O_RDWR | libc::O_CREAT, kill_suidgid: false };
    let created = vfs.create(Caller::default(), CreateArgs { parent: ROOT, name: name.into(), mode: 0o644, open }).await.unwrap();
    (created.entry.attr.node, created.open.handle)
}

async fn write(vfs: &Vfs, (node, handle): File, byte: u8) {
    let (data, (append, direct, sync, kill_suidgid, from_cache)) = (vec![byte; 100].into(), Default::default());
    vfs.write(WriteArgs { node, handle, offset: 0, data, direct, append, sync, kill_suidgid, from_cache }).await.unwrap();
}

async fn first_byte(vfs: &Vfs, (node, handle): File) -> Result<Bytes, Error> {
    Ok(vfs.read(ReadArgs { node, handle, offset: 0, len: 1 }).await?.concat().into())
}

async fn lock(vfs: &Vfs, (_, handle): File, mode: LockMode) -> Result<LockReply, Error> {
    let args = LockArgs { handle, class: LockClass::Record, owner: 1, start: 0, end: 9, mode, pid: 1, wait: true };
    vfs.set_lock(args, std::future::pending()).await
}

fn scenario(seed: u64, steps: impl AsyncFnOnce(&World) -> Result<(), Broken>) {
    let result = simulate(seed, None, true, steps);
    result.unwrap_or_else(|failure| panic!("{}\nseed {seed}: {}: {}", failure.trace.join("\n"), failure.promise, failure.why));
}

#[test]
fn locks_and_unlinked_files_pass_to_the_next_process_and_losses_are_reported() {
    restart_with_locks_and_unlinked_files(DEFAULT_SEEDS);
}

#[test]
#[ignore = "full: more seeds"]
fn locks_and_unlinked_files_pass_on_more_seeds() {
    restart_with_locks_and_unlinked_files(DEFAULT_SEEDS.end..8);
}

fn restart_with_locks_and_unlinked_files(seeds: Range<u64>) {
    for seed in seeds {
        scenario(seed, async |world| {
            world.build(3, 1, Code::new(2, 1)).await?;
            let (mut process, rival) = (Process::start(world, 0, None).await?, world.mount("rival", "home").await?);
            let (locked, unlinked, data) =
                (open(&process.vfs, "locked").await, open(&process.vfs, "unlinked").await, open(&process.vfs, "data").await);
            write(&process.vfs, unlinked, 7).await;
            process.vfs.unlink(ROOT, "unlinked".into()).await.unwrap();
            process.vfs.syncfs().await.unwrap();
            assert_eq!(lock(&process.vfs, locked, LockMode::Exclusive).await, Ok(LockReply::Done));
            let (contested, observed, waiting) = (open(&rival.vfs, "locked").await, open(&rival.vfs, "data").await, rival.vfs.clone());
            let waiter = tokio::spawn(async move { lock(&waiting, contested, LockMode::Exclusive).await });
            world.network.set_faults(if seed % 2 == 0 { Faults::default() } else { Faults::lossy() });

            for number in 1..=RESTARTS {
                let (is_planned, is_failover, byte) = ((seed / 2 + number) % 2 == 0, number > RESTARTS / 2, number as u8);
                write(&process.vfs, data, byte).await;
                if is_planned {
                    while !process.vfs.is_ready_to_seal() {
                        process.vfs.write_back_for_restart().await.unwrap();
                    }
                    process.vfs.seal(Vec::new());
                }
                let (legacy, leader) = (process.kill(world), world.leader().await?);
                if is_failover {
                    world.power_off(leader);
                }
                process = Process::start(world, number, legacy).await?;
                let synced = process.vfs.fsync(data.1, false).await;
                assert!(synced.is_ok() || !is_planned, "seed {seed}: a planned restart lost data");
                assert_eq!(process.vfs.fsync(data.1, false).await, Ok(()), "seed {seed}: a loss is reported once");
                assert!(synced.is_err() || first_byte(&rival.vfs, observed).await.unwrap() == [byte][..], "seed {seed}: a silent loss");
                if is_failover {
                    world.power_on(leader).await?;
                }
                // Longer than a lease and than the grace of an orphan.
                sleep(Duration::from_secs(20)).await;
                assert!(!waiter.is_finished(), "seed {seed}: the lock was lost in restart {number}");
                assert_eq!(first_byte(&process.vfs, unlinked).await, Ok(Bytes::from_static(&[7])), "seed {seed}");
            }
            assert_eq!(lock(&process.vfs, locked, LockMode::Unlocked).await, Ok(LockReply::Done));
            assert_eq!(waiter.await.unwrap(), Ok(LockReply::Done));
            Ok(())
        });
    }
}

#[test]
fn a_lock_that_only_a_delegate_knew_passes_to_the_next_process() {
    for is_failover in [false, true] {
        scenario(1, async |world| {
            world.build(3, 1, Code::new(2, 1)).await?;
            let process = Process::start(world, 0, None).await?;
            let rival = world.mount("rival", "home").await?;
            let locked = open(&process.vfs, "locked").await;
            let contested = open(&rival.vfs, "locked").await;

            assert_eq!(lock(&process.vfs, locked, LockMode::Shared).await, Ok(LockReply::Done));
            world.network.isolate(&process.address);
            assert_eq!(lock(&process.vfs, locked, LockMode::Exclusive).await, Ok(LockReply::Done));
            let legacy = process.kill(world);

            let waiting = rival.vfs.clone();
            let waiter = tokio::spawn(async move { lock(&waiting, contested, LockMode::Shared).await });

            if is_failover {
                world.power_off(world.leader().await?);
            }
            let next = Process::start(world, 1, legacy).await?;
            sleep(Duration::from_secs(20)).await;
            assert!(!waiter.is_finished());

            assert_eq!(lock(&next.vfs, locked, LockMode::Unlocked).await, Ok(LockReply::Done));
            assert_eq!(waiter.await.unwrap(), Ok(LockReply::Done));
            Ok(())
        });
    }
}

#[test]
fn a_successor_that_comes_after_the_lease_reports_the_lost_lock() {
    scenario(1, async |world| {
        world.build(3, 1, Code::new(2, 1)).await?;
        let (process, rival) = (Process::start(world, 0, None).await?, world.mount("rival", "home").await?);
        let (locked, plain) = (open(&process.vfs, "locked").await, open(&process.vfs, "plain").await);
        assert_eq!(lock(&process.vfs, locked, LockMode::Exclusive).await, Ok(LockReply::Done));
        let legacy = process.kill(world);
        let contested = open_unsynced(&rival.vfs, "locked").await;
        assert_eq!(rival.vfs.fsync(contested.1, false).await, Err(Error::Io), "the dead process had the file open for writing");
        assert_eq!(lock(&rival.vfs, contested, LockMode::Exclusive).await, Ok(LockReply::Done));
        let next = Process::start(world, 1, legacy).await?;
        assert_eq!((first_byte(&next.vfs, locked).await, first_byte(&next.vfs, plain).await), (Err(Error::Io), Ok(Bytes::new())));
        Ok(())
    });
}
