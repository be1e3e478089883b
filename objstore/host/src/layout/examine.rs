//! Inspection of the data directories before startup. Nothing here writes.

use super::file::{is_of_device, read_if_it_can};
use super::{ClusterFile, FILE, LOCK, Layout, Life, OsdPlace, State, finish, has_lost_file, newest, read};
use anyhow::{Context, bail, ensure};
use holdfast_objstore_base::disk::{Disk, DiskError};
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_proto::Code;
use std::path::{Path, PathBuf};

/// Looks at the folders and says what cluster they are or could become. Writes nothing.
pub fn examine(disk: &dyn Disk, dirs: &[PathBuf], osds: Option<u16>, code: Option<Code>, random: u128) -> anyhow::Result<Layout> {
    let dirs: Vec<PathBuf> = dirs.iter().map(|d| absolute(d)).collect::<anyhow::Result<_>>()?;
    let real = |p: &PathBuf| if disk.exists(p) { std::fs::canonicalize(p).unwrap_or_else(|_| p.clone()) } else { p.clone() };

    for (i, d) in dirs.iter().enumerate() {
        ensure!(!dirs[..i].iter().any(|e| real(e) == real(d)), "{} is given twice", d.display());
        ensure!(!disk.exists(d) || d.is_dir(), "{} is not a directory", d.display());
    }
    if let Some(n) = osds {
        ensure!(
            dirs.len() == 1 || n as usize == dirs.len(),
            "--osds {n} cannot be used with {} directories: each directory is one OSD",
            dirs.len()
        );
    }

    let files = with_lost_files(disk, &dirs)?;
    for (dir, file) in dirs.iter().zip(&files) {
        match file {
            Some(f) => ensure!(
                f.state == State::Ready,
                "{} was left half formatted by an interrupted first startup; it holds no data: remove it and start again",
                dir.display()
            ),
            // What is there of one that cannot be read says nothing.
            None if read(disk, dir).is_err_and(|e| is_of_device(&e)) => {}
            None if files.iter().flatten().any(|known| known.dirs.contains(dir)) && was_emptied(disk, dir) => {}
            None => refuse_foreign(disk, dir)?,
        }
    }

    match newest(&files) {
        None => new_layout(dirs, osds, code, random),
        Some(known) => known_layout(disk, dirs, &files, known, osds, code),
    }
}

pub fn absolute(dir: &Path) -> anyhow::Result<PathBuf> {
    std::path::absolute(dir).with_context(|| format!("{} is not a path", dir.display()))
}

/// What stands in an empty folder, or in one that was locked to become a data folder when a crash cut that short.
fn is_left_over(dir: &Path, name: &str) -> bool {
    let empty = || std::fs::metadata(dir.join(name)).is_ok_and(|m| m.is_file() && m.len() == 0);
    name == "lost+found" || name == format!("{FILE}.tmp") || name == LOCK && empty()
}

/// Whether a folder has a cluster file and nothing else: it was taken in by a change that a crash cut short, and nobody relies on it.
pub fn is_only_named(disk: &dyn Disk, dir: &Path) -> anyhow::Result<bool> {
    Ok(disk.list(dir)?.iter().all(|n| n == FILE || is_left_over(dir, n)))
}

/// Whether a known data directory holds only the small files that a running process has written since it lost its contents.
pub fn was_emptied(disk: &dyn Disk, dir: &Path) -> bool {
    const REWRITTEN: [&str; 7] = ["disk.keys", "health.webhooks", "history", "cluster.map", "scrub.json", "node.identity", "credentials"];
    disk.list(dir).is_ok_and(|names| names.iter().all(|name| REWRITTEN.contains(&name.trim_end_matches(".tmp")) || is_left_over(dir, name)))
}

pub fn refuse_foreign(disk: &dyn Disk, dir: &Path) -> anyhow::Result<()> {
    if !disk.exists(dir) {
        return Ok(());
    }
    if let Some(of) = dir.parent().filter(|parent| matches!(read(disk, parent), Ok(Some(_)))) {
        bail!("{} is inside the data directory {}: pass that directory; nothing was changed", dir.display(), of.display());
    }
    let names: Vec<String> = disk.list(dir)?.into_iter().filter(|n| !is_left_over(dir, n)).collect();
    if names.iter().any(|n| n == LOCK || n == "meta" || n.starts_with("osd.")) {
        bail!(
            "{} looks like a data directory whose {FILE} is gone; restore that file (another data directory of the cluster has a \
             copy); nothing was changed",
            dir.display()
        );
    }
    match names.first() {
        Some(name) => {
            bail!("{} holds files that are not Holdfast's ({name}); pass an empty or new directory; nothing was changed", dir.display())
        }
        None => Ok(()),
    }
}

/// OSD ids have 16 bits and are never reused.
pub fn check_osd_count(count: usize) -> anyhow::Result<()> {
    ensure!(count <= usize::from(u16::MAX), "a cluster can create at most {} OSDs", u16::MAX);
    Ok(())
}

