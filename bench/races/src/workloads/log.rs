//! Threads append records to one file while others follow it. A follower sees only the final bytes, and all that had been appended.

use super::{WRITING_MOUNTS, Workload};
use crate::plan::{Plan, pick};
use crate::require;
use crate::run::{Result, Run, Worker, list, open};
use crate::sys::{self, Aio, Mapping};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

pub const WORKLOAD: Workload = Workload {
    name: "log",
    weight: 6,
    calls: &[
        "w-append",
        "w-append-reopen",
        "w-append-aio",
        "w-append-read-write",
        "w-append-setfl",
        "w-append-rwf",
        "r-read-only",
        "r-read-write",
        "r-reopen",
        "r-map",
        "r-sendfile",
        "n-stat",
        "n-list",
        "n-fsync",
        "n-drop",
    ],
    settings: &[&["one-appender", "four-appenders"], WRITING_MOUNTS],
    is_valid,
    run,
};

const FILE: &str = "log";
const READ_BYTES: usize = 64 << 10;

/// FUSE does not pass RWF_APPEND, so only the kernel of one mount orders such appends.
fn is_valid(plan: &Plan) -> bool {
    !plan.has("w-append-rwf") || plan.has("one-mount-writes")
}

/// A line with the appender, the record's number and its length.
fn record(appender: usize, number: usize, padding: usize) -> String {
    format!("{appender} {number} {padding} {}\n", "x".repeat(padding))
}

fn append(worker: &mut Worker<'_>, appended: &AtomicUsize) -> Result {
    let path = worker.run.path(worker.writing_mount(), FILE);
    let call = worker.call("w-");
    let flags = match call {
        "w-append-read-write" => libc::O_RDWR | libc::O_APPEND,
        "w-append-setfl" | "w-append-rwf" => libc::O_RDWR,
        _ => libc::O_WRONLY | libc::O_APPEND,
    };
    let mut file = open(&path, flags)?;
    if call == "w-append-setfl" {
        sys::set_append(&file)?;
    }

    let aio = Aio::new()?;
    let mut number = 0;

    while worker.continues_after(1000) {
        let padding_max = pick(&mut worker.rng, &[50, 300, 6000]);
        let line = record(worker.number, number, worker.rng.below(padding_max) as usize);
        match call {
            "w-append-aio" => aio.write(&file, line.as_bytes(), 0)?,
            "w-append-rwf" => sys::append_once(&file, line.as_bytes())?,
            "w-append-reopen" => open(&path, flags)?.write_all(line.as_bytes())?,
            _ => sys::whole(file.write(line.as_bytes())?, line.len())?,
        }

        appended.fetch_add(line.len(), SeqCst);
        number += 1;
        worker.run.count_change();
    }
    Ok(())
}

/// Returns the number of bytes read, and the size that `fstat` has shown before. A mapping and sendfile(2) need that call.
fn read(file: &File, call: &str, offset: usize, data: &mut [u8]) -> Result<(usize, usize)> {
    if !matches!(call, "r-map" | "r-sendfile") {
        return Ok((file.read_at(data, offset as u64)?, 0));
    }
    let size = file.metadata()?.len() as usize;
    require!(size >= offset, "fstat shows {size} bytes after a read of {offset}");
    let data = &mut data[..READ_BYTES.min(size - offset)];
    let len = match call {
        _ if data.is_empty() => 0,
        "r-map" => Mapping::of(file, size, false)?.load(offset, data)?,
        _ => sys::read_sent(file, offset, data)?,
    };
    Ok((len, size))
}

/// Returns all that it has read.
fn follow(worker: &mut Worker<'_>, appended: &AtomicUsize) -> Result<Vec<u8>> {
    let run = worker.run;
    let mount = worker.number % run.dirs.len();
    let path = run.path(mount, FILE);
    let call = worker.call("r-");
    let mut file = open(&path, if call == "r-read-write" { libc::O_RDWR } else { libc::O_RDONLY })?;
    let mut seen = Vec::new();
    let mut data = vec![0; READ_BYTES];

    while worker.continues_after(300) {
        let mut floor = appended.load(SeqCst);
        match worker.call("n-") {
            "n-stat" => {
                let size = path.metadata()?.len() as usize;
                require!(size >= floor, "stat on mount {mount} shows {size} bytes after {floor} were appended");
                floor = size;
            }
            "n-list" => list(&run.path(mount, ""))?,
            "n-fsync" if worker.rng.below(30) == 0 => file.sync_data()?,
            "n-drop" => sys::drop_pages(&file),
            _ => {}
        }

        if call == "r-reopen" {
            file = open(&path, libc::O_RDONLY)?;
        }
        let offset = seen.len();
        let (len, size) = read(&file, call, offset, &mut data)?;
        floor = floor.max(size);

        require!(len == READ_BYTES || offset + len >= floor, "{call} on mount {mount} ends at {} of at least {floor} bytes", offset + len);
        require!(!data[..len].contains(&0), "{call} on mount {mount} has zeros among {len} bytes at {offset}, of at least {floor}");
        seen.extend_from_slice(&data[..len]);
        run.count_check();
    }
    Ok(seen)
}

/// Every record must be whole, and there once.
fn check_records(log: &[u8]) -> Result {
    let mut next = [0; 4];
    for line in String::from_utf8_lossy(log).split_inclusive('\n') {
        let fields = Vec::from_iter(line.split(' ').map_while(|field| field.parse::<usize>().ok()));
        let is_right = matches!(fields[..], [appender @ 0..4, _, padding @ 0..10_000] if line == record(appender, next[appender], padding));
        require!(is_right, "after the records {next:?}, the log has {line:.60}");
        next[fields[0]] += 1;
    }
    Ok(())
}

fn run(run: &Run) -> Result {
    File::create(run.path(0, FILE))?;
    let appended = AtomicUsize::new(0);
    let views = Mutex::new(Vec::new());
    let follow = |worker: &mut Worker<'_>| follow(worker, &appended).map(|seen| views.lock().expect("no thread panics").push(seen));
    let appenders = if run.plan.has("one-appender") { 1 } else { 4 };
    run.in_parallel(&[(4, &follow), (appenders, &|worker| append(worker, &appended))]);
    let views = views.into_inner().expect("no thread panics");
    for mount in 0..run.dirs.len() {
        let log = std::fs::read(run.path(mount, FILE))?;
        require!(log.len() == appended.load(SeqCst), "mount {mount} has {} of {appended:?} bytes", log.len());
        check_records(&log)?;
        require!(views.iter().all(|seen| log.starts_with(seen)), "a follower saw bytes that mount {mount} does not have");
    }
    Ok(())
}
