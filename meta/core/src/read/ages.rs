//! The age of a file in a tree, as the leader counts it. `docs/dev/formats/versions.md` gives the rules.
//!
//! `apply` counts from the file's own times. The leader also counts from the time at which the file reached its path, and proposes only
//! the files that are due by both. It keeps that time in a hidden attribute of a directory, which every release stores alike.

use super::trusted_time;
use crate::commands::{bucket, object, replication};
use crate::files::{dir, xattr};
use crate::state::fail::{Done, split};
use crate::state::feature::{Feature, Features};
use crate::state::record::{Body, BucketRecord};
use crate::tracking::versions::lifecycle::after_days;
use crate::tracking::versions::{Settings, trusted_time::for_start};
use crate::{KvRead, StateError, format_level};
use bytes::Bytes;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, Change, Command, DAY_NS, Kind, MetaResult, Name, RenameMode, SetXattr, Shape, TimeNs};
use std::collections::BTreeSet;

/// No file below a directory is older than this time, in 8 big-endian bytes.
const XATTR_ARRIVED: &[u8] = b"holdfast.arrived";
/// More than a mount queues a change, and than working clocks differ.
const LAG_MAX_NS: TimeNs = 60 * 1_000_000_000;

/// Whether a period that starts at `time` ends before one that starts at `now`.
fn ends_earlier(time: TimeNs, now: TimeNs, day_ns: TimeNs) -> bool {
    after_days(time, 0, day_ns) < after_days(now, 0, day_ns)
}

/// Replaces each change time of a mount that would make a file expire before one that the leader stamps `now`.
pub fn correct_change_times(command: &mut Command, now: TimeNs, day_ns: TimeNs) {
    let oldest = now.saturating_sub(LAG_MAX_NS.min(day_ns));
    let correct = |time: &mut TimeNs| {
        if ends_earlier(*time, oldest, day_ns) {
            *time = now;
        }
    };

    match command {
        Command::Publish(publish) | Command::Write(_, publish) => correct(&mut publish.ctime),
        Command::SetAttr { change, .. } | Command::SetAttrAs { change, .. } => change.ctime.iter_mut().for_each(correct),
        // Its one time becomes the mtime and the ctime.
        Command::ChangeRange(change) => correct(&mut change.mtime),
        Command::Batch(steps) => {
            for step in steps {
                correct(&mut step.at);
                match &mut step.change {
                    Change::Publish(publish) => correct(&mut publish.ctime),
                    Change::SetAttr { change, .. } => change.ctime.iter_mut().for_each(correct),
                    _ => {}
                }
            }
        }
        _ => {}
    }
}

/// The arrivals to commit before `command`, which changes the inodes `changed`. A directory needs at most one a day.
pub fn arrivals(
    kv: &dyn KvRead,
    command: &Command,
    changed: &[InodeId],
    now: TimeNs,
    day_ns: TimeNs,
) -> Result<MetaResult<Vec<SetXattr>>, StateError> {
    let mut dirs = moved_directories(kv, command)?;
    if let Some(subject) = mount_subject(command, changed)
        && trusted_time(kv)?.is_some_and(|trusted| trusted.time.saturating_sub(now) > LAG_MAX_NS)
    {
        // The leader's own clock is behind, so the command makes its files look old.
        dirs.extend(split(root_with_rules(kv, subject))?.ok().flatten());
    }

    let mut arrivals = Vec::new();
    if dirs.is_empty() || !format_level(kv)?.has(Feature::TreeObjects) {
        return Ok(Ok(arrivals));
    }

    let now = for_start(kv, now)?;
    for ino in dirs {
        if split(arrival(kv, ino, now))?.is_ok_and(|arrived| ends_earlier(arrived, now, day_ns)) {
            arrivals.push(SetXattr::new(ino, XATTR_ARRIVED, Some(Bytes::copy_from_slice(&now.to_be_bytes()))));
        }
    }
    Ok(Ok(arrivals))
}

