//! Files are replaced as a whole. A reader always finds one, complete and not older than the last replacement that had returned.

use super::{WRITING_MOUNTS, Workload};
use crate::require;
use crate::run::{Result, Run, Worker, list, open};
use std::io::{Read, Write};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

pub const WORKLOAD: Workload = Workload {
    name: "replace",
    weight: 2,
    calls: &["w-rename", "w-rename-across", "w-rename-synced", "w-rename-open", "w-s3", "r-at-once", "r-later", "n-list", "n-stat"],
    settings: &[WRITING_MOUNTS],
    is_valid: |_| true,
    run,
};

const FILES: usize = 2;

fn contents(version: u64) -> Vec<u8> {
    version.to_le_bytes().repeat([8, 400, 2500, 13, 9000][version as usize % 5])
}

fn replace(worker: &mut Worker<'_>, returned: &AtomicU64) -> Result {
    let run = worker.run;
    let name = worker.number.to_string();
    while worker.continues_after(4000) {
        let data = contents(returned.load(SeqCst) + 1);
        let call = worker.call("w-");

        if call == "w-s3" {
            run.s3()?.put(&name, &data)?;
        } else {
            let dir = if call == "w-rename-across" { "staged" } else { "." };
            let staged = run.path(worker.writing_mount(), &format!("{dir}/new{name}"));
            let mut file = open(&staged, libc::O_WRONLY | libc::O_CREAT | libc::O_EXCL)?;
            file.write_all(&data)?;
            if call == "w-rename-synced" {
                file.sync_all()?;
            }
            if call != "w-rename-open" {
                drop(file);
            }
            std::fs::rename(staged, run.path(worker.writing_mount(), &name))?;
        }

        returned.fetch_add(1, SeqCst);
        run.count_change();
    }
    Ok(())
}

fn read(worker: &mut Worker<'_>, returned: &[AtomicU64]) -> Result {
    let run = worker.run;
    while worker.continues_after(400) {
        let number = worker.rng.below(FILES as u64) as usize;
        let path = run.path(worker.number, &number.to_string());
        match worker.call("n-") {
            "n-list" => list(&run.path(worker.number, ""))?,
            "n-stat" => _ = path.metadata()?,
            _ => {}
        }
        let oldest = returned[number].load(SeqCst);
        let mut file = open(&path, libc::O_RDONLY)?;
        if worker.call("r-") == "r-later" {
            worker.continues_after(20_000);
        }
        let mut data = Vec::new();
        file.read_to_end(&mut data)?;
        let version = data.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        require!(data == contents(version), "{path:?} has {} bytes that are not its version {version}", data.len());
        require!(version >= oldest, "{path:?} has version {version} after version {oldest}");
        run.count_check();
    }
    Ok(())
}

fn run(run: &Run) -> Result {
    std::fs::create_dir(run.path(0, "staged"))?;
    for number in 0..FILES {
        std::fs::write(run.path(0, &number.to_string()), contents(0))?;
    }
    let returned: [AtomicU64; FILES] = Default::default();
    run.in_parallel(&[(FILES, &|worker| replace(worker, &returned[worker.number])), (6, &|worker| read(worker, &returned))]);
    Ok(())
}
