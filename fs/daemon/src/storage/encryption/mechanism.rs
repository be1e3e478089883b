//! Asks the kernel whether a directory or a block device is encrypted. It cannot see encryption in a drive, in ZFS or at a cloud provider.

use holdfast_objstore_base::real::buffers_direct_io;
use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The name of the mechanism, if the kernel confirms one.
pub fn mechanism(path: &Path) -> Option<&'static str> {
    let path = CString::new(path.as_os_str().as_bytes()).ok()?;
    // SAFETY: statx is plain data, and zero is a valid value of it.
    let mut stat: libc::statx = unsafe { std::mem::zeroed() };
    // SAFETY: the path is a C string, and `stat` is a valid place for the answer.
    if unsafe { libc::statx(libc::AT_FDCWD, path.as_ptr(), 0, libc::STATX_TYPE, &mut stat) } != 0 {
        return None;
    }
    let is_device = u32::from(stat.stx_mode) & libc::S_IFMT == libc::S_IFBLK;
    if !is_device && stat.stx_attributes & libc::STATX_ATTR_ENCRYPTED as u64 != 0 {
        return Some("fscrypt");
    }
    let (major, minor) = if is_device { (stat.stx_rdev_major, stat.stx_rdev_minor) } else { (stat.stx_dev_major, stat.stx_dev_minor) };
    is_on_dm_crypt(Path::new(&format!("/sys/dev/block/{major}:{minor}"))).then_some("dm-crypt")
}

/// Whether the kernel serves direct I/O in an encrypted directory from the page cache.
pub fn is_buffered(dir: &Path) -> bool {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut files = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    files.find_map(|entry| std::fs::File::open(entry.path()).ok()).is_some_and(|file| buffers_direct_io(&file))
}

/// `device` is a directory of sysfs. A device of LVM or RAID counts if all devices below it do.
fn is_on_dm_crypt(device: &Path) -> bool {
    // cryptsetup also sets up CRYPT-VERITY and CRYPT-INTEGRITY, which do not encrypt.
    let uuid = std::fs::read_to_string(device.join("dm/uuid")).unwrap_or_default();
    if uuid.starts_with("CRYPT-LUKS") || uuid.starts_with("CRYPT-PLAIN") {
        return true;
    }
    let mut lower = std::fs::read_dir(device.join("slaves")).into_iter().flatten().peekable();
    lower.peek().is_some() && lower.all(|entry| entry.is_ok_and(|entry| is_on_dm_crypt(&entry.path())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stacked_device_is_encrypted_only_if_every_device_below_it_is() {
        let volume = std::env::temp_dir().join(format!("holdfast-sysfs-{}", std::process::id()));
        let devices =
            [("", "LVM-1"), ("slaves/a", "CRYPT-LUKS2-1-a"), ("slaves/b", "CRYPT-INTEGRITY-b"), ("slaves/b/slaves/c", "CRYPT-PLAIN-c")];
        let found = devices.map(|(device, uuid)| {
            std::fs::create_dir_all(volume.join(device).join("dm")).unwrap();
            std::fs::write(volume.join(device).join("dm/uuid"), uuid).unwrap();
            is_on_dm_crypt(&volume)
        });
        std::fs::remove_dir_all(volume).unwrap();
        assert_eq!(found, [false, true, false, true]);
    }
}
