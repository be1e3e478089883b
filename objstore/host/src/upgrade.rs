//! Raising the format level in the cluster files, for a running or a stopped cluster.
//!
//! 1. Announce: every `holdfast.json` gets a format number that older releases refuse. The level is unchanged.
//! 2. Commit: after every copy has been read back, the files record the new level.
//!
//! The metadata follows the committed level, immediately or at the next startup. See docs/dev/formats/levels.md.

use crate::layout::{FILE, Layout, UNRECORDED};
use crate::silent;
use anyhow::{Context, anyhow, ensure};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::real::RealDisk;
use std::path::PathBuf;
use std::time::Duration;

/// How long a device may take to return its cluster file.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Takes all steps for a single process. `update` applies a change to the layout, writes the cluster files and returns the result. Blocks.
pub fn commit_newest(
    disk: &RealDisk,
    layout: &Layout,
    mut update: impl FnMut(&dyn Fn(&mut Layout)) -> anyhow::Result<Layout>,
) -> anyhow::Result<()> {
    let level = FormatLevel::NEWEST;
    if layout.committed_level < level {
        check(disk, layout).map_err(|e| anyhow!("{e}; nothing was changed"))?;
        announce(disk, level, &mut update)
            .map_err(|e| anyhow!("{e:#}: the format level is unchanged; fix the cause and run the upgrade again"))?;
    }
    commit(level, update).context("the upgrade did not finish; run it again")
}

/// Fails unless every copy of the cluster file is readable.
pub fn check(disk: &RealDisk, layout: &Layout) -> anyhow::Result<()> {
    let absent = copies_below(disk, layout, UNRECORDED);
    ensure!(
        absent.is_empty(),
        "cannot read {FILE} in {absent}; an upgrade needs every directory and device. \
         Bring them back, or replace or remove them (holdfast disk --help)"
    );
    Ok(())
}

pub fn announce(
    disk: &RealDisk,
    level: FormatLevel,
    mut update: impl FnMut(&dyn Fn(&mut Layout)) -> anyhow::Result<Layout>,
) -> anyhow::Result<()> {
    let unwritten = copies_below(disk, &update(&|layout| set_announced(layout, level))?, level);
    ensure!(unwritten.is_empty(), "cannot update {FILE} in {unwritten}");
    Ok(())
}

/// A node that started from older files commits a level that it has not announced.
pub fn commit(level: FormatLevel, mut update: impl FnMut(&dyn Fn(&mut Layout)) -> anyhow::Result<Layout>) -> anyhow::Result<()> {
    let change = |layout: &mut Layout| {
        if layout.announced_level < level {
            set_announced(layout, level);
        }
        layout.committed_level = layout.committed_level.max(level);
    };
    update(&change).map(drop)
}

fn set_announced(layout: &mut Layout, level: FormatLevel) {
    layout.announced_level = layout.announced_level.max(level);
    if layout.is_on_devices() {
        // The devices then mark any copy of a metadata directory from before the upgrade as stale.
        layout.epoch += 1;
    }
}

/// Lists the directories and devices whose cluster file is unreadable or does not announce `level`.
pub fn copies_below(disk: &RealDisk, layout: &Layout, level: FormatLevel) -> String {
    let paths = layout.file_paths();
    let files = silent::ask(disk, &paths, READ_TIMEOUT, |disk, path| crate::layout::read_at(disk, path).ok().flatten());
    let announces = |path: &&PathBuf| {
        let file = files.iter().find(|(read, _)| read == *path).and_then(|(_, file)| file.as_ref());
        file.is_some_and(|file| layout.owns(file) && file.announced_level() >= level)
    };
    let below = paths.iter().filter(|path| !announces(path)).filter_map(|path| path.parent());
    below.map(|dir| dir.display().to_string()).collect::<Vec<_>>().join(", ")
}
