//! Recognises hard disks.
//!
//! The kernel's `queue/rotational` decides, with one exception. Paravirtual disks claim to rotate whatever lies behind them, and stacked
//! devices inherit that claim. A wrong answer changes only how requests are scheduled.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// How the buses of virtio, Xen and Hyper-V begin in a sysfs path. Hyper-V has one name for each of its ACPI ids.
const PARAVIRTUAL_BUSES: [&str; 4] = ["virtio", "vbd-", "VMBUS", "MSFT1000"];

/// Whether `path` is a hard disk or lies on one. It need not exist yet. Blocks.
pub fn is_hard_disk(path: &Path) -> bool {
    path.ancestors().find(|path| path.exists()).and_then(directory_in_sysfs).is_some_and(|device| rotates(&device))
}

pub(super) fn directory_in_sysfs(path: &Path) -> Option<PathBuf> {
    let meta = path.metadata().ok()?;
    let number = if meta.file_type().is_block_device() { meta.rdev() } else { meta.dev() };
    Path::new(&format!("/sys/dev/block/{}:{}", libc::major(number), libc::minor(number))).canonicalize().ok()
}

fn rotates(device: &Path) -> bool {
    let Ok(mut disk) = device.canonicalize() else { return false };
    if disk.join("partition").exists() {
        disk.pop();
    }
    let setting = |name: &str| std::fs::read_to_string(disk.join(name)).unwrap_or_default();
    let is_paravirtual = disk.iter().any(|part| PARAVIRTUAL_BUSES.iter().any(|bus| part.to_string_lossy().starts_with(bus)));
    if setting("queue/rotational").trim() != "1" || is_paravirtual {
        return false;
    }
    let mut below: Vec<PathBuf> =
        std::fs::read_dir(disk.join("slaves")).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    below.extend(directory_in_sysfs(Path::new(setting("loop/backing_file").trim())));
    below.is_empty() || below.iter().any(|device| rotates(device))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_and_stacked_devices_follow_their_disks_and_paravirtual_disks_do_not_count() {
        let sysfs = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = sysfs.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        for (disk, flag) in [("sda", "1\n"), ("sdb", "0\n"), ("virtio1/vda", "1\n"), ("dm-0", "1\n"), ("dm-1", "1\n")] {
            file(&format!("{disk}/queue/rotational"), flag);
        }
        file("sda/sda1/partition", "1\n");
        for (stacked, below) in [("dm-0/slaves", "sda/sda1"), ("dm-1/slaves", "virtio1/vda")] {
            std::fs::create_dir(sysfs.path().join(stacked)).unwrap();
            std::os::unix::fs::symlink(sysfs.path().join(below), sysfs.path().join(stacked).join("disk")).unwrap();
        }
        let found = ["sda", "sda/sda1", "dm-0", "sdb", "virtio1/vda", "dm-1"].map(|name| rotates(&sysfs.path().join(name)));
        assert_eq!(found, [true, true, true, false, false, false]);
        for disk in ["VMBUS:00/host0/block/sdc", "MSFT1000:00/host0/block/sdd"] {
            file(&format!("{disk}/queue/rotational"), "1\n");
            assert!(!rotates(&sysfs.path().join(disk)), "{disk}");
        }
    }
}
