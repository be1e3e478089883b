//! Random lock requests of two mounts, between restarts of their processes, evictions and failovers. Each outcome is known in advance.
//!
//! The main search has no ledger, so its mounts cannot take over locks.

use super::{File, Process, open, open_unsynced, scenario};
use holdfast_fs_vfs::locks::{LockArgs, LockClass, LockMode, LockReply};
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::Code;
use holdfast_objstore_rpc::sim::Faults;
use std::time::Duration;
use tokio::time::sleep;

const BYTES: usize = 3;
const MODES: [LockMode; 3] = [LockMode::Unlocked, LockMode::Shared, LockMode::Exclusive];

struct Locker {
    process: Process,
    file: File,
    held: [LockMode; BYTES],
}

impl Locker {
    /// The handle is read-only, so a reported loss does not take its locks.
    async fn new(process: Process) -> Self {
        let (node, handle) = open_unsynced(&process.vfs, "locked").await;
        let flags = holdfast_fs_vfs::OpenFlags { flags: libc::O_RDONLY, kill_suidgid: false };
        let file = (node, process.vfs.open(node, flags).await.unwrap().handle);
        process.vfs.release(handle);
        Self { process, file, held: [LockMode::Unlocked; BYTES] }
    }

    async fn request(&mut self, rival: [LockMode; BYTES], rng: &mut Rng) {
        let at = rng.below(BYTES as u64) as usize;
        let mode = MODES[rng.below(3) as usize];
        let conflicts = mode.min(rival[at]) != LockMode::Unlocked && mode.max(rival[at]) == LockMode::Exclusive;
        let args = LockArgs {
            handle: self.file.1,
            class: LockClass::Record,
            owner: 1,
            start: at as u64,
            end: at as u64,
            mode,
            pid: 1,
            wait: false,
        };
        if mode != LockMode::Unlocked && rng.coin() {
            assert_eq!(self.process.vfs.test_lock(args).await.unwrap().is_some(), conflicts);
        }
        let reply = self.process.vfs.set_lock(args, std::future::pending()).await;
        assert_eq!(reply, Ok(if conflicts { LockReply::WouldBlock } else { LockReply::Done }));
        if !conflicts {
            self.held[at] = mode;
        }
    }

    async fn unlock_all(&mut self) {
        self.process.vfs.close_locks(self.file.0, 1).await;
        self.held = [LockMode::Unlocked; BYTES];
    }
}

fn search(seed: u64, rounds: u64) {
    println!("seed {seed}");
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["meta.locks_recalled"]);
    scenario(seed, async |world| {
        world.build(3, 1, Code::new(2, 1)).await?;

        let mut rng = Rng::new(seed);
        let first = Process::start(world, 0, None).await?;
        first.vfs.release(open(&first.vfs, "locked").await.1);
        let mut delegate = Locker::new(first).await;
        let mut rival = Locker::new(Process::start(world, 1, None).await?).await;
        world.network.set_faults(Faults { delay_max: Duration::from_millis(seed % 3 * 20), ..Faults::default() });

        for round in 2..2 + rounds {
            // The delegate works alone for longer than the quiet period.
            rival.unlock_all().await;
            sleep(Duration::from_secs(6)).await;
            for _ in 0..10 {
                sleep(Duration::from_millis(rng.below(2) * 300)).await;
                delegate.request(rival.held, &mut rng).await;
            }

            let failed_leader = if round % 4 != 0 && rng.coin() { Some(world.leader().await?) } else { None };
            if let Some(leader) = failed_leader {
                world.power_off(leader);
                delegate.request(rival.held, &mut rng).await;
            }

            match round % 4 {
                1 => {
                    let legacy = delegate.process.kill(world);
                    delegate.process = Process::start(world, round, legacy).await?;
                }
                2 => {
                    delegate.process.kill(world);
                    // Longer than an election and a lease.
                    sleep(Duration::from_secs(25)).await;
                    delegate = Locker::new(Process::start(world, round, None).await?).await;
                }
                _ => {}
            }

            for _ in 0..6 {
                rival.request(delegate.held, &mut rng).await;
                delegate.request(rival.held, &mut rng).await;
            }

            if let Some(leader) = failed_leader {
                world.power_on(leader).await?;
            }
            if rng.coin() {
                std::mem::swap(&mut delegate, &mut rival);
            }
        }
        Ok(())
    });
}

#[test]
fn a_request_fails_exactly_if_another_mount_holds_the_lock() {
    search(1, 4);
}

#[test]
#[ignore = "full: more seeds"]
fn requests_fail_only_for_held_locks_on_more_seeds() {
    (2..12).for_each(|seed| search(seed, 12));
}
