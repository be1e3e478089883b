//! One thread changes the files of a tree in order, and others walk it. The mounts then guess, send hints and keep pages past a recall.

use super::{WRITING_MOUNTS, Workload};
use crate::require;
use crate::run::{Result, Run, Worker, list, open};
use std::fs::Permissions;
use std::io::Read;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::sync::Mutex;

pub const WORKLOAD: Workload = Workload {
    name: "walks",
    weight: 1,
    calls: &["w-overwrite", "w-overwrite-same-time", "w-chmod", "w-link", "r-read", "r-read-writable", "r-stat", "n-list"],
    settings: &[WRITING_MOUNTS, &["flat", "nested"]],
    is_valid: |_| true,
    run,
};

const FILES: usize = 48;

/// What the last completed change has left. Nobody else uses the file while this is locked.
struct Expected {
    version: u64,
    mode: u32,
    links: u64,
}

fn directory(run: &Run, file: usize) -> String {
    format!("tree/{}", if run.plan.has("flat") { 0 } else { file / 2 })
}

fn name(run: &Run, file: usize) -> String {
    format!("{}/{file}", directory(run, file))
}

fn change(worker: &mut Worker<'_>, mount: usize, file: usize, expected: &mut Expected) -> Result {
    let run = worker.run;
    let path = run.path(mount, &name(run, file));
    let link = run.path(mount, &format!("links/{file}"));

    match worker.call("w-") {
        "w-chmod" => {
            expected.mode ^= 0o040;
            std::fs::set_permissions(path, Permissions::from_mode(expected.mode))?;
        }
        "w-link" if expected.links == 1 => {
            expected.links = 2;
            std::fs::hard_link(path, link)?;
        }
        "w-link" => {
            expected.links = 1;
            std::fs::remove_file(link)?;
        }
        call => {
            expected.version += 1;
            let file = open(&path, libc::O_WRONLY)?;
            let modified = file.metadata()?.modified()?;
            file.write_all_at(&expected.version.to_le_bytes(), 0)?;
            if call == "w-overwrite-same-time" {
                file.set_modified(modified)?;
            }
        }
    }
    Ok(())
}

fn change_all(worker: &mut Worker<'_>, files: &[Mutex<Expected>]) -> Result {
    for step in 0.. {
        let file = step % FILES;
        if !worker.continues_after(if file == 0 { 100_000 } else { 0 }) {
            break;
        }

        let mount = if worker.run.plan.has("one-mount-writes") { 0 } else { step / FILES };
        change(worker, mount, file, &mut files[file].lock().expect("no thread panics"))?;
        worker.run.count_change();
    }
    Ok(())
}

fn check(worker: &mut Worker<'_>, file: usize, expected: &Expected) -> Result {
    let path = worker.run.path(worker.number, &name(worker.run, file));
    let call = worker.call("r-");
    if call != "r-stat" {
        let mut data = Vec::new();
        open(&path, if call == "r-read" { libc::O_RDONLY } else { libc::O_RDWR })?.read_to_end(&mut data)?;
        require!(data == expected.version.to_le_bytes(), "{path:?} has {data:?} after version {}", expected.version);
        return Ok(());
    }

    let found = path.metadata()?;
    require!(found.mode() & 0o777 == expected.mode, "{path:?} has mode {:o} after {:o}", found.mode(), expected.mode);
    require!(found.nlink() == expected.links, "{path:?} has {} links instead of {}", found.nlink(), expected.links);
    Ok(())
}

fn check_all(worker: &mut Worker<'_>, files: &[Mutex<Expected>]) -> Result {
    let run = worker.run;
    for file in (0..FILES).cycle() {
        if !worker.continues_after(if file == 0 { 100_000 } else { 0 }) {
            break;
        }

        if worker.call("n-") == "n-list" {
            list(&run.path(worker.number, &if file == 0 { "tree".into() } else { directory(run, file) }))?;
        }
        check(worker, file, &files[file].lock().expect("no thread panics"))?;
        run.count_check();
    }
    Ok(())
}

fn run(run: &Run) -> Result {
    std::fs::create_dir(run.path(0, "links"))?;
    for file in 0..FILES {
        let path = run.path(0, &name(run, file));
        std::fs::create_dir_all(run.path(0, &directory(run, file)))?;
        std::fs::write(&path, 0u64.to_le_bytes())?;
        std::fs::set_permissions(path, Permissions::from_mode(0o600))?;
    }

    let files = Vec::from_iter((0..FILES).map(|_| Mutex::new(Expected { version: 0, mode: 0o600, links: 1 })));
    run.in_parallel(&[(1, &|worker| change_all(worker, &files)), (2, &|worker| check_all(worker, &files))]);
    Ok(())
}
