//! How the room of each filesystem is divided: first what metadata needs, then the OSDs on it.
//!
//! What always holds: the OSDs' part leaves room for the metadata's log at its largest, for its state to grow, and a margin, so that a
//! cluster that is full of data can still commit every delete.
//! What it leaves out: files of others on the same filesystem; for those the log has segments ready, and the state a ballast.

use crate::layout::Layout;
use crate::mounts;
use anyhow::Context;
use holdfast_meta_log::raft;
use holdfast_objstore_base::disk::{Disk, DiskSpace};
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_base::units::MIB;
use holdfast_objstore_osd::log::identity;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::topology::DeviceClass;
use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Segments are small on small devices, so that a few dead ones soon come back. A multiple of this many blocks holds the largest
/// shards of every code without a rest: one of 4 MiB takes 1026 with its head, four of 1 MiB take 1028.
const UNIT_BLOCKS: u64 = 1028;
/// Blocks of a segment that hold no record: two headers and the seal.
const FRAME_BLOCKS: u64 = 3;
const BLOCK: u64 = 4096;
/// Of such units, a segment has 1 to this many …
const UNITS_MAX: u64 = 16;
/// … and this many where it leaves segments enough: the more shards a segment holds, the less room is lost to rests that no shard fits in.
const UNITS_GOOD: u64 = 4;
/// A device is cut into about this many segments, and into half as many at least.
const SEGMENTS_PER_DEVICE: u64 = 64;
/// A large device has larger segments rather than more than this many: each is an open file.
const SEGMENTS_MAX: u64 = 16 << 10;
/// Of a filesystem, the part that is left to others and to the filesystem itself: one in this many.
const MARGIN_PARTS: u64 = 40;
/// Of a block device, the part that is left to checkpoints: one in this many.
const CHECKPOINT_PARTS: u64 = 20;
/// What a new cluster needs on a filesystem to begin with: for its metadata, and for each OSD.
const METADATA_LEAST: u64 = 20 * MIB;
pub const OSD_LEAST: u64 = 12 * MIB;
/// Segments that `--capacity` must leave each OSD: its reserve, the active one, and some for data.
const CAPACITY_SEGMENTS_MIN: u64 = 5;
/// The part the metadata's state may come to: one in this many.
const STATE_PARTS: u64 = 50;

/// Bytes of a segment of an OSD that has `part` bytes.
pub fn segment_bytes(part: u64) -> u64 {
    segment_bytes_within(part, UNITS_MAX)
}

/// The same for the device of `path`. Starting a segment costs a hard disk about ten seeks, so it gets fewer and larger ones.
/// `class` overrides the detection.
pub fn segment_bytes_at(path: &Path, part: u64, class: Option<DeviceClass>) -> u64 {
    let is_hard_disk = class.map_or_else(|| holdfast_objstore_base::real::is_hard_disk(path), |class| class == DeviceClass::Hdd);
    segment_bytes_within(part, if is_hard_disk { 16 * UNITS_MAX } else { UNITS_MAX })
}

fn segment_bytes_within(part: u64, units_max: u64) -> u64 {
    let units_of = |segments: u64| part / segments / (UNIT_BLOCKS * BLOCK);
    let good = units_of(SEGMENTS_PER_DEVICE / 2).min(UNITS_GOOD);
    let units = units_of(SEGMENTS_PER_DEVICE).max(good).clamp(1, units_max).max(units_of(SEGMENTS_MAX) + 1);
    (units * UNIT_BLOCKS + FRAME_BLOCKS) * BLOCK
}

fn filesystem(path: &Path) -> anyhow::Result<(u64, PathBuf)> {
    mounts::filesystem(path).with_context(|| format!("{} has no existing parent directory", path.display()))
}

fn space(disk: &dyn Disk, path: &Path) -> anyhow::Result<DiskSpace> {
    Ok(disk.space(&filesystem(path)?.1)?)
}