/// A directory that a batch both creates and renames is left out. All that it contains is as new as the directory.
fn moved_directories(kv: &dyn KvRead, command: &Command) -> Result<BTreeSet<InodeId>, StateError> {
    let mut names = Vec::new();
    if let Command::Rename { from_dir, from, to_dir, to, mode } | Command::RenameWithWhiteout { from_dir, from, to_dir, to, mode, .. } =
        command
    {
        names.push((*from_dir, from));
        names.extend((*mode == RenameMode::Exchange).then_some((*to_dir, to)));
    }
    for step in command.steps() {
        if let Change::Rename { dir, from, .. } | Change::Move { from_dir: dir, from, .. } = &step.change {
            names.push((*dir, from));
        }
    }
    let mut moved = BTreeSet::new();
    for (parent, name) in names {
        moved.extend(dir::find(kv, parent, name)?.filter(|entry| entry.kind == Kind::Dir).map(|entry| entry.ino));
    }
    Ok(moved)
}

/// An existing inode in the bucket that the command changes. `None` for the commands of S3, whose objects get the trusted time.
fn mount_subject(command: &Command, changed: &[InodeId]) -> Option<InodeId> {
    use Command as C;
    match command {
        C::Batch(steps) => steps.first().map(|step| step.change.subject()),
        C::Write(_, publish) => Some(publish.ino),
        C::PutObject(_) | C::PutObjectWithUmask(..) | C::CompleteUpload { .. } | C::CompleteUploadWithUmask { .. } => None,
        C::DeleteObject { .. } | C::DeleteObjectWithAgent { .. } | C::Expire(_) => None,
        _ => changed.first().copied(),
    }
}

fn root_with_rules(kv: &dyn KvRead, ino: InodeId) -> Done<Option<InodeId>> {
    let id = dir::inode(kv, ino)?.bucket;
    let record = bucket::by_id(kv, id)?;
    Ok((record.shape == Shape::Tree && Settings::of(kv, id)?.lifecycle.is_some()).then_some(record.root))
}

/// When a directory reached its name. A birth time or a root's time that lies over a day after `now` came from a wrong clock.
fn arrival(kv: &dyn KvRead, ino: InodeId, now: TimeNs) -> Done<TimeNs> {
    let inode = dir::open(kv, ino)?;
    let attributes = xattr::stored(kv, ino)?;
    let stored = attributes.get(XATTR_ARRIVED).and_then(|value| value.first_chunk::<8>()).map(|bytes| TimeNs::from_be_bytes(*bytes));
    let is_plausible = |time: &TimeNs| *time <= now.saturating_add(DAY_NS);
    let time = if matches!(inode.body, Body::Dir { parent, .. } if parent == ino) {
        stored.filter(is_plausible)
    } else {
        stored.max(Some(inode.btime).filter(is_plausible))
    };
    Ok(time.unwrap_or(TimeNs::MIN))
}

/// The attributes of the file at `key`, with a ctime no earlier than its arrival at that path.
pub(super) fn at_path(kv: &dyn KvRead, tree: &BucketRecord, key: &Name, attr: &Attr, now: TimeNs) -> Done<Attr> {
    // A replica receives no hidden attributes. A directory may therefore have moved at its last change, if that was before the last round.
    let replica = replication::replica(kv, attr.bucket)?;
    let last_round = replica.and_then(|replica| replica.unconfirmed.map(|round| round.asked).or(replica.synced));
    let mut ctime = attr.ctime;
    for (ino, _) in object::find(kv, tree, key)?.into_iter().flat_map(|found| found.way) {
        ctime = ctime.max(arrival(kv, ino, now)?);
        if let Some(asked) = last_round.filter(|_| ino != tree.root) {
            ctime = ctime.max(dir::open(kv, ino)?.ctime.min(asked.at));
        }
    }
    Ok(Attr { ctime, ..attr.clone() })
}