fn new_layout(dirs: Vec<PathBuf>, osds: Option<u16>, code: Option<Code>, random: u128) -> anyhow::Result<Layout> {
    let count = if dirs.len() > 1 { dirs.len() } else { osds.unwrap_or(1) as usize };
    check_osd_count(count)?;
    let code = code.unwrap_or_else(|| Code::default_for(count));
    code.carried_by(count).map_err(anyhow::Error::msg)?;
    let place = |i| OsdPlace {
        id: i as u16,
        dir: if dirs.len() > 1 { i } else { 0 },
        path: format!("osd.{i}"),
        device: None,
        life: Life::default(),
    };
    let places = (0..count).map(place).collect();
    Ok(finish(true, random, code, dirs, places))
}

/// The cluster file of each folder. One that is gone or damaged is made up for by another folder's that names the same path, if none has its place.
pub fn with_lost_files(disk: &dyn Disk, dirs: &[PathBuf]) -> anyhow::Result<Vec<Option<ClusterFile>>> {
    let read: Vec<anyhow::Result<Option<ClusterFile>>> = dirs.iter().map(|d| read(disk, d)).collect();
    let whole: Vec<ClusterFile> = read.iter().flatten().flatten().filter(|f| f.state == State::Ready).cloned().collect();
    let newest = whole.iter().max_by_key(|f| f.epoch);
    let mend = |dir: &PathBuf| {
        let index = newest?.dirs.iter().position(|d| d == dir)?;
        let taken = whole.iter().any(|f| f.index == index);
        (!taken && has_lost_file(disk, dir)).then(|| ClusterFile { index, ..newest.cloned().expect("looked at above") })
    };
    dirs.iter()
        .zip(read)
        .map(|(dir, file)| match file {
            Ok(Some(file)) => Ok(Some(file)),
            Err(e) if newest.is_some() && is_of_device(&e) => {
                tracing::error!("{} cannot be read and is treated as missing: {e:#}", dir.display());
                Ok(None)
            }
            file => mend(dir).map_or(file, |f| Ok(Some(f))),
        })
        .collect()
}

/// Whether a data folder is on a filesystem that takes no writes: the kernel makes one read-only, or shuts it down, when its device has failed.
pub fn takes_no_writes(dir: &Path) -> bool {
    // By trying: what a filesystem says of itself does not tell.
    std::fs::OpenOptions::new().write(true).open(dir.join(LOCK)).is_err_and(|e| {
        let failed = DiskError::Io { call: "open", path: dir.join(LOCK), errno: e.raw_os_error().unwrap_or(0) };
        e.kind() == std::io::ErrorKind::ReadOnlyFilesystem || failed.is_of_device()
    })
}

/// Whether a folder is there as one of a cluster's, and not the empty place of one.
pub fn is_in_use(disk: &dyn Disk, dir: &Path) -> bool {
    disk.exists(&dir.join(FILE)) || has_lost_file(disk, dir)
}

/// The folders of a known cluster in the order of its file: those that were named by what their own files say, others where they
/// were last, and what is missing or empty in the places left over.
fn order(disk: &dyn Disk, named: &[PathBuf], files: &[Option<ClusterFile>], known: &ClusterFile) -> anyhow::Result<Vec<PathBuf>> {
    let mut ordered: Vec<Option<PathBuf>> = vec![None; known.dirs.len()];

    for (dir, file) in named.iter().zip(files) {
        let Some(f) = file else { continue };
        let (was, is) = (&f.dirs[f.index], known.dirs.get(f.index));
        ensure!(
            f.epoch == known.epoch && is.is_some() || is == Some(was),
            "{} was removed from this cluster while OSDs were replaced or removed; leave it out; nothing was changed",
            dir.display()
        );
        ensure!(ordered[f.index].is_none(), "{} is a copy of another data directory of this cluster", dir.display());
        ordered[f.index] = Some(dir.clone());
    }

    let moved = ordered.iter().zip(&known.dirs).any(|(now, was)| now.as_ref().is_some_and(|now| now != was));
    ensure!(
        !moved || named.len() >= known.dirs.len(),
        "this cluster has {} data directories, some of them were moved, and {} were given: pass all of {}",
        known.dirs.len(),
        named.len(),
        known.dirs.iter().map(|d| d.display().to_string()).collect::<Vec<_>>().join(" ")
    );

    // Folders that came later need not be named: they are where the file says.
    for (index, place) in ordered.iter_mut().enumerate().filter(|(_, place)| place.is_none()) {
        let there = read_if_it_can(disk, &known.dirs[index])?;
        *place =
            there.filter(|f| f.cluster == known.cluster && f.node() == known.node() && f.index == index).map(|_| known.dirs[index].clone());
    }

    let mut absent: Vec<PathBuf> = named.iter().zip(files).filter(|(_, f)| f.is_none()).map(|(d, _)| d.clone()).collect();
    for (index, place) in ordered.iter_mut().enumerate().filter(|(_, place)| place.is_none()) {
        // One that was named by the name it had goes to its own place, others in order, and none to a place that is not used any more.
        let at = absent.iter().position(|d| *d == known.dirs[index]);
        let used = index == known.home || known.osds.iter().any(|o| o.dir == index);
        let any = || (used && !absent.is_empty()).then_some(0);
        *place = Some(at.or_else(any).map_or_else(|| known.dirs[index].clone(), |at| absent.remove(at)));
    }

    for dir in absent {
        ensure!(
            !disk.exists(&dir) || disk.list(&dir)?.is_empty(),
            "this cluster has {} data directories and {} is not one of them: {}",
            known.dirs.len(),
            dir.display(),
            known.dirs.iter().map(|d| d.display().to_string()).collect::<Vec<_>>().join(" ")
        );
        tracing::warn!(
            "{} is not one of this cluster's data directories and is not used: leave it out, or add it after startup: holdfast \
             disk add {}",
            dir.display(),
            dir.display()
        );
    }
    Ok(ordered.into_iter().flatten().collect())
}

