//! `holdfast cache warm`: reads the files through their mount, with the caller's rights, while the cache admits everything.

use super::progress::Progress;
use super::tree::Tree;
use crate::commands::fs::jobs::counted;
use crate::output::human;
use crate::table::printable;
use anyhow::{Context, ensure};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::admin::on_mount;
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::storage::cache::{CacheCommand, Status};
use holdfast_objstore_base::buf::AlignedBuf;
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};
use std::fs::{Metadata, OpenOptions};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;

/// Several jobs share a larger file in parts of this size.
const PART_BYTES: u64 = 64 << 20;
/// The largest FUSE request.
const READ_BYTES: usize = 1 << 20;
/// Far less than the lease of a warming.
const RENEW_EVERY: Duration = Duration::from_millis(250);

type Failure = (PathBuf, io::Error);

struct Part {
    path: PathBuf,
    range: Range<u64>,
}

pub async fn run(paths: Vec<PathBuf>, jobs: usize) -> anyhow::Result<()> {
    let mut client = Client::by_data(&common_mount(&paths)?).await?;
    let before = client.call(CacheCommand::Status).await?;
    let sizes = Tree::new(paths.clone()).flatten().map(|(_, found)| data_bytes(&found));
    let (files, bytes) = sizes.fold((0, 0u64), |(files, bytes), size| (files + 1, bytes.saturating_add(size)));
    ensure!(
        bytes <= before.capacity_bytes,
        "the files have {}, and the cache holds {}; warm fewer files, or raise --cache-size",
        human(bytes),
        human(before.capacity_bytes)
    );

    let id = std::process::id().into();
    let before = client.call(CacheCommand::Warm(id)).await?;
    // Data that was read ahead would be answered from memory, past the cache.
    client.call(api::DropCachesRequest {}).await?;
    let (done, mut progress, mut failures) = (Arc::new(AtomicU64::new(0)), Progress::new(bytes), 0);
    let (mut failed, mut renewals) = (start_readers(paths, jobs, &done)?, tokio::time::interval(RENEW_EVERY));
    loop {
        tokio::select! {
            failure = failed.recv() => {
                progress.clear();
                let Some((path, error)) = failure else { break };
                eprintln!("holdfast: cannot read {}: {error}", printable(&path.to_string_lossy()));
                failures += 1;
            }
            _ = renewals.tick() => {
                client.call(CacheCommand::Warm(id)).await.inspect_err(|_| progress.clear())?;
                progress.show(done.load(Ordering::Relaxed));
            }
        }
    }

    let after = client.call(CacheCommand::EndWarming(id)).await?;
    ensure!(failures == 0, "{} failed; the other files were read", counted(failures, "read", "reads"));
    ensure!(has_kept_all(&before, &after, bytes), "the cache has not kept all of the data; its state is {}", super::state(&after));
    ensure!(
        after.lost_warm_segments == before.lost_warm_segments,
        "the cache has not kept all of the data, which it stores in blocks of 64 KiB; warm fewer files, or raise --cache-size"
    );
    let fetched = after.miss_bytes.saturating_sub(before.miss_bytes);
    println!("warmed {} ({}), fetched {}", counted(files, "file", "files"), human(bytes), human(fetched));
    Ok(())
}

/// A cache that is short of space or memory evicts what it has just been given.
fn has_kept_all(before: &Status, after: &Status, bytes: u64) -> bool {
    let is_short = after.evicted_bytes > before.evicted_bytes || after.state.name() == "full";
    let has_overflowed = is_short && after.used_bytes < bytes;
    (after.skipped_bytes, after.errors) == (before.skipped_bytes, before.errors) && !has_overflowed
}

fn common_mount(paths: &[PathBuf]) -> anyhow::Result<PathBuf> {
    let mut first = None;
    for path in paths {
        path.metadata().with_context(|| format!("cannot read {}", path.display()))?;
        let point = on_mount::point_of(path).with_context(|| format!("{} is not on a Holdfast mount", path.display()))?;
        ensure!(*first.get_or_insert(point.clone()) == point, "{} is on another mount; warm each mount by itself", path.display());
    }
    first.context("name a file or a directory")
}

/// Without the holes.
fn data_bytes(file: &Metadata) -> u64 {
    file.len().min(file.blocks().saturating_mul(512))
}

/// The channel closes when all files are read.
fn start_readers(paths: Vec<PathBuf>, jobs: usize, done: &Arc<AtomicU64>) -> io::Result<mpsc::Receiver<Failure>> {
    let (report, failures) = mpsc::channel(jobs);
    let parts = Tree::new(paths).flat_map(|found| -> Box<dyn Iterator<Item = Result<Part, Failure>> + Send> {
        match found {
            Ok((path, file)) => Box::new(parts_of(path, &file).map(Ok)),
            Err(failure) => Box::new(std::iter::once(Err(failure))),
        }
    });
    let parts = Arc::new(Mutex::new(parts));
    for _ in 0..jobs {
        let (parts, report, done) = (parts.clone(), report.clone(), done.clone());
        std::thread::Builder::new().spawn(move || {
            let mut buffer = AlignedBuf::zeroed(READ_BYTES);
            for part in std::iter::from_fn(|| parts.lock().ok()?.next()) {
                let outcome = part.and_then(|Part { path, range }| read(&path, range, &mut buffer, &done).map_err(|error| (path, error)));
                // A file that was deleted meanwhile needs no warming.
                if let Some(failure) = outcome.err().filter(|(_, error)| error.kind() != ErrorKind::NotFound) {
                    let _ = report.blocking_send(failure);
                }
            }
        })?;
    }
    Ok(failures)
}

/// A mostly empty file stays whole, because its length says nothing about the work.
fn parts_of(path: PathBuf, file: &Metadata) -> impl Iterator<Item = Part> + use<> {
    let len = file.len();
    let step = if data_bytes(file) < len / 2 { len } else { PART_BYTES };
    (0..len).step_by(step as usize).map(move |start| Part { path: path.clone(), range: start..len.min(start + step) })
}

/// Direct reads reach the mount even if the kernel has the pages, and leave the kernel's cache alone.
fn read(path: &Path, range: Range<u64>, buffer: &mut [u8], done: &AtomicU64) -> io::Result<()> {
    let file = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT | libc::O_NONBLOCK).open(path)?;
    let (mut at, mut data_end) = (range.start, range.start);
    while at < range.end {
        if at >= data_end && range.end - at > READ_BYTES as u64 {
            let seek = |from: u64, whence| lseek(&file, from as i64, whence).map(|found| found as u64);
            (at, data_end) = match seek(at, Whence::SeekData).and_then(|start| Ok((start, seek(start, Whence::SeekHole)?))) {
                Err(Errno::ENXIO) => break,
                data => data?,
            };
        }
        let len = range.end.saturating_sub(at).min(READ_BYTES as u64) as usize;
        let count = file.read_at(&mut buffer[..len], at)? as u64;
        if count == 0 {
            break;
        }
        done.fetch_add(count, Ordering::Relaxed);
        at += count;
    }
    Ok(())
}
