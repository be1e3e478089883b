//! The disk as two files of a FUSE filesystem.

use crate::disk::Disk;
use crate::timer::Job;
use fuser::*;
use std::ffi::OsStr;
use std::os::unix::fs::FileExt;
use std::time::{Duration, UNIX_EPOCH};

/// FOPEN_PARALLEL_DIRECT_WRITES of the kernel ABI; this fuser version does not name it.
const PARALLEL_DIRECT_WRITES: u32 = 1 << 6;
const TTL: Duration = Duration::from_secs(3600);
const DISK: u64 = 2;
const CTL: u64 = 3;

impl Disk {
    fn attr(&self, ino: u64) -> FileAttr {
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
            kind: if ino == 1 { FileType::Directory } else { FileType::RegularFile },
            perm: if ino == 1 { 0o755 } else { 0o600 },
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        }
    }
}

impl Filesystem for Disk {
    fn init(&mut self, _: &Request<'_>, c: &mut KernelConfig) -> Result<(), libc::c_int> {
        let _ = c.set_max_write(1 << 20);
        let _ = c.set_max_background(256);
        let _ = c.add_capabilities(consts::FUSE_ASYNC_DIO | consts::FUSE_ASYNC_READ);
        Ok(())
    }
    fn lookup(&mut self, _: &Request<'_>, _p: u64, name: &OsStr, r: ReplyEntry) {
        match name.to_str() {
            Some("disk") => r.entry(&TTL, &self.attr(DISK), 0),
            Some("ctl") => r.entry(&TTL, &self.attr(CTL), 0),
            _ => r.error(libc::ENOENT),
        }
    }
    fn getattr(&mut self, _: &Request<'_>, ino: u64, _fh: Option<u64>, r: ReplyAttr) {
        r.attr(&TTL, &self.attr(ino))
    }
    #[allow(clippy::too_many_arguments)]
    fn setattr(
        &mut self,
        _: &Request<'_>,
        ino: u64,
        _: Option<u32>,
        _: Option<u32>,
        _: Option<u32>,
        _: Option<u64>,
        _: Option<TimeOrNow>,
        _: Option<TimeOrNow>,
        _: Option<std::time::SystemTime>,
        _: Option<u64>,
        _: Option<std::time::SystemTime>,
        _: Option<std::time::SystemTime>,
        _: Option<std::time::SystemTime>,
        _: Option<u32>,
        r: ReplyAttr,
    ) {
        r.attr(&TTL, &self.attr(ino))
    }
    fn readdir(&mut self, _: &Request<'_>, _ino: u64, _fh: u64, off: i64, mut r: ReplyDirectory) {
        for (i, (ino, n)) in [(DISK, "disk"), (CTL, "ctl")].iter().enumerate().skip(off as usize) {
            let _ = r.add(*ino, i as i64 + 1, FileType::RegularFile, n);
        }
        r.ok()
    }
    fn open(&mut self, _: &Request<'_>, ino: u64, _f: i32, r: ReplyOpen) {
        if ino == CTL {
            let n = &self.counts;
            self.status = format!(
                "writes {} reads {} flushes {} records {} dead {} hang {} hung {}\n",
                n.writes,
                n.reads,
                n.flushes,
                n.records,
                self.dead,
                self.hang,
                self.hung.len()
            );
        }
        r.opened(0, consts::FOPEN_DIRECT_IO | PARALLEL_DIRECT_WRITES)
    }
    fn read(&mut self, _: &Request<'_>, ino: u64, _fh: u64, off: i64, len: u32, _: i32, _: Option<u64>, r: ReplyData) {
        if ino == CTL {
            let s = self.status.as_bytes();
            return r.data(&s[(off as usize).min(s.len())..]);
        }
        let (o, l) = (off as u64, len as u64);
        self.counts.reads += 1;
        let p = self.faults.read_eio;
        if self.dead || self.faults.happens(p) || self.faults.bad.iter().any(|b| o < b.end && b.start < o + l) {
            return r.error(libc::EIO);
        }
        let mut buf = vec![0; l.min(self.size.saturating_sub(o)) as usize];
        if self.file.read_exact_at(&mut buf, o).is_err() {
            return r.error(libc::EIO);
        }
        let due = self.pace.call(buf.len());
        self.send(due, Job::Data(r, buf))
    }
    fn write(&mut self, _: &Request<'_>, ino: u64, _fh: u64, off: i64, data: &[u8], _: u32, _: i32, _: Option<u64>, r: ReplyWrite) {
        if ino == CTL {
            for line in String::from_utf8_lossy(data).lines() {
                if let Err(e) = self.order(line) {
                    return r.error(e);
                }
            }
            return r.written(data.len() as u32);
        }
        self.counts.writes += 1;
        let p = self.faults.write_eio;
        if self.dead || self.faults.happens(p) {
            return r.error(libc::EIO);
        }
        if off as u64 + data.len() as u64 > self.size {
            return r.error(libc::ENOSPC);
        }
        let (at, len) = self.faults.landing(off as u64, data.len(), self.size);
        if self.put(at, &data[..len]).is_err() {
            return r.error(libc::EIO);
        }
        let due = self.pace.call(data.len());
        self.send(due, Job::Write(r, data.len() as u32))
    }
    fn fsync(&mut self, _: &Request<'_>, ino: u64, _fh: u64, _ds: bool, r: ReplyEmpty) {
        if ino == CTL {
            return r.ok();
        }
        self.counts.flushes += 1;
        let p = self.faults.flush_eio;
        if self.dead || self.faults.happens(p) {
            return r.error(libc::EIO);
        }
        self.flushed();
        let due = self.pace.flush();
        self.send(due, Job::Empty(r))
    }
    fn flush(&mut self, _: &Request<'_>, _ino: u64, _fh: u64, _lo: u64, r: ReplyEmpty) {
        r.ok() // close(2): not a cache flush on a disk
    }
    fn fallocate(&mut self, _: &Request<'_>, _ino: u64, _fh: u64, off: i64, len: i64, mode: i32, r: ReplyEmpty) {
        // discard / write-zeroes from loop: logged as a write of zeroes
        if mode & (libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_ZERO_RANGE) == 0 {
            return r.error(libc::EOPNOTSUPP);
        }
        let z = vec![0u8; 1 << 20];
        let (mut o, end) = (off as u64, (off + len) as u64);
        while o < end {
            let n = (end - o).min(1 << 20) as usize;
            let _ = self.put(o, &z[..n]);
            o += n as u64;
        }
        r.ok()
    }
    fn destroy(&mut self) {
        self.sync_log()
    }
}
