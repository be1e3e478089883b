//! The limit of open files. Each segment of a log is an open file, so the need grows with the disks.
//!
//! A process that cannot open its files refuses to start. It would otherwise take sound disks for lost ones.

use crate::layout::Layout;
use anyhow::ensure;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::OpenFiles;

/// For the threads' runtimes, the listening sockets and the small files that a startup reads.
const SPARE_FILES: u64 = 64;

/// Names the limit and the remedy.
pub fn advice() -> String {
    format!("the limit of open files is {}; raise it with `ulimit -n`, or with LimitNOFILE in a systemd unit", OpenFiles::now().limit)
}

/// Refuses unless `files` more can be opened, and some to spare.
pub fn require(files: u64) -> anyhow::Result<()> {
    let OpenFiles { used, limit } = OpenFiles::now();
    let needed = used + files + SPARE_FILES;
    ensure!(needed <= limit, "this process needs at least {needed} open files, but {}", advice());
    Ok(())
}

/// Refuses unless every copy of the metadata log can be opened. Blocks.
pub fn require_for_metadata(layout: &Layout, disk: &dyn Disk) -> anyhow::Result<()> {
    let logs = layout.dirs.iter().filter_map(|dir| disk.list(&dir.join("meta").join("wal")).ok());
    require(logs.map(|names| names.len() as u64).sum())
}

/// A sentence for `status`, once nine tenths of the limit are in use.
pub fn warning() -> Option<String> {
    let OpenFiles { used, limit } = OpenFiles::now();
    (used >= limit / 10 * 9)
        .then(|| format!("{used} files are open, and at the limit disks appear full and connections fail: {}", advice()))
}
