//! What the sandbox of `packaging/holdfast-node.service` hides, and the drop-in that opens a node's disks to it.

use super::Places;
use anyhow::bail;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// `ProtectHome=` and `PrivateTmp=` hide these.
const HIDDEN: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];
/// It is opened as a whole, so that `disk add` works there without a restart.
const DISKS: &str = "/mnt";

pub fn check_visible(paths: &[PathBuf]) -> anyhow::Result<()> {
    for path in paths {
        if let Some(hidden) = HIDDEN.iter().find(|hidden| path.starts_with(hidden)) {
            bail!("the unit holdfast-node cannot see {hidden}, so choose another place for {}; nothing was changed", path.display());
        }
    }
    Ok(())
}

pub fn drop_in(places: &Places) -> String {
    let dirs = places
        .data
        .iter()
        .chain(&places.other)
        .chain(&places.logs)
        .map(|dir| if dir.starts_with(DISKS) { Path::new(DISKS) } else { dir.as_path() });
    let mut text =
        String::from("# What the node may write to. A path with a minus may be missing, as after the failure of a disk.\n[Service]\n");
    for dir in BTreeSet::from_iter(dirs) {
        let quoted = dir.to_string_lossy().replace('\\', r"\\").replace('"', r#"\""#).replace('%', "%%");
        text += &format!("ReadWritePaths=\"-{quoted}\"\n");
    }
    if places.has_devices {
        text += "# The names of devices change between boots, so the node finds its own by their contents.\n";
        text += "DeviceAllow=block-* rw\nSupplementaryGroups=disk\n";
    }
    text
}
