//! An open file of the machine: which way each call goes, continuing short ones, flushing through its domain.
//!
//! What always holds: a call blocks its thread only if the [`exec::Policy`] allows it and the process has one device, or the thread has no ring.
//! A lone small read or write uses the ring all the same, so that the thread can poll instead of sleeping.
//! A flush runs detached: dropping the future that led it changes nothing for the others.
//! Without io_uring, the worker threads of [`super::pool`] take the calls that would go through the ring.
//! What it leaves out: opening ([`super::disk`]).

use super::disk::skip_flush;
use super::pool::{self, Pool};
use super::ring::{self, Ring};
use super::sys;
use super::warmth::Warmth;
use crate::BoxFuture;
use crate::buf::{AlignedBuf, is_aligned};
use crate::disk::{DiskError, DomainId, File, QueueId, Result};
use crate::exec::{self, Policy};
use crate::flush::{FlushGroup, Running, Turn};
use crate::metrics::Metrics;
use crate::units::BLOCK;
use bytes::Bytes;
use io_uring::{opcode, squeue, types};
use std::future::poll_fn;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// What lives as long as any call on the file.
pub(super) struct Handle {
    pub file: std::fs::File,
    pub path: PathBuf,
    /// `st_dev` of a file, `st_rdev` of a block device: what hangs together.
    pub device: u64,
    pub group: Arc<FlushGroup>,
    /// Batches the callers of `flush_own`.
    pub own_group: Arc<FlushGroup>,
    pub metrics: Metrics,
    /// Length as last seen: a write beyond it changes what only the file's own flush makes stable.
    pub len: AtomicU64,
    /// Counts changes of the length or the block map ...
    pub grown: AtomicU64,
    /// ... and how many of them this file's own fsync has made stable.
    pub grown_stable: AtomicU64,
    /// See `RealDisk::never_in_place`.
    pub ring_only: Arc<AtomicBool>,
    /// Whether a filesystem lies between this and the device.
    pub on_filesystem: bool,
    /// Whether the kernel serves its direct I/O from the page cache.
    pub is_buffered: bool,
    pub warmth: Warmth,
    /// Whether `RWF_DSYNC` is known to make a direct write stable: on block devices, and on ext4 with barriers.
    pub honours_dsync: bool,
    pub request_limit: super::split::RequestLimit,
}

/// An open file.
pub(super) struct RealFile(pub Arc<Handle>);

/// Vectors into memory that travels beside them in the same [`Cargo`].
pub(super) struct Vectors(Vec<libc::iovec>);
// SAFETY: the pointers are only handed to the kernel, and what they point to is owned by the same cargo.
unsafe impl Send for Vectors {}

/// What a call in the ring owns.
pub(super) enum Cargo {
    Read(Arc<Handle>, AlignedBuf),
    Write(Arc<Handle>, Vec<Bytes>, Vectors),
    Sync(Arc<Handle>),
    Flush(Arc<Handle>, Running),
}

impl Cargo {
    /// The device that the call is for.
    pub fn device(&self) -> u64 {
        match self {
            Cargo::Read(h, _) | Cargo::Write(h, ..) | Cargo::Sync(h) | Cargo::Flush(h, _) => h.device,
        }
    }

    /// The end of a call whose future is gone. Hands back the next call to make, if there is one.
    pub fn ended(self, result: i32) -> Option<(squeue::Entry, Cargo)> {
        match self {
            Cargo::Read(..) | Cargo::Write(..) => None,
            Cargo::Sync(handle) => {
                handle.synced(result);
                None
            }
            // Never made: dropping the duty lets a waiter lead.
            Cargo::Flush(_, running) if result == -libc::ECANCELED => {
                drop(running);
                None
            }
            Cargo::Flush(handle, running) => {
                let next = running.finish_and_go_on(handle.outcome(result))?;
                handle.metrics.flushes.inc();
                handle.metrics.ring_ops.inc();
                Some((handle.fdatasync_entry(), Cargo::Flush(handle, next)))
            }
        }
    }

