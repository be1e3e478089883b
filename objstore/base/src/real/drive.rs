//! Finds the names of the drives below a path.
//!
//! It reads only sysfs and udev's database, because the service may lack the right to open devices. A drive chooses its own names,
//! so they are cut to a bounded length of printable ASCII.

use super::mount_over;
use super::rotation::directory_in_sysfs;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

const UDEV_DATABASE: &str = "/run/udev/data";
/// The longest name of a file in `/dev/disk/by-id`.
const NAME_BYTES_MAX: usize = 255;
/// These by-id names have no model and no serial number, so they are the last choice.
const OPAQUE_PREFIXES: [&str; 6] = ["wwn-", "nvme-eui.", "nvme-nvme.", "nvme-uuid.", "scsi-3", "lvm-pv-"];

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Drive {
    /// The name in `/dev/disk/by-id`, or else the kernel's name.
    pub name: String,
    pub model: Option<String>,
    pub serial: Option<String>,
}

/// The drives that hold a directory or a block device. Empty if the filesystem has no block device. Blocks.
pub fn drives_of(path: &Path) -> Vec<Drive> {
    let devices = match directory_in_sysfs(path) {
        Some(device) => vec![device],
        None => mount_over(path).map(|mount| btrfs_members(Path::new("/sys/fs/btrfs"), &mount.source)).unwrap_or_default(),
    };
    drives_below(devices, Path::new(UDEV_DATABASE))
}

/// The files of btrfs have no real device number, and its mount names only one of its devices.
fn btrfs_members(filesystems: &Path, source: &Path) -> Vec<PathBuf> {
    let Some(name) = source.file_name().filter(|_| source.starts_with("/dev")) else { return Vec::new() };
    let is_source = |device: &PathBuf| device.ends_with(name) || attribute(device, "dm/name").is_some_and(|mapped| *name == *mapped);
    let mut members = entries(filesystems).into_iter().map(|filesystem| entries(&filesystem.join("devices")));
    members.find(|devices| devices.iter().any(is_source)).unwrap_or_default()
}

fn drives_below(mut devices: Vec<PathBuf>, udev: &Path) -> Vec<Drive> {
    let mut drives = Vec::new();
    while let Some(device) = devices.pop() {
        let Ok(mut disk) = device.canonicalize() else { continue };
        if disk.join("partition").exists() {
            disk.pop();
        }
        let lower = entries(&disk.join("slaves"));
        if lower.is_empty() {
            drives.push(describe(&disk, udev));
        }
        devices.extend(lower);
    }
    drives.sort();
    drives.dedup();
    drives
}

fn describe(disk: &Path, udev: &Path) -> Drive {
    let entry = attribute(disk, "dev").and_then(|number| std::fs::read(udev.join(format!("b{number}"))).ok());
    let mut drive = parse_udev(&entry.unwrap_or_default());
    if drive.name.is_empty() {
        drive.name = disk.file_name().unwrap_or_default().to_string_lossy().into_owned();
    }
    drive.model = drive.model.or_else(|| attribute(disk, "device/model"));
    drive.serial = drive.serial.or_else(|| attribute(disk, "device/serial")).or_else(|| attribute(disk, "serial"));
    drive.serial = drive.serial.or_else(|| parse_serial_page(&std::fs::read(disk.join("device/vpd_pg80")).ok()?));
    drive
}

/// The name is empty if the entry has no by-id link.
pub(crate) fn parse_udev(entry: &[u8]) -> Drive {
    let values =
        |key: &'static str| entry.split(|byte| *byte == b'\n').filter_map(move |line| printable(line.strip_prefix(key.as_bytes())?));
    let rank = |name: &String| (OPAQUE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)), name.clone());
    Drive {
        name: values("S:disk/by-id/").min_by_key(rank).unwrap_or_default(),
        model: values("E:ID_MODEL=").next().map(|model| model.replace('_', " ")),
        // On a SAS drive, the short serial is the WWN and not the number on the label. The rules of sg3_utils set only the first key.
        serial: ["E:SCSI_IDENT_SERIAL=", "E:ID_SCSI_SERIAL=", "E:ID_SERIAL_SHORT="].into_iter().flat_map(values).next(),
    }
}

/// SCSI's Unit Serial Number page: a device type, 0x80, a big-endian length and the text.
pub(crate) fn parse_serial_page(page: &[u8]) -> Option<String> {
    let [_, 0x80, high, low, text @ ..] = page else { return None };
    printable(text.get(..usize::from(u16::from_be_bytes([*high, *low])))?)
}