/// Refuses directories of different clusters. One of them is often a stray cluster below the mount point of a missing disk.
pub fn refuse_two_clusters(dirs: &[PathBuf], files: &[Option<ClusterFile>]) -> anyhow::Result<()> {
    let found = Vec::from_iter(dirs.iter().zip(files).filter_map(|(dir, file)| Some((dir, file.as_ref()?.cluster.as_str()))));
    let share = |cluster: &str| found.iter().filter(|(_, other)| *other == cluster).count();
    let Some((usual_dir, usual)) = found.iter().rev().max_by_key(|(_, cluster)| share(cluster)) else { return Ok(()) };
    let Some((odd_dir, odd)) = found.iter().find(|(_, cluster)| cluster != usual) else { return Ok(()) };

    bail!(
        "{} belongs to another cluster ({odd:.8}) than {} ({usual:.8}). If the disk of one of them is not mounted, mount it. Otherwise \
         move the directory of the unwanted cluster away; nothing was changed",
        odd_dir.display(),
        usual_dir.display()
    )
}

fn known_layout(
    disk: &dyn Disk,
    dirs: Vec<PathBuf>,
    files: &[Option<ClusterFile>],
    known: ClusterFile,
    osds: Option<u16>,
    code: Option<Code>,
) -> anyhow::Result<Layout> {
    refuse_two_clusters(&dirs, files)?;
    for (dir, file) in dirs.iter().zip(files) {
        if let Some(f) = file {
            ensure!(
                f.node() == known.node(),
                "{} belongs to {}, another node of this cluster; nothing was changed",
                dir.display(),
                f.node()
            );
        }
    }
    ensure!(
        known.osds.iter().all(|o| o.device.is_none()),
        "the OSDs of this cluster are on block devices; start it with: holdfast up --meta {}",
        shell_word(&known.dirs[0])
    );

    let is_out = |f: &ClusterFile| f.index != known.home && !known.osds.iter().any(|o| o.dir == f.index);
    if let Some((dir, _)) = dirs.iter().zip(files).find(|(_, f)| f.is_some()).filter(|_| files.iter().flatten().all(is_out)) {
        bail!(
            "{} was removed from a cluster: pass a current directory of that cluster, or empty this one to reuse it; nothing was changed",
            dir.display()
        );
    }

    let ordered = order(disk, &dirs, files, &known)?;
    // The named directories may have been away while OSDs were added. Their file must not overwrite a newer one.
    for (index, dir) in ordered.iter().enumerate().filter(|(_, dir)| !dirs.contains(dir)) {
        let is_newer = |f: ClusterFile| f.cluster == known.cluster && f.node() == known.node() && f.index == index && f.epoch > known.epoch;
        if read_if_it_can(disk, dir)?.is_some_and(is_newer) {
            let mut named = dirs.clone();
            named.push(dir.clone());
            return examine(disk, &named, None, code, 0);
        }
    }

    // Once OSDs were added or removed, the number is that of the first start.
    if let Some(n) = osds
        && known.epoch == 0
    {
        ensure!(n as usize == known.osds.len(), "this cluster has {} OSDs, --osds {n} does not match", known.osds.len());
    }
    let stored: Code = known.code.parse().map_err(anyhow::Error::msg)?;
    if let Some(c) = code.filter(|_| known.member.is_none()) {
        ensure!(c == stored, "this cluster was created with --code {stored}, --code {c} does not match");
    }
    let cluster = u128::from_str_radix(&known.cluster, 16).context("the cluster id in holdfast.json is damaged")?;
    ensure!(known.osds.iter().all(|o| o.dir < ordered.len()), "holdfast.json is damaged: an OSD has no directory");

    let mut layout = finish(false, cluster, stored, ordered, known.osds.clone()).with(known);
    layout.load_level(disk)?;
    layout.find_home(disk)?;
    Ok(layout)
}