    /// Gives up the memory for good, because the kernel may still use it.
    pub fn leak(self) {
        match self {
            Cargo::Flush(handle, running) => {
                drop(running);
                std::mem::forget(handle);
            }
            other => std::mem::forget(other),
        }
    }
}

impl Handle {
    fn fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    /// Whether submitting a write could wait for this device while the thread is needed for others. A filesystem notes the time of a
    /// write in its journal, even for a call that must not wait.
    fn write_may_block(&self) -> bool {
        self.on_filesystem && self.ring_only.load(Ordering::Relaxed) && !exec::is_dedicated()
    }

    fn read_may_block(&self) -> bool {
        self.write_may_block() && !self.warmth.is_warm()
    }

    fn answered(&self) {
        if self.write_may_block() {
            self.warmth.touch();
        }
    }

    fn fdatasync_entry(&self) -> squeue::Entry {
        opcode::Fsync::new(types::Fd(self.fd())).flags(types::FsyncFlags::DATASYNC).build()
    }

    fn outcome(&self, result: i32) -> std::result::Result<(), String> {
        if result >= 0 {
            return Ok(());
        }
        self.metrics.errors.inc();
        let e = std::io::Error::from_raw_os_error(-result);
        tracing::error!(path = %self.path.display(), error = %e, "flush failed; its flush domain is out of service");
        let why = format!("flush of {}: {e}", self.path.display());
        self.group.poison(why.clone());
        Err(why)
    }

    /// The end of this file's own fsync: a failure is final for the domain.
    fn synced(&self, result: i32) {
        if result != -libc::ECANCELED {
            drop(self.outcome(result));
        }
    }

    fn error(&self, call: &'static str, result: i32) -> DiskError {
        self.metrics.errors.inc();
        // Only `RealDisk::close_below` makes the descriptor unusable, and only on a failed disk.
        let errno = if result == -libc::EBADF { libc::EIO } else { -result };
        DiskError::Io { call, path: self.path.clone(), errno }
    }

    fn fallocate(&self, mode: i32, offset: u64, len: u64) -> Result<()> {
        self.check()?;
        match sys::fallocate(self.fd(), mode | libc::FALLOC_FL_KEEP_SIZE, offset, len) {
            0 => Ok(()),
            e => Err(DiskError::Io { call: "fallocate", path: self.path.clone(), errno: -e }),
        }
    }

    pub(super) fn check(&self) -> Result<()> {
        self.group.poisoned().map_or(Ok(()), |why| Err(DiskError::Poisoned { path: self.path.clone(), why }))
    }
}

/// Hands the call to a kernel worker if `may_block`. The kernel otherwise tries it first on the thread that submits it.
fn aside(entry: squeue::Entry, may_block: bool) -> squeue::Entry {
    if may_block { entry.flags(squeue::Flags::ASYNC) } else { entry }
}

/// Bytes from which a call that no request waits for must not hold up its thread.
const BULK_BYTES: usize = 64 << 10;

/// A larger transfer takes so long that waking the thread hardly counts.
const POLLED_BYTES_MAX: usize = 256 << 10;

/// Where a call is made.
enum Route {
    InPlace,
    Ring(Arc<Ring>),
    Pool(Arc<Pool>),
}

/// The way to use now. `bulky`: it may take long; with no request in hand it is background
/// work (zero-fill, a checkpoint), and the next request should find the thread free.
fn route(h: &Handle, bulky: bool) -> Route {
    let may_block = match exec::policy() {
        Policy::Idle => !bulky,
        Policy::Alone => !exec::is_side_by_side(),
        Policy::Busy => false,
    };
    let must_not_block = !may_block || h.ring_only.load(Ordering::Relaxed);
    let route = match ring::current() {
        Some(ring) if must_not_block || !ring.idle() => Route::Ring(ring),
        Some(_) => Route::InPlace,
        None => pool::current().filter(|pool| must_not_block || !pool.idle()).map_or(Route::InPlace, Route::Pool),
    };
    match route {
        Route::Ring(_) => h.metrics.ring_ops.inc(),
        Route::InPlace | Route::Pool(_) => h.metrics.blocking_ops.inc(),
    };
    route
}

