//! Storage that a boot erases. Nothing is created below `/dev`, and `status` warns of data in memory.

use crate::mounts::{filesystem, resolved};
use anyhow::ensure;
use holdfast_objstore_base::real::MountLine;
use std::path::Path;

const MEMORY_FILESYSTEMS: [&str; 4] = ["tmpfs", "devtmpfs", "ramfs", "rootfs"];
const MEMORY_DEVICES: [&str; 2] = ["/dev/ram", "/dev/zram"];

/// Whether `path` does not exist, and would be created among the device nodes. Nobody names `/dev/shm` by mistake.
pub fn is_missing_device(path: &Path) -> bool {
    let real = resolved(path);
    let number = |path: &Path| filesystem(path).map(|(number, _)| number);
    real.starts_with("/dev") && !real.starts_with("/dev/shm") && !real.exists() && number(&real) == number(Path::new("/dev"))
}

/// Checks a directory or a file that is about to be created.
pub fn refuse_missing_device(path: &Path) -> anyhow::Result<()> {
    ensure!(
        !is_missing_device(path),
        "{} is not a block device or does not exist, and what is created below /dev is lost at the next boot; check the name; nothing \
         was changed",
        path.display()
    );
    Ok(())
}

/// Whether a block device or a resolved path is in memory. It touches no disk.
pub fn is_in_memory(table: &[MountLine], path: &Path, is_device: bool) -> bool {
    if is_device {
        return is_memory_device(path);
    }

    // Of several mounts on one point, the last is visible.
    let mount = table.iter().filter(|mount| path.starts_with(&mount.at)).max_by_key(|mount| mount.at.components().count());
    mount.is_some_and(|mount| MEMORY_FILESYSTEMS.contains(&mount.fs_type.as_str()) || is_memory_device(&mount.source))
}

fn is_memory_device(path: &Path) -> bool {
    let number = |prefix: &&str| path.to_str()?.strip_prefix(*prefix)?.parse::<u32>().ok();
    MEMORY_DEVICES.iter().find_map(number).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_visible_mount_and_the_device_decide_what_is_in_memory() {
        let line = |(at, fs_type, source): (&str, &str, &str)| MountLine {
            device: String::new(),
            root: "/".into(),
            at: at.into(),
            fs_type: fs_type.into(),
            source: source.into(),
            super_options: String::new(),
        };
        let table = [
            ("/", "ext4", "/dev/sda"),
            ("/dev", "devtmpfs", "udev"),
            ("/run", "tmpfs", "tmpfs"),
            ("/run/disk", "xfs", "/dev/sdb"),
            ("/mnt", "tmpfs", "tmpfs"),
            ("/mnt", "ext4", "/dev/sdc"),
            ("/fast", "ext4", "/dev/zram1"),
        ]
        .map(line);

        let in_memory = |paths: &[&'static str], is_device| {
            Vec::from_iter(paths.iter().copied().filter(|path| is_in_memory(&table, Path::new(path), is_device)))
        };
        assert_eq!(
            in_memory(&["/srv", "/dev/sdx", "/run/a", "/run/disk/a", "/mnt/a", "/fast/a"], false),
            ["/dev/sdx", "/run/a", "/fast/a"]
        );
        assert_eq!(in_memory(&["/dev/sdb", "/dev/ram0", "/dev/ramona/data"], true), ["/dev/ram0"]);
    }
}
