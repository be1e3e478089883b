//! One large append, which the kernel sends as many requests at once. The file must have the parts in their order.

use super::Workload;
use crate::require;
use crate::run::{Result, Run, Worker, open};
use crate::sys::{self, Aio};
use holdfast_objstore_base::buf::AlignedBuf;
use std::io::{ErrorKind, Read, Write};

pub const WORKLOAD: Workload = Workload {
    name: "parts",
    weight: 1,
    calls: &["w-plain", "w-aio", "w-direct", "w-direct-aio", "r-this-mount", "r-next-mount", "n-follow", "n-look-up"],
    settings: &[&["4-mib", "24-mib"]],
    is_valid: |_| true,
    run,
};

const FILE: &str = "parts";
const BLOCK: usize = 4096;

fn append(worker: &mut Worker<'_>) -> Result {
    let run = worker.run;
    // The last part is small.
    let mut data = AlignedBuf::zeroed(BLOCK + if run.plan.has("24-mib") { 24 << 20 } else { 4 << 20 });
    for (number, block) in data.chunks_mut(BLOCK).enumerate() {
        block[..8].copy_from_slice(&(number as u64).to_le_bytes());
    }

    let aio = Aio::new()?;
    while worker.continues_after(0) {
        let call = worker.call("w-");
        let direct = if call.starts_with("w-direct") { libc::O_DIRECT } else { 0 };
        let mut file = open(&run.path(0, FILE), libc::O_WRONLY | libc::O_CREAT | libc::O_APPEND | direct)?;

        if call.ends_with("aio") {
            aio.write(&file, &data, 0)?;
        } else {
            sys::whole(file.write(&data)?, data.len())?;
        }
        drop(file);
        run.count_change();

        let stored = std::fs::read(run.path(usize::from(worker.call("r-") == "r-next-mount"), FILE))?;
        require!(stored.len() == data.len(), "{call} stored {} of {} bytes", stored.len(), data.len());
        let wrong = stored.chunks(BLOCK).zip(data.chunks(BLOCK)).position(|(stored, written)| stored != written);
        require!(wrong.is_none(), "{call} stored other bytes in block {}", wrong.unwrap_or_default());
        run.count_check();

        std::fs::remove_file(run.path(0, FILE))?;
    }
    Ok(())
}

fn disturb(worker: &mut Worker<'_>) -> Result {
    while worker.continues_after(500) {
        let path = match worker.call("n-") {
            "n-follow" => worker.run.path(1, FILE),
            "n-look-up" => worker.run.path(0, &format!("absent{}", worker.rng.below(100_000))),
            _ => break,
        };
        // Another mount may delete the file between its lookup and its opening.
        match open(&path, libc::O_RDONLY) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle) => {}
            opened => drop(opened?.read(&mut [0])?),
        }
    }
    Ok(())
}

fn run(run: &Run) -> Result {
    run.in_parallel(&[(1, &append), (4, &disturb)]);
    Ok(())
}