/// Runs a transfer of `bytes`. The thread polls for its completion if it is small and alone.
async fn polled<F: Future>(bytes: usize, transfer: impl FnOnce() -> F) -> F::Output {
    if bytes <= POLLED_BYTES_MAX { exec::side_by_side(transfer()).await } else { transfer().await }
}

fn lost() -> ! {
    unreachable!("a ring keeps cargo only when it answers EIO")
}

impl RealFile {
    async fn read(&self, offset: u64, mut buf: AlignedBuf) -> Result<AlignedBuf> {
        let h = &self.0;
        let want = buf.len();
        if !want.is_multiple_of(BLOCK) || !offset.is_multiple_of(BLOCK as u64) {
            return Err(h.error("read", -libc::EINVAL));
        }
        h.metrics.reads.inc();
        h.metrics.read_bytes.inc_by(want as u64);
        let (mut got, mut again, mut in_place) = (0, h.request_limit.needs_worker(want), false);
        while got < want {
            let at = offset + got as u64;
            let result = match if in_place { Route::InPlace } else { route(h, want >= BULK_BYTES) } {
                Route::InPlace => sys::pread(h.fd(), &mut buf[got..], at),
                Route::Pool(pool) => {
                    let file = h.clone();
                    let result;
                    (result, buf) = pool.run(h.device, move || (sys::pread(file.fd(), &mut buf[got..], at), buf)).await;
                    result
                }
                Route::Ring(ring) => {
                    let rest = &mut buf[got..];
                    let len = rest.len().min(sys::CALL_BYTES_MAX) as u32;
                    let entry = opcode::Read::new(types::Fd(h.fd()), rest.as_mut_ptr(), len).offset(at).build();
                    let (result, cargo) = match ring.call(aside(entry, again || h.read_may_block()), Cargo::Read(h.clone(), buf)) {
                        Ok(call) => call.await,
                        Err(cargo) => (-libc::ECANCELED, Some(cargo)),
                    };
                    let Some(cargo) = cargo else { return Err(h.error("read", result)) };
                    let Cargo::Read(_, back) = cargo else { lost() };
                    buf = back;
                    result
                }
            };
            match result {
                0 => return Err(DiskError::Short { path: h.path.clone(), offset, got, want }),
                n if n > 0 => {
                    got += n as usize;
                    // Direct I/O stops within a block only at the end of the file.
                    if got < want && !got.is_multiple_of(BLOCK) {
                        return Err(DiskError::Short { path: h.path.clone(), offset, got, want });
                    }
                }
                e if e == -libc::EINTR => {}
                e if e == -libc::EAGAIN && !again => again = true,
                e if e == -libc::ECANCELED && !in_place => in_place = true,
                e => return Err(h.error("read", e)),
            }
        }
        h.answered();
        Ok(buf)
    }

