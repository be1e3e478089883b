//! Raising the format level in the cluster files, for a running or a stopped cluster.
//!
//! 1. Announce: every `holdfast.json` gets a format number that older releases refuse. The level is unchanged.
//! 2. Commit: after every copy has been read back, the files record the new level.
//!
//! The metadata follows the committed level, immediately or at the next startup. See docs/dev/formats/levels.md.

use crate::layout::{FILE, Layout};
use crate::silent;
use anyhow::{Context, ensure};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::real::RealDisk;
use std::path::PathBuf;
use std::time::Duration;

/// How long a device may take to return its cluster file.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Commits the newest level. `update` applies a change to the layout, writes the cluster files and returns the result. Blocks.
pub fn commit_newest(
    disk: &RealDisk,
    layout: &Layout,
    mut update: impl FnMut(fn(&mut Layout)) -> anyhow::Result<Layout>,
) -> anyhow::Result<()> {
    if layout.committed_level < FormatLevel::NEWEST {
        let absent = copies_below(disk, layout, FormatLevel::V1);
        ensure!(
            absent.is_empty(),
            "cannot read {FILE} in {absent}; an upgrade needs every directory and device. \
             Bring them back, or replace or remove them (holdfast admin osd --help); nothing was changed"
        );
        let retry = "the format level is unchanged; fix the cause and run the upgrade again";
        let announced = update(announce).context(retry)?;
        let unwritten = copies_below(disk, &announced, FormatLevel::NEWEST);
        ensure!(unwritten.is_empty(), "cannot update {FILE} in {unwritten}: {retry}");
    }
    update(|layout| layout.committed_level = FormatLevel::NEWEST).context("the upgrade did not finish; run it again")?;
    Ok(())
}

fn announce(layout: &mut Layout) {
    layout.announced_level = FormatLevel::NEWEST;
    if layout.is_on_devices() {
        // The devices then mark any copy of a metadata directory from before the upgrade as stale.
        layout.epoch += 1;
    }
}

/// Lists the directories and devices whose cluster file is unreadable or does not announce `level`.
fn copies_below(disk: &RealDisk, layout: &Layout, level: FormatLevel) -> String {
    let paths = layout.file_paths();
    let files = silent::ask(disk, &paths, READ_TIMEOUT, |disk, path| crate::layout::read_at(disk, path).ok().flatten());
    let announces = |path: &&PathBuf| {
        let file = files.iter().find(|(read, _)| read == *path).and_then(|(_, file)| file.as_ref());
        file.is_some_and(|file| layout.owns(file) && file.announced_level() >= level)
    };
    let below = paths.iter().filter(|path| !announces(path)).filter_map(|path| path.parent());
    below.map(|dir| dir.display().to_string()).collect::<Vec<_>>().join(", ")
}
