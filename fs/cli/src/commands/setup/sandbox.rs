//! What the sandbox of `packaging/holdfast-node.service` hides, and the drop-in that opens a node's disks to it.

use super::Places;
use anyhow::bail;
use holdfast_objstore_base::real::mount_over;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// `ProtectHome=` and `PrivateTmp=` hide these.
const HIDDEN: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];
/// It is opened as a whole, so that `disk add` works there without a restart.
const DISKS: &str = "/mnt";
/// These mounts belong to the system, and stay while it runs.
const SYSTEM: [&str; 6] = ["/", "/usr", "/var", "/var/backups", "/var/cache", "/var/lib"];

pub fn check_visible(paths: &[PathBuf]) -> anyhow::Result<()> {
    for path in paths {
        if let Some(hidden) = HIDDEN.iter().find(|hidden| path.starts_with(hidden)) {
            bail!("the unit holdfast-node cannot see {hidden}, so choose another place for {}; nothing was changed", path.display());
        }
    }
    Ok(())
}

/// systemd makes each writable path a mount of its own. One on a disk would keep that disk busy, and would stop the unit from starting
/// once the disk is dead. The directory above the disk's mount point is therefore opened instead.
pub fn opened_for(dir: &Path) -> PathBuf {
    if dir.starts_with(DISKS) {
        return DISKS.into();
    }
    let point = dir.ancestors().find_map(|part| mount_over(part).ok()).map(|mount| mount.at);
    let disk = point.as_deref().filter(|point| !SYSTEM.iter().any(|system| *point == Path::new(system)));
    disk.and_then(Path::parent).unwrap_or(dir).into()
}

/// The setting that opens `dir`.
pub fn writable(dir: &Path) -> String {
    let quoted = dir.to_string_lossy().replace('\\', r"\\").replace('"', r#"\""#).replace('%', "%%");
    format!("ReadWritePaths=\"-{quoted}\"")
}

pub(super) fn drop_in(places: &Places) -> String {
    let mut dirs = BTreeSet::from_iter(places.data.iter().chain(&places.other).map(|dir| opened_for(dir)));
    dirs.extend(places.logs.iter().map(|dir| if dir.starts_with(DISKS) { DISKS.into() } else { dir.clone() }));
    let mut text =
        String::from("# What the node may write to. A path with a minus may be missing, as after the failure of a disk.\n[Service]\n");
    if dirs.remove(Path::new("/")) {
        text += "# A disk is mounted directly below /, so only /usr, /boot and /etc are read-only.\nProtectSystem=full\n";
    }
    for dir in dirs {
        text += &format!("{}\n", writable(&dir));
    }
    if places.has_devices {
        text += "# The names of devices change between boots, so the node finds its own by their contents.\n";
        text += "DeviceAllow=block-* rw\nSupplementaryGroups=disk\n";
    }
    text
}
