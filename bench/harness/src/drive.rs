//! The block device below a path: its description, byte counters and flush latency.

use crate::machine::{self, read};
use crate::results::{Drive, median_of};
use anyhow::Context;
use holdfast_objstore_base::buf::AlignedBuf;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The sysfs directory of a block device, or of the device that holds a file.
fn sysfs(path: &Path) -> io::Result<PathBuf> {
    let meta = path.metadata()?;
    // The loop device of a Holdfast mount holds none of its data.
    if !meta.file_type().is_block_device() && machine::mount_of(path).is_ok_and(|mount| mount.fs_type.ends_with(".holdfast")) {
        return Err(io::ErrorKind::NotFound.into());
    }
    let device = if meta.file_type().is_block_device() { meta.rdev() } else { meta.dev() };
    std::fs::canonicalize(format!("/sys/dev/block/{}:{}", libc::major(device), libc::minor(device)))
}

/// Bytes that all processes have read from and written to the devices below `paths`.
pub fn transferred_bytes(paths: &[PathBuf]) -> Option<u64> {
    let devices = paths.iter().map(|path| sysfs(path).ok()).collect::<Option<std::collections::BTreeSet<_>>>()?;
    let bytes = |device: &PathBuf| {
        let stat = read(device.join("stat"));
        let sectors = |field| stat.split_whitespace().nth(field)?.parse::<u64>().ok();
        Some((sectors(2)? + sectors(6)?) * 512)
    };
    devices.iter().map(bytes).sum::<Option<u64>>().filter(|_| !devices.is_empty())
}

/// Describes a drive without writing to it.
pub fn inspect(path: &Path) -> anyhow::Result<Drive> {
    let queue = sysfs(path).map(|sys| sys.join(if sys.join("partition").exists() { "../queue" } else { "queue" }));
    let write_cache = queue.map_or("unknown".into(), |queue| read(queue.join("write_cache")));
    Ok(Drive { description: describe(path)?, write_cache, flush_us: None })
}

/// Also times flushes. `path` is a scratch directory, or a block device whose first block is overwritten.
pub fn probe(path: &Path) -> anyhow::Result<Drive> {
    let flushes = || -> io::Result<Vec<f64>> {
        let name = if path.is_dir() { path.join("flush-probe") } else { path.into() };
        let file = File::options().write(true).create(path.is_dir()).truncate(false).custom_flags(libc::O_DIRECT).open(name)?;
        let block = AlignedBuf::zeroed(4096);
        let flush = |_| {
            file.write_all_at(&block, 0)?;
            let start = Instant::now();
            file.sync_data().map(|()| start.elapsed().as_secs_f64() * 1e6)
        };
        (0..31).map(flush).collect()
    };
    Ok(Drive { flush_us: flushes().ok().and_then(|times| median_of(&times)), ..inspect(path)? })
}

/// For example `vda, 252 GiB, ssd, scheduler mq-deadline, write-back cache`.
fn describe(path: &Path) -> anyhow::Result<String> {
    path.metadata().with_context(|| format!("cannot look at {}", path.display()))?;
    let Ok(mut sys) = sysfs(path) else {
        // Not one device (overlay, btrfs, zfs): name what is mounted.
        let mount = machine::mount_of(path)?;
        return Ok(format!("{} ({})", mount.source.display(), mount.fs_type));
    };
    let name = sys.file_name().unwrap_or_default().to_string_lossy().into_owned();
    if sys.join("partition").exists() {
        sys.pop();
    }
    let mut parts = vec![name];
    let model = read(sys.join("device/model"));
    if model != "unknown" {
        parts.push(model);
    }
    if let Ok(sectors) = read(sys.join("size")).parse::<u64>() {
        parts.push(format!("{} GiB", sectors / 2 / (1 << 20)));
    }
    parts.push(kind(&sys, &read(sys.join("queue/rotational"))).into());
    let schedulers = read(sys.join("queue/scheduler"));
    if let Some(live) = schedulers.split(['[', ']']).nth(1) {
        parts.push(format!("scheduler {live}"));
    }
    parts.push(format!("{} cache", read(sys.join("queue/write_cache"))));
    Ok(parts.join(", "))
}

/// What turns, or does not. A paravirtual disk's flag says nothing of what lies behind it.
fn kind(sys: &Path, rotational: &str) -> &'static str {
    let on = |name: &str| sys.components().any(|c| c.as_os_str().to_string_lossy().starts_with(name));
    match rotational {
        _ if on("virtio") => "virtual (virtio)",
        _ if on("vbd-") => "virtual (xen)",
        _ if on("VMBUS") || on("MSFT1000") => "virtual (Hyper-V)",
        _ if on("loop") => "a file (loop)",
        "1" => "rotating",
        _ => "not rotating",
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_virtual_disk_is_not_said_to_turn() {
        let kind = |sys: &str, rotational| super::kind(std::path::Path::new(sys), rotational);
        assert_eq!(kind("/sys/devices/pci0000:00/0000:00:02.0/virtio1/block/vda", "1"), "virtual (virtio)");
        assert_eq!(kind("/sys/devices/LNXSYSTM:00/MSFT1000:00/host0/block/sda", "1"), "virtual (Hyper-V)");
        assert_eq!(kind("/sys/devices/virtual/block/loop3", "1"), "a file (loop)");
        assert_eq!(kind("/sys/devices/pci0000:00/ata1/host0/target0:0:0/0:0:0:0/block/sda", "1"), "rotating");
        assert_eq!(kind("/sys/devices/pci0000:00/nvme/nvme0/nvme0n1", "0"), "not rotating");
    }

    #[test]
    fn a_block_device_is_described_itself() {
        // Loop devices may come and go meanwhile; a machine without any device has nothing to describe.
        let all = holdfast_objstore_base::real::device::all_devices();
        if let Some(device) = all.iter().find(|d| !d.to_string_lossy().contains("loop")) {
            let said = super::describe(device).unwrap();
            assert!(said.starts_with(&*device.file_name().unwrap().to_string_lossy()), "{said}");
        }
    }

    #[test]
    fn any_path_has_a_drive() {
        assert!(!super::describe(std::path::Path::new("/")).unwrap().is_empty());
        assert!(super::describe(std::path::Path::new("/no/such")).is_err());
    }
}
