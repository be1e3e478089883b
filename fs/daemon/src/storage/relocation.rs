//! Moves a member's closed replica off a disk that is being retired.
//!
//! The copy is made as `meta.incoming`. The cluster file then names its directory as the home, which commits the move, and the copy
//! becomes `meta`. A startup completes that step. Only one of the two is ever opened, so the member forgets nothing.

use super::osds::OsdSet;
use super::{files, lost_replica, mirrors, witness};
use anyhow::{Context, ensure};
use holdfast_meta_log::raft::mirror::{self, Place};
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_host::credentials;
use holdfast_objstore_host::layout::{Layout, Standing};
use std::path::Path;
use std::{fs, io};

const INCOMING: &str = "meta.incoming";
/// The original, until the copy has been opened.
const MOVED: &str = "meta.moved";

/// The index of the directory that should take the replica, if no OSD stays in its present one.
pub fn destination(osds: &OsdSet) -> Option<usize> {
    let layout = osds.layout();
    let is_home_staying =
        layout.places.iter().any(|place| layout.dirs[place.dir] == layout.home() && place.life.state != Standing::Draining);
    if is_home_staying || layout.is_home_dedicated() {
        return None;
    }
    emptiest_other(osds)
}

/// The index of the directory in service that has the most free space, apart from the home.
pub fn emptiest_other(osds: &OsdSet) -> Option<usize> {
    let layout = osds.layout();
    let staying = osds.list().into_iter().filter(|osd| osd.failure().is_none() && !osd.leaving() && !osd.path.starts_with(layout.home()));
    Some(layout.place(staying.max_by_key(|osd| osd.space().free)?.id)?.dir)
}

/// Checks what it can while the replica is still open. Blocks.
pub fn prepare(osds: &OsdSet, to: usize) -> anyhow::Result<()> {
    let layout = osds.layout();
    ensure!(!mirrors::several(&layout, osds.disk()), "the only voter mirrors its metadata, and rebuilds it at a restart without that disk");
    remove(&layout.dirs[to], INCOMING)?;
    let (needed, free) = (size(&layout.meta_dir())?, osds.disk().space(&layout.dirs[to])?.free);
    ensure!(
        free > needed + needed / 4,
        "it takes {} MiB, and {} has only {} MiB free",
        needed >> 20,
        layout.dirs[to].display(),
        free >> 20
    );
    Ok(())
}

/// Copies the closed replica and commits the move. [`settle`] must follow, also after an error. Blocks.
pub fn transfer(osds: &OsdSet, to: usize) -> anyhow::Result<()> {
    let (layout, disk) = (osds.layout(), osds.disk());
    let target = &layout.dirs[to];
    lost_replica::set_aside(disk, target)?;
    copy(&layout.meta_dir(), &target.join(INCOMING)).with_context(|| format!("cannot copy it to {}", target.display()))?;
    if layout.backends.etcd.is_none() {
        mirror::reassign(disk, &target.join(INCOMING).join("wal"), to as Place).map_err(anyhow::Error::msg)?;
    }
    move_home(osds, to)
}

/// Copies the node's small files to a directory, and makes it the home. That is the whole move for a node without a replica. Blocks.
pub fn move_home(osds: &OsdSet, to: usize) -> anyhow::Result<()> {
    let layout = osds.layout();
    let disk = osds.disk();
    let target = &layout.dirs[to];
    for name in ["credentials", files::IDENTITY, files::MAP, witness::HISTORY, lost_replica::VERSION] {
        credentials::spread(disk, &layout.home().join(name), &[target])?;
    }
    disk.sync_dir(target)?;
    osds.move_home(target)
}

/// Leaves only the replica that the layout names. After an error, neither may be opened before a restart. Blocks.
pub fn settle(osds: &OsdSet, from: &Path, to: usize) -> anyhow::Result<()> {
    let (layout, disk) = (osds.layout(), osds.disk());
    if layout.home() == from {
        // Some cluster file may name the copy, which is stale as soon as the original is opened.
        return Ok(remove(&layout.dirs[to], INCOMING)?);
    }
    complete(&layout, disk)?;
    remove(from, MOVED)?;
    disk.rename(&from.join("meta"), &from.join(MOVED))?;
    Ok(disk.sync_dir(from)?)
}

/// Deletes the original once the copy is open. Blocks.
pub fn release(osds: &OsdSet, from: &Path) -> anyhow::Result<()> {
    osds.release_idle();
    Ok(remove(from, MOVED)?)
}

/// Whether a move was committed, and its copy has not been renamed yet.
pub(super) fn is_interrupted(layout: &Layout, disk: &dyn Disk) -> bool {
    layout.lost_home().is_none() && disk.exists(&layout.home().join(INCOMING)) && !disk.exists(&layout.meta_dir())
}

fn complete(layout: &Layout, disk: &dyn Disk) -> anyhow::Result<()> {
    disk.rename(&layout.home().join(INCOMING), &layout.meta_dir())?;
    Ok(disk.sync_dir(layout.home())?)
}

/// At startup, completes a committed move. A copy in a directory that becomes the home for another reason is stale, and is deleted.
pub fn recover(layout: &Layout, disk: &dyn Disk) -> anyhow::Result<()> {
    if is_interrupted(layout, disk) { complete(layout, disk) } else { Ok(remove(layout.home(), INCOMING)?) }
}

fn size(path: &Path) -> io::Result<u64> {
    if path.is_dir() {
        return fs::read_dir(path)?.map(|entry| size(&entry?.path())).sum();
    }
    // The open log deletes segments.
    Ok(fs::metadata(path).map_or(0, |found| found.len()))
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir(to)?;
        fs::set_permissions(to, fs::metadata(from)?.permissions())?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy(&from.join(&name), &to.join(&name))?;
        }
    } else {
        fs::copy(from, to)?;
    }
    fs::File::open(to)?.sync_all()
}

fn remove(data: &Path, name: &str) -> io::Result<()> {
    match fs::remove_dir_all(data.join(name)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| fs::File::open(data)?.sync_all()),
    }
}
