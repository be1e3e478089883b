//! The folders that keep the metadata of a cluster whose OSDs lie on block devices: one, or several on different disks.
//!
//! What always holds: a folder has the place that its own cluster file says. One that is new takes the place of a lost one that is not named any more,
//! or a place of its own; nothing is written to it before everything was looked at.
//! What it leaves out: which copies of the log and the state lie in them, and which count.

use crate::layout::{self, ClusterFile, Layout};
use crate::lock::Locks;
use anyhow::ensure;
use holdfast_objstore_base::disk::Disk;
use std::path::PathBuf;

/// The named folders with those that they tell of, and the cluster file of each that has one.
pub fn all(disk: &dyn Disk, mut named: Vec<PathBuf>) -> anyhow::Result<(Vec<PathBuf>, Vec<Option<ClusterFile>>)> {
    let files = layout::with_lost_files(disk, &named)?;
    let known = layout::newest(&files);
    for dir in known.iter().flat_map(|k| &k.dirs) {
        let there = || layout::read(disk, dir).is_ok_and(|f| f.map(|f| f.cluster) == known.as_ref().map(|k| k.cluster.clone()));
        if !named.contains(dir) && there() {
            named.push(dir.clone());
        }
    }
    let files = layout::with_lost_files(disk, &named)?;
    Ok((named, files))
}

/// The folders in the order of the `known` cluster file, and the indexes of those that are new.
pub fn settle(
    disk: &dyn Disk,
    named: &[PathBuf],
    files: &[Option<ClusterFile>],
    known: &ClusterFile,
) -> anyhow::Result<(Vec<PathBuf>, Vec<usize>)> {
    layout::refuse_two_clusters(named, files)?;
    let (mut dirs, mut there) = (known.dirs.clone(), vec![false; known.dirs.len()]);
    for (dir, file) in named.iter().zip(files).filter_map(|(dir, file)| Some((dir, file.as_ref()?))) {
        let shown = dir.display();
        ensure!(file.node() == known.node(), "{shown} belongs to {}, another node of this cluster; nothing was changed", file.node());
        ensure!(
            file.index < dirs.len() && (file.epoch == known.epoch || known.dirs[file.index] == file.dirs[file.index]),
            "another directory has replaced {shown}; leave it out; nothing was changed"
        );
        ensure!(!there[file.index], "{shown} is a copy of {}; nothing was changed", dirs[file.index].display());
        (dirs[file.index], there[file.index]) = (dir.clone(), true);
    }
    let mut new = Vec::new();
    for dir in named.iter().zip(files).filter(|(dir, file)| file.is_none() && !known.dirs.contains(dir)).map(|(dir, _)| dir) {
        layout::refuse_foreign(disk, dir)?;
        let lost = (0..known.dirs.len()).find(|i| !there[*i] && !named.contains(&dirs[*i]));
        let index = lost.unwrap_or(dirs.len());
        dirs.resize(dirs.len().max(index + 1), dir.clone());
        there.resize(dirs.len(), true);
        (dirs[index], there[index]) = (dir.clone(), true);
        new.push(index);
    }
    Ok((dirs, new))
}

/// Makes the new folders of a known cluster its own.
pub fn take_in(layout: &mut Layout, disk: &dyn Disk, locks: &Locks) -> anyhow::Result<()> {
    let new = std::mem::take(&mut layout.new_metas);
    if !new.is_empty() {
        // Whatever had the place before is told from it.
        layout.epoch += 1;
    }
    for index in new {
        let dir = &layout.dirs[index];
        crate::unmounted::warn(dir);
        disk.create_data_dir(dir)?;
        locks.take(dir)?;
        layout.give_back(disk, index)?;
        tracing::info!("{} now also holds the metadata", dir.display());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::{FILE, Life, OsdPlace, State, finish};
    use holdfast_objstore_base::sim::SimDisk;
    use holdfast_objstore_proto::Code;

    fn paths(names: &[&str]) -> Vec<PathBuf> {
        names.iter().map(PathBuf::from).collect()
    }

    fn settled(disk: &SimDisk, named: &[&str]) -> Result<(Vec<PathBuf>, Vec<usize>), String> {
        let (named, files) = all(disk, paths(named)).map_err(|e| e.to_string())?;
        settle(disk, &named, &files, &layout::newest(&files).expect("a cluster")).map_err(|e| e.to_string())
    }

    #[test]
    fn a_new_folder_for_metadata_takes_the_place_of_a_lost_one_that_is_not_named_or_its_own() {
        let disk = SimDisk::new(1);
        let osd = OsdPlace { id: 0, dir: 0, path: "/dev/a".into(), device: Some("1".into()), life: Life::default() };
        finish(true, 7, Code { k: 1, m: 0 }, paths(&["/a", "/b", "/c"]), vec![osd]).write(&disk, State::Ready).unwrap();
        // One tells of the others, wherever it is by now.
        assert_eq!(settled(&disk, &["/b"]).unwrap(), (paths(&["/a", "/b", "/c"]), vec![]));
        assert_eq!(settled(&disk, &["/a", "/b", "/c", "/d"]).unwrap(), (paths(&["/a", "/b", "/c", "/d"]), vec![3]));
        disk.remove(&PathBuf::from("/b").join(FILE)).unwrap();
        // A disk that is not mounted is not one that was given up.
        assert_eq!(settled(&disk, &["/a", "/b", "/c"]).unwrap(), (paths(&["/a", "/b", "/c"]), vec![]));
        assert_eq!(settled(&disk, &["/a", "/c", "/d"]).unwrap(), (paths(&["/a", "/d", "/c"]), vec![1]));
        assert_eq!(settled(&disk, &["/a", "/c", "/d", "/e"]).unwrap(), (paths(&["/a", "/d", "/c", "/e"]), vec![1, 3]));
    }
}