fn attribute(device: &Path, name: &str) -> Option<String> {
    printable(&std::fs::read(device.join(name)).ok()?)
}

fn printable(bytes: &[u8]) -> Option<String> {
    let kept = bytes.iter().filter(|byte| (b' '..=b'~').contains(byte)).take(NAME_BYTES_MAX);
    let text: String = kept.map(|byte| char::from(*byte)).collect();
    Some(text.trim().to_string()).filter(|text| !text.is_empty())
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILES: [(&str, &[u8]); 14] = [
        ("sda/dev", b"8:0\n"),
        ("sda/device/model", b"WDC WD40EFRX-68N\n"),
        ("sda/sda1/partition", b"1\n"),
        ("sda/sda2/partition", b"2\n"),
        ("udev/b8:0", b"S:disk/by-id/wwn-0x5\nS:disk/by-id/ata-WDC_WD-1\nE:ID_MODEL=WDC_WD40EFRX-68N32N0\nE:ID_SERIAL_SHORT=WD-1\n"),
        ("sdb/device/model", b"ST8000   \n"),
        ("sdb/device/vpd_pg80", b"\0\x80\0\x06  ZA12rest"),
        ("sdc/dev", b"8:32\n"),
        ("udev/b8:32", b"S:disk/by-id/scsi-35000\nE:ID_SERIAL_SHORT=5000\nE:ID_SCSI_SERIAL=7SG\n"),
        ("nvme0n1/device/model", b"Fast\x1b\xff One\n"),
        ("nvme0n1/device/serial", b"S4EW  \n"),
        ("vda/serial", b"volume-7"),
        ("loop0/dev", b"7:0\n"),
        ("dm-0/dm/name", b"secret\n"),
    ];
    const LINKS: [(&str, &str); 6] = [
        ("md0/slaves/sda1", "sda/sda1"),
        ("md0/slaves/sdb", "sdb"),
        ("dm-0/slaves/md0", "md0"),
        ("dm-0/slaves/sda2", "sda/sda2"),
        ("btrfs/1/devices/dm-0", "dm-0"),
        ("btrfs/1/devices/vda", "vda"),
    ];

    fn sysfs() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let prepared = |name: &str| {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            path
        };
        for (name, content) in FILES {
            std::fs::write(prepared(name), content).unwrap();
        }
        for (name, target) in LINKS {
            std::os::unix::fs::symlink(root.path().join(target), prepared(name)).unwrap();
        }
        root
    }

    #[test]
    fn the_rules_of_sg3_utils_give_the_serial_number_and_not_the_wwn() {
        let drive = parse_udev(b"E:ID_SERIAL_SHORT=5000c500a1b2c3d4\nE:SCSI_IDENT_SERIAL=ZA1B2C3D\n");
        assert_eq!(drive.serial.as_deref(), Some("ZA1B2C3D"));
    }

    #[test]
    fn names_come_from_udev_and_then_from_sysfs() {
        let root = sysfs();
        for (device, name, model, serial) in [
            ("sda/sda1", "ata-WDC_WD-1", Some("WDC WD40EFRX-68N32N0"), Some("WD-1")),
            ("sdb", "sdb", Some("ST8000"), Some("ZA12")),
            ("sdc", "scsi-35000", None, Some("7SG")),
            ("nvme0n1", "nvme0n1", Some("Fast One"), Some("S4EW")),
            ("vda", "vda", None, Some("volume-7")),
            ("loop0", "loop0", None, None),
        ] {
            let expected = Drive { name: name.into(), model: model.map(String::from), serial: serial.map(String::from) };
            assert_eq!(drives_below(vec![root.path().join(device)], &root.path().join("udev")), [expected]);
        }
    }

    #[test]
    fn stacked_devices_name_each_drive_once() {
        let root = sysfs();
        let names = |devices| Vec::from_iter(drives_below(devices, &root.path().join("udev")).into_iter().map(|drive| drive.name));
        let btrfs = |source: &str| names(btrfs_members(&root.path().join("btrfs"), Path::new(source)));
        assert_eq!(names(vec![root.path().join("dm-0")]), ["ata-WDC_WD-1", "sdb"]);
        assert_eq!(btrfs("/dev/mapper/secret"), ["ata-WDC_WD-1", "sdb", "vda"]);
        assert_eq!(btrfs("/dev/vda").len(), 3);
        assert!(btrfs("pool/vda").is_empty());
    }
}