/// The metadata's log, sized for the device it lies on.
pub fn log(layout: &Layout, disk: &dyn Disk, id: u128, create: bool) -> anyhow::Result<raft::Config> {
    Ok(raft::Config::new(id, create).sized(space(disk, &layout.meta_dir())?.total))
}

/// Bytes kept back for the metadata's state.
pub fn ballast_bytes(layout: &Layout, disk: &dyn Disk) -> anyhow::Result<u64> {
    Ok(ballast(space(disk, &layout.meta_dir())?.total))
}

fn ballast(total: u64) -> u64 {
    (total / 128).clamp(2 * MIB, 64 * MIB)
}

/// What metadata may come to on the filesystem of its folder.
fn metadata_bytes(total: u64) -> u64 {
    let log = raft::Config::new(0, false).sized(total).bytes_max();
    log + ballast(total) + (total / STATE_PARTS).max(4 * MIB)
}

/// Refuses a new cluster where a filesystem has too little room for it to begin with; nothing of it is there yet.
pub fn refuse_small(layout: &Layout, disk: &RealDisk) -> anyhow::Result<()> {
    let mut osds: HashMap<u64, (PathBuf, u64)> = HashMap::new();
    for dir in &layout.dirs {
        let (dev, at) = filesystem(dir)?;
        osds.entry(dev).or_insert((at, 0));
    }
    for (_, path) in layout.osds.iter().filter(|(_, path)| !disk.is_device(path)) {
        osds.entry(filesystem(path)?.0).and_modify(|on| on.1 += 1);
    }
    for (at, osds) in osds.into_values() {
        let (free, need) = (disk.space(&at)?.free, METADATA_LEAST + osds * OSD_LEAST);
        anyhow::ensure!(
            free >= need,
            "the filesystem of {} has {} MiB free, and the new cluster needs at least {} MiB (OSDs: {osds}); nothing was changed",
            at.display(),
            free / MIB,
            need / MIB
        );
    }
    Ok(())
}

/// The OSDs that `--capacity` applies to.
fn directory_osds(layout: &Layout) -> impl Iterator<Item = &(OsdId, PathBuf)> {
    layout.osds.iter().filter(|(id, _)| layout.place(*id).is_none_or(|place| place.device.is_none()))
}

/// Refuses a `--capacity` that has no effect or leaves an OSD too few segments to work with.
pub fn check_capacity(layout: &Layout, disk: &RealDisk) -> anyhow::Result<()> {
    let Some(capacity) = layout.capacity else { return Ok(()) };
    let segment = |path: &Path| identity(disk, &path.join("log")).map_or(segment_bytes(0), |root| root.segment_bytes);
    let largest = directory_osds(layout).map(|(_, path)| segment(path)).max();
    let largest = largest.context("--capacity limits OSDs in directories, and this cluster has only block devices; nothing was changed")?;
    let least = directory_osds(layout).count() as u64 * CAPACITY_SEGMENTS_MIN * largest;
    anyhow::ensure!(
        capacity >= least,
        "--capacity is too small: this cluster needs at least {}M; nothing was changed",
        least.div_ceil(MIB)
    );
    Ok(())
}

