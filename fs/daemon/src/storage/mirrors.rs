//! On which devices the metadata log is kept, and what `status` says of that.
//!
//! What always holds: folders on one device are one failure domain and get one copy between them; nothing is written to a folder that is
//! not there or not this cluster's.
//! What it leaves out: which copies count (`meta/log`).

use holdfast_fs_node::Condition;
use holdfast_meta_log::raft::mirror::{Config, Folder, Place, Reached};
use holdfast_meta_log::{Devices, Mirror};
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_host::device;
use holdfast_objstore_host::layout::{self, Layout, LogEnd, Standing};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// How the log of this cluster is kept.
pub fn config(layout: &Layout, disk: &dyn Disk, accept_stale: bool) -> Config {
    let (present, kept) = (present(layout, disk, &[]), kept(layout));
    Config {
        dirs: layout.dirs.iter().map(|d| log_dir(&if_ours(layout, disk, d))).collect(),
        copies: usize::from(layout.metadata_parity()) + 1,
        marks: layout.dirs.iter().map(|d| if_ours(layout, disk, d).join(layout::FILE)).collect(),
        devices: Some(one_per_device(layout, present.iter().filter(|p| kept.contains(p)))),
        kept: Some(kept),
        left: left(layout),
        present: Some(present),
        reached: layout.metadata_log.as_ref().and_then(reached),
        accept_stale,
        ..Config::default()
    }
}

fn reached(end: &LogEnd) -> Option<Reached> {
    let log = u128::from_str_radix(&end.log, 16).ok()?;
    Some(Reached { log, start: end.start, number: end.record, closed: end.closed })
}

/// What the log of a running cluster is told when its folders have changed. `renewed`: those that lie on another device than before, or were made anew.
/// `lost`: those that are not looked at, and not counted on any more. Blocks.
pub fn devices(layout: &Layout, disk: &dyn Disk, renewed: Vec<Place>, lost: &[Place]) -> Devices {
    let (present, mut kept) = (present(layout, disk, lost), kept(layout));
    kept.retain(|place| !lost.contains(place));
    let folder = |(place, dir): (usize, &PathBuf)| {
        let is_lost = lost.contains(&(place as Place));
        let dir = if is_lost { dir.clone() } else { if_ours(layout, disk, dir) };
        // One that is lost may still be able to tell what it knows.
        Folder { dir: log_dir(&dir), mark: Some(dir.join(layout::FILE)), present: present.contains(&(place as Place)) || is_lost }
    };
    let folders = layout.dirs.iter().enumerate().map(folder).collect();
    let devices = one_per_device(layout, present.iter().filter(|p| kept.contains(p)));
    Devices { folders, devices, kept, renewed, copies: usize::from(layout.metadata_parity()) + 1 }
}

/// Whether the metadata is kept on several devices: its log in copies, its state by snapshots in the pool.
pub fn several(layout: &Layout, disk: &dyn Disk) -> bool {
    let present = present(layout, disk, &[]);
    let was = |dir: usize| layout.places.iter().filter(|p| p.dir == dir).find_map(|p| p.life.mounted.as_deref());
    // One that does not answer is another, and is not asked.
    let is_silent = |dir: &Path| disk.read_small(&dir.join(layout::FILE)).is_err_and(|e| e.is_silent());
    let offline = layout.places.iter().filter(|p| p.life.is_offline()).map(|p| p.dir as Place);
    let missing = kept(layout).into_iter().chain(offline).filter(|p| !present.contains(p)).map(|p| match &layout.dirs[p as usize] {
        dir if is_silent(dir) => device::named(dir),
        dir => device::of_missing(dir, was(p as usize)),
    });
    let devices: BTreeSet<_> = present.iter().map(|p| device::of_folder(&layout.dirs[*p as usize])).chain(missing).collect();
    !layout.is_replicated() && layout.backends.etcd.is_none() && layout.metadata_parity() > 0 && devices.len() > 1
}

/// Folders for metadata in the data folders that stay, one on each device.
pub fn metadata_dirs(layout: &Layout, disk: &dyn Disk) -> Vec<PathBuf> {
    let (present, kept) = (present(layout, disk, &[]), kept(layout));
    let on = one_per_device(layout, present.iter().filter(|p| kept.contains(p)));
    on.into_iter().map(|place| layout.dirs[place as usize].join("meta")).collect()
}

