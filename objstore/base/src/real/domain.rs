//! Which files of the machine share a flush.
//!
//! What always holds: files share a domain only where one fdatasync provably flushes the whole device: ext4 with barriers on, without data
//! journalling, with confirmed direct I/O. Everything else is a domain per file. On xfs a copy of a folder, also of one in use, may share extents with it
//! (reflinks): the next write there changes the file's map, and another file's fdatasync does not make that durable.

use super::MountLine;
use crate::units::BLOCK;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;

const EXT4_MAGIC: i64 = 0xef53;

/// The device number to share flushes by, or `None` for a domain per file.
pub(super) fn shared_device(file: &File) -> Option<u64> {
    let meta = file.metadata().ok()?;
    if !meta.is_file() || !is_on_ext4(file) || !confirms_direct_io(file) {
        return None;
    }
    let mounts = super::mounts().ok()?;
    flushes_whole_device(&mounts, meta.dev()).then_some(meta.dev())
}

fn is_on_ext4(file: &File) -> bool {
    let mut fs: libc::statfs = {
        // SAFETY: statfs is plain data; zero is a valid value of it.
        unsafe { std::mem::zeroed() }
    };
    // SAFETY: the descriptor is open and `fs` is a valid place for the answer.
    let result = unsafe { libc::fstatfs(file.as_raw_fd(), &mut fs) };
    result == 0 && fs.f_type as i64 == EXT4_MAGIC
}

/// Whether the kernel confirms that block-aligned I/O on this file bypasses the page cache.
///
/// ext4 accepts O_DIRECT and then buffers the I/O of files that are encrypted or have journalled data. Only the file's own flush
/// writes those pages out. Kernels before 6.1 cannot confirm anything.
fn confirms_direct_io(file: &File) -> bool {
    let fits = |alignment: u32| (1..=BLOCK as u32).contains(&alignment);
    statx(file).as_ref().and_then(direct_io_alignments).is_some_and(|alignments| alignments.into_iter().all(fits))
}

/// Whether the kernel serves direct I/O on this regular file from the page cache.
///
/// A kernel before 6.1 does not say so. It buffers the files that are encrypted or have journalled data.
pub fn buffers_direct_io(file: &File) -> bool {
    let Some(stat) = statx(file) else { return false };
    match direct_io_alignments(&stat) {
        Some(alignments) => alignments.contains(&0),
        None => stat.stx_attributes & libc::STATX_ATTR_ENCRYPTED as u64 != 0 || journals_data(file, &stat),
    }
}

fn journals_data(file: &File, stat: &libc::statx) -> bool {
    let device = format!("{}:{}", stat.stx_dev_major, stat.stx_dev_minor);
    let journals = |mount: &MountLine| mount.device == device && mount.super_options.split(',').any(|option| option == "data=journal");
    is_on_ext4(file) && super::mounts().is_ok_and(|mounts| mounts.iter().any(journals))
}

/// For offsets and for memory. Zero means that the file has no direct I/O.
fn direct_io_alignments(stat: &libc::statx) -> Option<[u32; 2]> {
    (stat.stx_mask & libc::STATX_DIOALIGN != 0).then_some([stat.stx_dio_offset_align, stat.stx_dio_mem_align])
}

fn statx(file: &File) -> Option<libc::statx> {
    // SAFETY: statx is plain data; zero is a valid value of it.
    let mut stat: libc::statx = unsafe { std::mem::zeroed() };
    // SAFETY: the descriptor is open, the path is a C string and `stat` is a valid place for the answer.
    let result = unsafe { libc::statx(file.as_raw_fd(), c"".as_ptr(), libc::AT_EMPTY_PATH, libc::STATX_DIOALIGN, &mut stat) };
    (result == 0).then_some(stat)
}

/// Whether every mount of `dev` is ext4 with options under which one file's fdatasync flushes all.
fn flushes_whole_device(mounts: &[MountLine], dev: u64) -> bool {
    let wanted = format!("{}:{}", libc::major(dev), libc::minor(dev));
    let mut seen = false;
    for mount in mounts.iter().filter(|m| m.device == wanted) {
        let unfit = |o: &str| matches!(o, "nobarrier" | "barrier=0" | "data=journal");
        if mount.fs_type != "ext4" || mount.super_options.split(',').any(unfit) {
            return false;
        }
        seen = true;
    }
    seen
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str = "27 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw,discard";

    #[test]
    fn only_ext4_with_barriers_shares_a_flush() {
        let dev = libc::makedev(254, 0);
        let fit = |text: &str, dev| flushes_whole_device(&super::super::parse_mounts(text), dev);
        assert!(fit(LINE, dev));
        for bad in ["nobarrier", "barrier=0", "data=journal"] {
            assert!(!fit(&format!("{LINE},{bad}"), dev), "{bad}");
        }
        assert!(!fit(&LINE.replace("ext4", "btrfs"), dev) && !fit(&LINE.replace("ext4", "xfs"), dev));
        assert!(!fit(LINE, libc::makedev(254, 1)), "an unknown device is not shared");
        assert!(!fit(&format!("{LINE}\n{LINE},nobarrier"), dev), "one unfit mount decides");
    }
}