/// Bytes each OSD may use: its part of what its filesystem has, for several may share one.
pub fn parts(layout: &Layout, disk: &RealDisk) -> anyhow::Result<HashMap<OsdId, u64>> {
    let mut by_device: HashMap<u64, (PathBuf, Vec<(OsdId, u64)>)> = HashMap::new();
    let mut parts = HashMap::new();
    for (id, path) in layout.osds.iter().filter(|(_, path)| !layout.is_in_offline_dir(path)) {
        if disk.is_device(path) {
            // All of it is this OSD's, but for what its checkpoints take.
            let total = disk.space(path).map_or(0, |s| s.total);
            let fitting = identity(disk, &path.join("log")).map_or(total, |root| segments_on_device(total, root.segment_bytes));
            parts.insert(*id, fitting.min(total - total / CHECKPOINT_PARTS));
            continue;
        }
        let (dev, at) = filesystem(path)?;
        by_device.entry(dev).or_insert_with(|| (at, Vec::new())).1.push((*id, files_bytes(&path.join("log"))));
    }
    // Any directory may get a copy of the metadata, long after its OSD has taken what space there was.
    let metas: Vec<(u64, u64)> = layout
        .dirs
        .iter()
        .filter(|d| !disk.is_device(d) && !layout.is_in_offline_dir(d))
        .map(|d| Ok((filesystem(d)?.0, files_bytes(&d.join("meta")) + files_bytes(&d.join("meta/wal")))))
        .collect::<anyhow::Result<_>>()?;
    for (dev, (at, osds)) in by_device {
        let space = disk.space(&at)?;
        let there = metas.iter().filter(|m| m.0 == dev).map(|m| m.1).max();
        let metadata = there.map_or(0, |there| metadata_bytes(space.total).saturating_sub(there));
        let taken: Vec<u64> = osds.iter().map(|o| o.1).collect();
        let all = osds_bytes(space, taken.iter().sum(), metadata);
        parts.extend(osds.iter().map(|o| o.0).zip(divide(all, &taken)));
    }
    if let Some(capacity) = layout.capacity {
        let each = capacity / directory_osds(layout).count().max(1) as u64;
        for (id, _) in directory_osds(layout) {
            parts.entry(*id).and_modify(|part| *part = each.min(*part));
        }
    }
    Ok(parts)
}

/// The bytes of the segments that fit on a block device. It allocates whole MiB, so a segment of just over 4 MiB takes five.
fn segments_on_device(total: u64, segment_bytes: u64) -> u64 {
    let checkpoints = (total / 100).max(2 * MIB);
    total.saturating_sub(checkpoints) / segment_bytes.next_multiple_of(MIB).max(MIB) * segment_bytes
}

/// Like [`parts`], for OSDs that are running. It omits those whose filesystem's free space changed during the measurement.
///
/// A part is the sum of two readings: the OSD's files and the free space. A segment that is allocated between them is in neither,
/// and one that is returned is in both.
pub fn steady_parts(layout: &Layout, disk: &RealDisk) -> anyhow::Result<HashMap<OsdId, u64>> {
    let free = |path: &Path| space(disk, path).map(|space| space.free);
    let directories = layout.osds.iter().filter(|(_, path)| !disk.is_device(path) && !layout.is_in_offline_dir(path));
    let before = directories.map(|(id, path)| Ok((id, path, free(path)?))).collect::<anyhow::Result<Vec<_>>>()?;
    let mut parts = parts(layout, disk)?;
    for (id, path, before) in before {
        if free(path)?.abs_diff(before) > MIB {
            parts.remove(id);
        }
    }
    Ok(parts)
}

/// Divides `all` bytes among OSDs that have taken these of them: evenly, but one that has more keeps that, and the others have the less.
/// Room that two count on would be had by one.
fn divide(all: u64, taken: &[u64]) -> Vec<u64> {
    let mut each = all / taken.len().max(1) as u64;
    loop {
        let above = || taken.iter().filter(|t| **t > each);
        let others = (taken.len() - above().count()) as u64;
        let less = all.saturating_sub(above().sum()) / others.max(1);
        if others == 0 || less >= each {
            return taken.iter().map(|t| each.max(*t)).collect();
        }
        each = less;
    }
}

/// Bytes that an OSD would have in the folder `path`, beside those that are there.
pub fn left_for(mut layout: Layout, id: OsdId, path: &Path, disk: &RealDisk) -> anyhow::Result<u64> {
    layout.osds.retain(|(known, _)| *known != id);
    layout.osds.push((id, path.to_path_buf()));
    let part = parts(&layout, disk)?.get(&id).copied().unwrap_or(0);
    Ok(part.min(space(disk, path)?.free + files_bytes(&path.join("log"))))
}