/// A data folder, or a place where nothing is when another cluster has the folder by now: its log is not to be taken for a newer one of this cluster.
fn if_ours(layout: &Layout, disk: &dyn Disk, dir: &Path) -> PathBuf {
    if layout.is_foreign(disk, dir) { dir.join("another-cluster") } else { dir.to_path_buf() }
}

fn log_dir(dir: &Path) -> PathBuf {
    dir.join("meta").join("wal")
}

/// Folders that are there and this cluster's, but for the `lost`.
fn present(layout: &Layout, disk: &dyn Disk, lost: &[Place]) -> Vec<Place> {
    let is = |dir: &Path| layout.fresh || matches!(layout::read(disk, dir), Ok(Some(_))) && !layout.is_foreign(disk, dir);
    let places = (0..layout.dirs.len() as Place).filter(|place| !lost.contains(place));
    places.filter(|place| is(&layout.dirs[*place as usize])).collect()
}

/// Folders that stay in the cluster, there or not: those of the OSDs that stay, and the one that keeps the metadata's state.
fn kept(layout: &Layout) -> Vec<Place> {
    let stays = |index: &usize| {
        let osd = layout.places.iter().any(|p| p.dir == *index && p.life.state != Standing::Draining && !p.life.is_offline());
        // Other voters replace the mirrors.
        !layout.is_replicated() && (osd || layout.is_on_devices()) || layout.dirs[*index] == layout.home()
    };
    (0..layout.dirs.len()).filter(stays).map(|i| i as Place).collect()
}

/// Folders that have left the cluster, or are only being taken in: they may say of the log what was so without the others.
fn left(layout: &Layout) -> Vec<Place> {
    let is_in = |dir: usize| layout.is_on_devices() || layout.places.iter().any(|p| p.dir == dir && p.life.state != Standing::Forming);
    // A disk that returns can hold the log of a replica that was replaced meanwhile.
    (0..layout.dirs.len())
        .filter(|dir| layout.dirs[*dir] != layout.home() && (layout.is_replicated() || !is_in(*dir)))
        .map(|dir| dir as Place)
        .collect()
}

/// Of folders the first one on each device.
fn one_per_device<'a>(layout: &Layout, of: impl Iterator<Item = &'a Place>) -> Vec<Place> {
    let mut seen = BTreeSet::new();
    of.filter(|place| seen.insert(device::of_folder(&layout.dirs[**place as usize]))).copied().collect()
}

/// One sentence for each thing that is not as it should be.
pub fn reasons(mirrors: &[Mirror]) -> Vec<Condition> {
    mirrors
        .iter()
        .filter(|m| matches!(m.role, "lost" | "late" | "filling"))
        .map(|m| {
            let why = m.why.as_ref().map_or(String::new(), |why| format!(": {why}"));
            let text = format!("the copy of the metadata log in {} is {}{why}", m.dir.display(), m.role);
            Condition::LogCopyBehind(text, m.dir.ancestors().nth(2).unwrap_or(&m.dir).display().to_string())
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_host::layout::{Life, OsdPlace};
    use holdfast_objstore_proto::Code;

    #[test]
    fn a_folder_that_is_being_taken_in_again_has_no_say_yet() {
        let place =
            |id, state| OsdPlace { id, dir: id as usize, path: format!("osd.{id}"), device: None, life: Life { state, ..Life::default() } };
        let places = vec![place(1, Standing::In), place(2, Standing::Forming), place(3, Standing::Draining)];
        let dirs: Vec<PathBuf> = (0..5).map(|n| format!("/disk{n}").into()).collect();
        // The first has the metadata's state, and the last one's OSD was removed.
        assert_eq!(left(&layout::finish(false, 7, Code { k: 1, m: 1 }, dirs, places)), [2, 4]);
    }

    #[test]
    fn a_copy_that_does_not_count_is_named_with_its_reason() {
        let mirror = |role, why: Option<&str>| Mirror {
            dir: "/d/meta/wal".into(),
            role,
            lag_records: 3,
            lag_bytes: 4,
            why: why.map(str::to_string),
        };
        let all = [mirror("copy", None), mirror("spare", None), mirror("lost", Some("a flush failed")), mirror("filling", None)];
        let said = Vec::from_iter(reasons(&all).iter().map(ToString::to_string));
        assert_eq!(said.len(), 2);
        assert!(said[0].contains("/d/meta/wal") && said[0].contains("lost") && said[0].contains("a flush failed"), "{said:?}");
    }
}
