//! Data folders whose devices do not answer: a start passes them by, for whoever looks into one waits with it.
//!
//! What always holds: a folder is passed by only beside others; nothing is concluded of what is in it, and nothing is written to it.
//! What it leaves out: taking it in when its device answers (`opening`).

use crate::layout;
use holdfast_objstore_base::real::RealDisk;
use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Disks may have to spin up first.
pub const PATIENCE: Duration = Duration::from_secs(10);

/// Makes a file without a name durable, which leaves nothing: returns when the device of a folder, there or not, has answered.
pub fn try_write(dir: &Path) -> std::io::Result<()> {
    let there = dir.ancestors().find(|a| a.is_dir()).unwrap_or(Path::new("/"));
    let written = OpenOptions::new().write(true).custom_flags(libc::O_TMPFILE).mode(0o600).open(there).and_then(|mut file| {
        file.write_all(&[0; 4096])?;
        file.sync_all()
    });
    match written {
        // Some filesystems know no such files; how much room there is others look at.
        Err(e) if matches!(e.kind(), ErrorKind::Unsupported | ErrorKind::IsADirectory | ErrorKind::StorageFull) => Ok(()),
        written => written,
    }
}

/// Finds out which of these folders, and of those that their cluster files name, do not answer; `disk` calls in them fail from then on. Blocks.
pub fn pass_by(disk: &RealDisk, named: &[PathBuf]) {
    let mut looked: BTreeSet<PathBuf> = BTreeSet::new();
    let mut next: Vec<PathBuf> = named.iter().filter_map(|d| layout::absolute(d).ok()).collect();
    // One alone is waited for: nothing is known without it.
    if let [one] = &next[..] {
        next.extend(layout::read(disk, one).ok().flatten().into_iter().flat_map(|f| f.dirs));
    }
    next.sort_unstable();
    next.dedup();
    while !next.is_empty() && looked.len() + next.len() > 1 {
        looked.extend(next.iter().cloned());
        let look = |disk: &RealDisk, dir: &Path| {
            let file = layout::read(disk, dir).ok().flatten();
            if file.is_some() {
                // An error is an answer too.
                drop(try_write(dir));
            }
            file.map_or(Vec::new(), |f| f.dirs)
        };
        let answered = ask(disk, &next, PATIENCE, look);
        if answered.is_empty() {
            // A busy disk that all of them lie on is slow, not silent.
            return;
        }
        for dir in next.iter().filter(|dir| !answered.iter().any(|(a, _)| a == *dir)) {
            tracing::error!("{} does not answer: its OSDs rejoin when it does", dir.display());
            disk.attach_silent(dir);
        }
        let more: BTreeSet<PathBuf> = answered.into_iter().flat_map(|(_, named)| named).filter(|dir| !looked.contains(dir)).collect();
        next = more.into_iter().collect();
    }
}

/// Looks into folders side by side, for `max` at most; answers what was found in those that answer.
pub fn ask<T: Send + 'static>(
    disk: &RealDisk,
    dirs: &[PathBuf],
    max: Duration,
    look: impl Fn(&RealDisk, &Path) -> T + Clone + Send + 'static,
) -> Vec<(PathBuf, T)> {
    let (tell, told) = mpsc::channel();
    for dir in dirs.iter().collect::<BTreeSet<_>>() {
        let (tell, disk, at, look) = (tell.clone(), disk.clone(), dir.clone(), look.clone());
        // A thread that hangs with its device is left behind.
        let looking = std::thread::Builder::new().name("look".into()).spawn(move || {
            let found = look(&disk, &at);
            drop(tell.send((at, found)));
        });
        if let Err(e) = looking {
            tracing::warn!("{}: cannot check whether it answers: {e}", dir.display());
        }
    }
    drop(tell);
    let end = Instant::now() + max;
    std::iter::from_fn(|| told.recv_timeout(end.saturating_duration_since(Instant::now())).ok()).collect()
}

/// Lets a folder that was passed by be there again when its device answers.
pub fn wait_for(disk: &RealDisk, dir: PathBuf) -> std::io::Result<()> {
    let disk = disk.clone();
    let waiting = std::thread::Builder::new().name("silent".into()).spawn(move || {
        drop(disk.unlock(&dir));
        drop(try_write(&dir));
        disk.detach_device(&dir);
    });
    waiting.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_leaves_nothing_where_an_osd_is_to_be_made() {
        let dir = std::env::temp_dir().join(format!("holdfast-answers-{}", std::process::id()));
        std::fs::create_dir(&dir).unwrap();
        assert!(try_write(&dir.join("not/there/yet")).is_ok());
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
        std::fs::remove_dir(&dir).unwrap();
    }
}
