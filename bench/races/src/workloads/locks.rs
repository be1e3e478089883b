//! Threads raise a counter under a lock, which they release by closing the file. A lock ends with that close on every mount.
//!
//! A busy file stays with the leader. Further threads therefore lock new files, which are delegated, and recall them from the next mount.

use super::Workload;
use crate::plan::Plan;
use crate::require;
use crate::run::{Result, Run, Worker, open};
use crate::sys;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

pub const WORKLOAD: Workload = Workload {
    name: "locks",
    weight: 2,
    calls: &["w-wait", "w-try", "r-lock-again", "r-query", "n-read-ahead"],
    settings: &[&["flock", "ofd"]],
    is_valid,
    run,
};

/// Long enough that the kernel is still reading ahead when the file is closed.
const OWN_FILE_BYTES: usize = 1 << 20;

fn is_valid(plan: &Plan) -> bool {
    plan.has("ofd") || !plan.has("r-query")
}

#[derive(Default)]
struct Counter {
    value: AtomicU64,
    is_locked: AtomicBool,
}

fn count(worker: &mut Worker<'_>, counter: &Counter) -> Result {
    let run = worker.run;
    while worker.continues_after(2000) {
        let file = open(&run.path(worker.number, "counter"), libc::O_RDWR)?;
        if !sys::lock(&file, run.plan.has("flock"), worker.call("w-") == "w-wait")? {
            continue;
        }
        require!(!counter.is_locked.swap(true, SeqCst), "two threads hold the lock");
        let mut bytes = [0; 8];
        file.read_exact_at(&mut bytes, 0)?;
        let stored = u64::from_le_bytes(bytes);
        let expected = counter.value.fetch_add(1, SeqCst);
        require!(stored == expected, "the locked counter is {stored} instead of {expected}");
        file.write_all_at(&(stored + 1).to_le_bytes(), 0)?;
        counter.is_locked.store(false, SeqCst);
        run.count_change();
    }
    Ok(())
}

/// No other thread uses this file, so its lock is free after each close.
fn close_and_ask(worker: &mut Worker<'_>) -> Result {
    let run = worker.run;
    let is_flock = run.plan.has("flock");
    let path = run.path(worker.number, &format!("own{}", worker.number));
    let asker = open(&path, libc::O_RDWR | libc::O_CREAT)?;
    asker.write_all_at(&vec![1; OWN_FILE_BYTES], 0)?;
    while worker.continues_after(200) {
        // An exclusive OFD lock needs a writable descriptor.
        let holder = open(&path, if is_flock { libc::O_RDONLY } else { libc::O_RDWR })?;
        require!(sys::lock(&holder, is_flock, false)?, "a lock is refused after its holder was closed");
        if worker.call("n-") == "n-read-ahead" {
            sys::drop_pages(&holder);
            for offset in (0..128 << 10).step_by(16 << 10) {
                holder.read_exact_at(&mut [0; 16 << 10], offset)?;
            }
        }
        drop(holder);
        if worker.call("r-") == "r-query" {
            require!(!sys::has_conflicting_ofd_lock(&asker)?, "F_OFD_GETLK reports a lock after its holder was closed");
        }
        run.count_check();
    }
    Ok(())
}

/// One thread uses both descriptors, so it knows the outcome of every request.
fn delegate_and_recall(worker: &mut Worker<'_>) -> Result {
    let run = worker.run;
    let is_flock = run.plan.has("flock");
    let name = format!("new{}", worker.number);

    while worker.continues_after(2000) {
        let holder = open(&run.path(worker.number, &name), libc::O_RDWR | libc::O_CREAT | libc::O_EXCL)?;
        let rival = open(&run.path(worker.number + 1, &name), libc::O_RDWR)?;
        for _ in 0..worker.rng.below(4) {
            require!(sys::lock(&holder, is_flock, false)?, "the only user of a file is refused its lock");
            sys::unlock(&holder, is_flock)?;
            worker.continues_after(2000);
        }

        require!(sys::lock(&holder, is_flock, false)?, "the only user of a file is refused its lock");
        if worker.rng.below(2) == 0 {
            let is_held =
                if worker.call("r-") == "r-query" { sys::has_conflicting_ofd_lock(&rival)? } else { !sys::lock(&rival, is_flock, false)? };
            require!(is_held, "a held lock is free for another descriptor");
        }

        sys::unlock(&holder, is_flock)?;
        require!(sys::lock(&rival, is_flock, worker.call("w-") == "w-wait")?, "a lock is refused after its unlock");
        require!(!sys::lock(&holder, is_flock, false)?, "two descriptors hold the lock");

        std::fs::remove_file(run.path(worker.number, &name))?;
        run.count_check();
    }
    Ok(())
}

fn run(run: &Run) -> Result {
    std::fs::write(run.path(0, "counter"), [0; 8])?;
    let counter = Counter::default();
    run.in_parallel(&[(4, &|worker| count(worker, &counter)), (2, &close_and_ask), (2, &delegate_and_recall)]);
    Ok(())
}