    async fn write(&self, offset: u64, mut parts: Vec<Bytes>, flags: i32) -> Result<()> {
        let h = &self.0;
        h.check()?;
        let want: usize = parts.iter().map(Bytes::len).sum();
        if !offset.is_multiple_of(BLOCK as u64) || !parts.iter().all(|p| p.is_empty() || is_aligned(p)) {
            return Err(h.error("write", -libc::EINVAL));
        }
        h.metrics.writes.inc();
        h.metrics.write_bytes.inc_by(want as u64);
        let end = offset + want as u64;
        if end > h.len.load(Ordering::Relaxed) {
            h.grown.fetch_add(1, Ordering::AcqRel);
            h.len.fetch_max(end, Ordering::Relaxed);
        }
        let mut iov = Vectors(Vec::with_capacity(parts.len().min(sys::PARTS_MAX)));
        let (mut done, mut again, mut in_place) = (0, h.request_limit.needs_worker(want), false);
        while done < want {
            let at = offset + done as u64;
            sys::vectors(&parts, done, &mut iov.0);
            let result = match if in_place { Route::InPlace } else { route(h, want >= BULK_BYTES) } {
                Route::InPlace => sys::pwritev(h.fd(), &iov.0, at, flags),
                Route::Pool(pool) => {
                    let file = h.clone();
                    let result;
                    (result, parts, iov) = pool.run(h.device, move || (sys::pwritev(file.fd(), &iov.0, at, flags), parts, iov)).await;
                    result
                }
                Route::Ring(ring) => {
                    let fd = types::Fd(h.fd());
                    // One part needs no vectors: the kernel then has nothing to copy in.
                    let entry = match iov.0.as_slice() {
                        [one] => opcode::Write::new(fd, one.iov_base.cast(), one.iov_len as u32).offset(at).rw_flags(flags).build(),
                        many => opcode::Writev::new(fd, many.as_ptr(), many.len() as u32).offset(at).rw_flags(flags).build(),
                    };
                    let (result, cargo) = match ring.call(aside(entry, again || h.write_may_block()), Cargo::Write(h.clone(), parts, iov)) {
                        Ok(call) => call.await,
                        Err(cargo) => (-libc::ECANCELED, Some(cargo)),
                    };
                    let Some(cargo) = cargo else { return Err(h.error("write", result)) };
                    let Cargo::Write(_, p, v) = cargo else { lost() };
                    (parts, iov) = (p, v);
                    result
                }
            };
            match result {
                0 => return Err(h.error("write", -libc::EIO)),
                n if n > 0 => done += n as usize,
                e if e == -libc::EINTR => {}
                e if e == -libc::EAGAIN && !again => again = true,
                e if e == -libc::ECANCELED && !in_place => in_place = true,
                e => return Err(h.error("write", e)),
            }
        }
        h.answered();
        h.group.wrote();
        h.own_group.wrote();
        Ok(())
    }

    /// Waits for an fdatasync by any member of `group`.
    async fn flush_with(&self, group: &Arc<FlushGroup>, bulky: bool) -> Result<()> {
        let h = &self.0;
        h.check()?;
        let mut ticket = group.ticket_for_written();
        loop {
            let running = match poll_fn(|cx| ticket.poll_turn(cx)).await {
                Turn::Served(Ok(())) => return Ok(()),
                Turn::Served(Err(why)) => return Err(DiskError::Poisoned { path: h.path.clone(), why }),
                Turn::Lead(running) => running,
            };
            if skip_flush() {
                running.finish(Ok(()));
                continue;
            }
            h.metrics.flushes.inc();
            match route(h, bulky) {
                Route::InPlace => running.finish(h.outcome(sys::fdatasync(h.fd()))),
                Route::Pool(pool) => {
                    let file = h.clone();
                    drop(pool.run(h.device, move || running.finish(file.outcome(sys::fdatasync(file.fd())))));
                }
                Route::Ring(ring) => {
                    // A ring that died just now drops the duty, and this loop takes it up again in place.
                    drop(ring.call_detached(h.fdatasync_entry(), Cargo::Flush(h.clone(), running)));
                }
            }
        }
    }

    async fn sync(&self) -> Result<()> {
        let h = &self.0;
        h.check()?;
        let grown = h.grown.load(Ordering::Acquire);
        if skip_flush() {
            return Ok(());
        }
        h.metrics.flushes.inc();
        let mut result = match route(h, true) {
            Route::InPlace => -libc::ECANCELED,
            Route::Ring(ring) => match ring.call(opcode::Fsync::new(types::Fd(h.fd())).build(), Cargo::Sync(h.clone())) {
                Ok(call) => call.await.0,
                Err(_) => -libc::ECANCELED,
            },
            Route::Pool(pool) => {
                let file = h.clone();
                let sync = move || {
                    let result = sys::fsync(file.fd());
                    // A failure must poison the domain even if this future was dropped.
                    file.synced(result);
                    result
                };
                pool.run(h.device, sync).await
            }
        };
        if matches!(-result, libc::ECANCELED | libc::EINTR | libc::EAGAIN) {
            result = sys::fsync(h.fd());
        }
        h.synced(result);
        if result < 0 {
            return Err(DiskError::Io { call: "fsync", path: h.path.clone(), errno: -result });
        }
        h.grown_stable.fetch_max(grown, Ordering::AcqRel);
        Ok(())
    }
}

impl File for RealFile {
    fn path(&self) -> &Path {
        &self.0.path
    }

