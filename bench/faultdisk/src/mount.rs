//! The disk as two files of a FUSE filesystem.

use crate::disk::Disk;
use crate::timer::Job;
use fuser::*;
use std::ffi::OsStr;
use std::os::unix::fs::FileExt;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

const TTL: Duration = Duration::from_secs(3600);
const DISK: INodeNo = INodeNo(2);
const CTL: INodeNo = INodeNo(3);

impl Disk {
    fn attr(&self, ino: INodeNo) -> FileAttr {
        FileAttr {
            ino,
            size: match ino {
                DISK => self.size,
                CTL => 4096,
                _ => 0,
            },
            blocks: self.size / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: if ino == INodeNo::ROOT { FileType::Directory } else { FileType::RegularFile },
            perm: if ino == INodeNo::ROOT { 0o755 } else { 0o600 },
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        }
    }
}

/// One thread serves the requests, in the order of their arrival.
pub struct Mounted(pub Mutex<Disk>);

impl Mounted {
    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.0.lock().unwrap()
    }
}

impl Filesystem for Mounted {
    fn init(&mut self, _: &Request, c: &mut KernelConfig) -> std::io::Result<()> {
        let _ = c.set_max_write(1 << 20);
        let _ = c.set_max_background(256);
        let _ = c.add_capabilities(InitFlags::FUSE_ASYNC_DIO | InitFlags::FUSE_ASYNC_READ);
        Ok(())
    }
    fn lookup(&self, _: &Request, _p: INodeNo, name: &OsStr, r: ReplyEntry) {
        match name.to_str() {
            Some("disk") => r.entry(&TTL, &self.disk().attr(DISK), Generation(0)),
            Some("ctl") => r.entry(&TTL, &self.disk().attr(CTL), Generation(0)),
            _ => r.error(Errno::ENOENT),
        }
    }
    fn getattr(&self, _: &Request, ino: INodeNo, _fh: Option<FileHandle>, r: ReplyAttr) {
        r.attr(&TTL, &self.disk().attr(ino))
    }
    fn setattr(&self, _: &Request, ino: INodeNo, _: SetAttr, _: Option<FileHandle>, _: bool, r: ReplyAttr) {
        r.attr(&TTL, &self.disk().attr(ino))
    }
    fn readdir(&self, _: &Request, _ino: INodeNo, _fh: FileHandle, off: u64, mut r: ReplyDirectory) {
        for (i, (ino, n)) in [(DISK, "disk"), (CTL, "ctl")].iter().enumerate().skip(off as usize) {
            let _ = r.add(*ino, i as u64 + 1, FileType::RegularFile, n);
        }
        r.ok()
    }
    fn open(&self, _: &Request, ino: INodeNo, _f: OpenFlags, _: bool, r: ReplyOpen) {
        let mut disk = self.disk();
        if ino == CTL {
            let n = &disk.counts;
            disk.status = format!(
                "writes {} reads {} flushes {} records {} dead {} hang {} hung {}\n",
                n.writes,
                n.reads,
                n.flushes,
                n.records,
                disk.dead,
                disk.hang,
                disk.hung.len()
            );
        }
        r.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES)
    }
    fn read(&self, _: &Request, ino: INodeNo, _fh: FileHandle, off: u64, len: u32, _: OpenFlags, _: Option<LockOwner>, r: ReplyData) {
        let mut disk = self.disk();
        if ino == CTL {
            let s = disk.status.as_bytes();
            return r.data(&s[(off as usize).min(s.len())..]);
        }
        let (o, l) = (off, len as u64);
        disk.counts.reads += 1;
        let p = disk.faults.read_eio;
        if disk.dead || disk.faults.happens(p) || disk.faults.bad.iter().any(|b| o < b.end && b.start < o + l) {
            return r.error(Errno::EIO);
        }
        let mut buf = vec![0; l.min(disk.size.saturating_sub(o)) as usize];
        if disk.file.read_exact_at(&mut buf, o).is_err() {
            return r.error(Errno::EIO);
        }
        let due = disk.pace.call(buf.len());
        disk.send(due, Job::Data(r, buf))
    }
    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        off: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        r: ReplyWrite,
    ) {
        let mut disk = self.disk();
        if ino == CTL {
            for line in String::from_utf8_lossy(data).lines() {
                if let Err(e) = disk.order(line) {
                    return r.error(Errno::from_i32(e));
                }
            }
            return r.written(data.len() as u32);
        }
        disk.counts.writes += 1;
        let p = disk.faults.write_eio;
        if disk.dead || disk.faults.happens(p) {
            return r.error(Errno::EIO);
        }
        if off + data.len() as u64 > disk.size {
            return r.error(Errno::ENOSPC);
        }
        let size = disk.size;
        let (at, len) = disk.faults.landing(off, data.len(), size);
        if disk.put(at, &data[..len]).is_err() {
            return r.error(Errno::EIO);
        }
        let due = disk.pace.call(data.len());
        disk.send(due, Job::Write(r, data.len() as u32))
    }
    fn fsync(&self, _: &Request, ino: INodeNo, _fh: FileHandle, _ds: bool, r: ReplyEmpty) {
        let mut disk = self.disk();
        if ino == CTL {
            return r.ok();
        }
        disk.counts.flushes += 1;
        let p = disk.faults.flush_eio;
        if disk.dead || disk.faults.happens(p) {
            return r.error(Errno::EIO);
        }
        disk.flushed();
        let due = disk.pace.flush();
        disk.send(due, Job::Empty(r))
    }
    fn flush(&self, _: &Request, _ino: INodeNo, _fh: FileHandle, _lo: LockOwner, r: ReplyEmpty) {
        r.ok() // close(2): not a cache flush on a disk
    }
    fn fallocate(&self, _: &Request, _ino: INodeNo, _fh: FileHandle, off: u64, len: u64, mode: FallocateFlags, r: ReplyEmpty) {
        // discard / write-zeroes from loop: logged as a write of zeroes
        if !mode.intersects(FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_ZERO_RANGE) {
            return r.error(Errno::EOPNOTSUPP);
        }
        let z = vec![0u8; 1 << 20];
        let (mut o, end) = (off, off + len);
        while o < end {
            let n = (end - o).min(1 << 20) as usize;
            let _ = self.disk().put(o, &z[..n]);
            o += n as u64;
        }
        r.ok()
    }
    fn destroy(&self) {
        self.disk().sync_log()
    }
}