/// What the OSDs on a filesystem may come to that have `taken` bytes of it, where metadata may need `metadata` more. What is kept from them is
/// the same at every start: they never take from it what they could not have had at first.
fn osds_bytes(space: DiskSpace, taken: u64, metadata: u64) -> u64 {
    let all = space.free + taken;
    all - (space.total / MARGIN_PARTS + metadata).min(all / 2)
}

/// Whether the filesystem of `dir` has space for a copy of the metadata as it is now.
pub fn fits_metadata(layout: &Layout, disk: &dyn Disk, dir: &Path) -> bool {
    let bytes = |meta: PathBuf| files_bytes(&meta) + files_bytes(&meta.join("wal"));
    space(disk, dir).is_ok_and(|space| space.free + bytes(dir.join("meta")) >= bytes(layout.meta_dir()))
}

/// Bytes the files in a folder take now.
fn files_bytes(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    files.filter_map(|f| f.metadata().ok()).filter(|m| m.is_file()).map(|m| m.len().min(m.blocks() * 512)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_osd_of_the_class_hdd_is_formatted_with_larger_segments() {
        let bytes = |class| segment_bytes_at(Path::new("/nowhere"), 1 << 40, Some(class));
        assert!(bytes(DeviceClass::Hdd) > bytes(DeviceClass::Ssd));
    }

    #[test]
    fn segments_hold_whole_numbers_of_the_largest_shards_and_many_fit_a_device() {
        for part in [100 * MIB, 500 * MIB, 2048 * MIB, 1 << 40] {
            let blocks = segment_bytes(part) / BLOCK - FRAME_BLOCKS;
            assert!(blocks.is_multiple_of(UNIT_BLOCKS) && blocks <= UNITS_MAX * UNIT_BLOCKS, "{blocks}");
            assert!(part / segment_bytes(part) >= 24, "{part}");
        }
        for part in [4 << 40, 20 << 40, 100 << 40] {
            let segments = part / segment_bytes(part);
            assert!((8 << 10..=16 << 10).contains(&segments), "{segments} of {part}");
        }
    }

    #[test]
    fn osds_of_one_filesystem_never_count_on_more_than_there_is() {
        assert_eq!(divide(300, &[0, 0, 0]), [100, 100, 100]);
        assert_eq!(divide(272, &[241, 0]), [241, 31]);
        assert_eq!(divide(300, &[150, 90, 0]), [150, 90, 60]);
        assert_eq!(divide(300, &[150, 140, 0]), [150, 140, 10]);
        // Less is left than they have.
        assert_eq!(divide(100, &[80, 70]), [80, 70]);
        assert_eq!(divide(100, &[120, 0]), [120, 0]);
        assert!(divide(100, &[]).is_empty());
    }

    #[test]
    fn osds_take_no_more_from_start_to_start_however_full_they_are() {
        for total in [300 * MIB, 640 * MIB, 8 << 30] {
            let metadata = metadata_bytes(total);
            let first = osds_bytes(DiskSpace { total, free: total }, 0, metadata);
            // All of it is taken, and of what metadata may need a half.
            for there in [0, metadata / 2, metadata] {
                let space = DiskSpace { total, free: total - first - there };
                assert_eq!(osds_bytes(space, first, metadata - there), first, "{total} {there}");
            }
        }
    }

    #[test]
    fn metadata_leaves_most_of_a_small_device_to_data() {
        assert!(metadata_bytes(128 * MIB) <= 52 * MIB, "{}", metadata_bytes(128 * MIB));
        assert!(metadata_bytes(2048 * MIB) <= 200 * MIB, "{}", metadata_bytes(2048 * MIB));
        assert!(metadata_bytes(1 << 40) <= (1 << 40) / 40);
    }
}