    fn len(&self) -> Result<u64> {
        let meta = self.0.file.metadata().map_err(|e| super::disk::io("stat", &self.0.path, e))?;
        if meta.is_file() {
            return Ok(meta.len());
        }
        // A block device: its size is where seeking to the end arrives.
        use std::io::{Seek, SeekFrom};
        (&self.0.file).seek(SeekFrom::End(0)).map_err(|e| super::disk::io("seek", &self.0.path, e))
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.0.check()?;
        self.0.grown.fetch_add(1, Ordering::AcqRel);
        self.0.file.set_len(len).map_err(|e| super::disk::io("truncate", &self.0.path, e))?;
        self.0.len.store(len, Ordering::Relaxed);
        Ok(())
    }

    fn read_at(&self, offset: u64, buf: AlignedBuf) -> BoxFuture<'_, Result<AlignedBuf>> {
        Box::pin(polled(buf.len(), move || self.read(offset, buf)))
    }

    fn drop_cached(&self, offset: u64, len: u64) -> Option<BoxFuture<'static, ()>> {
        if !self.0.is_buffered {
            return None;
        }
        let handle = self.0.clone();
        // The call starts the writeback of dirty pages, which can wait for the device.
        let call = move || sys::drop_cached(handle.fd(), offset, len);
        Some(Box::pin(async move { drop(tokio::task::spawn_blocking(call).await) }))
    }

    fn write_at(&self, offset: u64, mut parts: Vec<Bytes>) -> BoxFuture<'_, Result<()>> {
        // Only for a lone request: the block layer merges the halves again when it gets more requests at once.
        let is_alone = exec::policy() == Policy::Alone && !exec::is_side_by_side();
        let may_split = is_alone && !self.0.request_limit.takes_whole();
        let Some((half, second)) = may_split.then(|| super::split::split_off_half(&mut parts)).flatten() else {
            return Box::pin(polled(parts.iter().map(Bytes::len).sum(), move || self.write(offset, parts, 0)));
        };
        Box::pin(exec::side_by_side(async move {
            let (first, second) = futures::future::join(self.write(offset, parts, 0), self.write(offset + half, second, 0)).await;
            first.and(second)
        }))
    }

    fn writes_through(&self) -> bool {
        let h = &self.0;
        h.honours_dsync && !skip_flush() && h.grown.load(Ordering::Acquire) <= h.grown_stable.load(Ordering::Acquire)
    }

    fn write_through_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let h = &self.0;
            if !self.writes_through() {
                self.write_at(offset, parts).await?;
                return self.flush_own().await;
            }
            h.metrics.flushes.inc();
            // It includes a flush, so the thread sleeps instead of polling.
            let written = self.write(offset, parts, libc::RWF_DSYNC).await;
            // A device without forced unit access has flushed its whole cache, and may have lost the writes of other files.
            if let Some(error) = written.as_ref().err().filter(|error| !error.is_no_space()) {
                h.group.poison(error.to_string());
            }
            written.and_then(|()| h.check())
        })
    }

    fn flush(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            // A shared flush may go through another file's descriptor, which leaves this one's new length behind.
            if self.0.grown.load(Ordering::Acquire) > self.0.grown_stable.load(Ordering::Acquire) {
                return self.sync().await;
            }
            self.flush_with(&self.0.group, false).await
        })
    }

    fn flush_all(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.sync())
    }

    fn flush_own(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.flush_with(&self.0.own_group, true).await?;
            // A flush through another file may have failed meanwhile and lost these writes from the device's cache.
            self.0.check()
        })
    }

    fn allocate(&self, offset: u64, len: u64) -> Result<()> {
        self.0.fallocate(0, offset, len)
    }

    fn deallocate(&self, offset: u64, len: u64) -> Result<()> {
        self.0.fallocate(libc::FALLOC_FL_PUNCH_HOLE, offset, len)
    }

    fn allocated(&self) -> Result<u64> {
        Ok(self.0.file.metadata().map_err(|e| super::disk::io("stat", &self.0.path, e))?.blocks() * 512)
    }

    fn domain(&self) -> DomainId {
        self.0.group.id()
    }

    fn queue(&self) -> QueueId {
        QueueId::Device(self.0.device)
    }
}
