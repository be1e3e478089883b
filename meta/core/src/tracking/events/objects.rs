//! The events of object commands. They follow from the versions of a command's keys before and after it.
//!
//! A command that changes nothing, such as a repeated completion of an upload, therefore records nothing.
//! In a tree, this covers only what changes no name: removed versions, and directories as objects.

use super::deletions;
use super::log::{self, NewEvent};
use crate::KvRead;
use crate::commands::{bucket, object, upload};
use crate::files::dir;
use crate::state::fail::{Done, split};
use crate::state::record::BucketRecord;
use crate::state::tx::{Ctx, Tx};
use crate::tracking::versions::lifecycle::IS_VERSION;
use crate::tracking::versions::tree::records;
use crate::tracking::versions::{History, Settings};
use holdfast_objstore_proto::events::Action;
use holdfast_objstore_proto::meta::{Command, HistoryChange, Kind, Name, RestoreStep, Shape, VersionChange, VersionId};
use holdfast_objstore_proto::{BucketId, InodeId};
use std::collections::{BTreeMap, BTreeSet};

/// Call it after the command has succeeded.
pub(crate) fn record_object_changes(tx: &mut Tx, ctx: Ctx, command: &Command) -> Done<()> {
    let Some(bucket) = bucket_of(tx, command)? else {
        // A replica has no events, and nor has a bucket that is being cloned or deleted.
        let is_exempt = matches!(command, Command::Replication(..) | Command::Bucket(_));
        debug_assert!(is_exempt || !tx.has_changed_keys, "`bucket_of` lacks a command that changes the keys of a flat bucket");
        return Ok(());
    };

    if !log::is_recording(tx, bucket)? {
        return Ok(());
    }
    let record = bucket::by_id(tx, bucket)?;
    let is_tree = record.shape == Shape::Tree;
    let is_versioned = Settings::of(tx, bucket)?.is_versioned();

    for (key, doomed) in keys_of(tx.before(), bucket, record.flat_root(), command)? {
        if is_tree && key.ends_with(b"/") {
            record_directory(tx, ctx, bucket, &record, &key, command)?;
        }
        if is_tree && (doomed.is_empty() || records::is_record(&key)) {
            continue;
        }
        if is_tree && matches!(command, Command::ChangeVersion { .. }) && deletions::covers(tx, &key)? {
            continue;
        }

        let before = History::of(tx.before(), bucket, record.flat_root(), &key)?;
        let after = History::of(tx, bucket, record.flat_root(), &key)?;
        for (action, id, content) in differences(tx, &before, &after, doomed)? {
            let action = match action {
                _ if !is_tree => action,
                Action::VersionRemoved => action,
                Action::Removed if object::find(tx, &record, &key)?.is_some() => Action::VersionRemoved,
                _ => continue,
            };
            let version = is_versioned.then_some(id);
            log::append(tx, ctx, bucket, NewEvent { action, path: key.clone(), kind: Kind::File, is_object: true, content, version })?;
        }
    }
    Ok(())
}

/// A PUT or a DELETE of `directory/` that neither makes nor removes the directory.
fn record_directory(tx: &mut Tx, ctx: Ctx, bucket: BucketId, record: &BucketRecord, key: &Name, command: &Command) -> Done<()> {
    let Some(found) = object::find(tx.before(), record, key)?.and(object::find(tx, record, key)?) else { return Ok(()) };
    let ino = found.dentry.ino;
    let before = object::info(tx.before(), ino)?;
    let after = object::info(tx, ino)?;
    let (action, content) = match command {
        Command::PutObject(_) | Command::PutObjectWithUmask(..) => (Action::Created, Some(ino)),
        Command::ChangeVersion { .. } if after.is_some() && after != before => (Action::Uncovered, Some(ino)),
        _ if before.is_some() && after.is_none() => (Action::ObjectRemoved, None),
        _ => return Ok(()),
    };
    let path = key.slice(..key.len() - 1);
    log::append(tx, ctx, bucket, NewEvent { action, path, kind: Kind::Dir, is_object: true, content, version: None })
}

fn bucket_of(kv: &dyn KvRead, command: &Command) -> Done<Option<BucketId>> {
    use Command as C;
    Ok(match command {
        C::PutObject(put) | C::PutObjectWithUmask(put, _) => Some(put.bucket),
        C::DeleteObject { bucket, .. }
        | C::DeleteObjectWithAgent { bucket, .. }
        | C::History(HistoryChange::Purge { bucket, .. })
        | C::CompleteUpload { bucket, .. }
        | C::CompleteUploadWithUmask { bucket, .. }
        | C::ChangeVersion { bucket, change: VersionChange::Delete { .. }, .. } => Some(*bucket),
        C::Expire(step) => Some(step.bucket),
        C::Restore(step) if let Some((dir, _)) = restored_name(step) => Some(dir::inode(kv, dir)?.bucket),
        _ => None,
    })
}

/// Each key that the command may change, with the sequence numbers of the versions that it may remove.
fn keys_of(kv: &dyn KvRead, bucket: BucketId, flat_root: Option<InodeId>, command: &Command) -> Done<BTreeMap<Name, BTreeSet<u64>>> {
    use Command as C;
    let mut keys = BTreeMap::<Name, BTreeSet<u64>>::new();
    let mut add = |key: &Name, sequence: Option<u64>| keys.entry(key.clone()).or_default().extend(sequence);
    match command {
        C::PutObject(put) | C::PutObjectWithUmask(put, _) => add(&put.key, None),
        C::DeleteObject { key, .. } | C::DeleteObjectWithAgent { key, .. } => add(key, None),
        C::CompleteUpload { upload, .. } | C::CompleteUploadWithUmask { upload, .. } => {
            if let Ok(upload) = split(upload::open(kv, bucket, *upload))? {
                add(&upload.key, None);
            }
        }
        C::ChangeVersion { key, version, .. } => {
            add(key, History::of(kv, bucket, flat_root, key)?.find(kv, *version)?.map(|(_, found)| found.sequence));
        }
        C::Expire(step) => step.versions.iter().for_each(|(key, sequence)| add(key, Some(sequence & !IS_VERSION))),
        C::History(HistoryChange::Purge { versions, .. }) => versions.iter().for_each(|(key, sequence)| add(key, Some(*sequence))),
        C::Restore(step) if let Some((_, key)) = restored_name(step) => add(key, None),
        _ => {}
    }
    Ok(keys)
}

fn restored_name(step: &RestoreStep) -> Option<(InodeId, &Name)> {
    match step {
        RestoreStep::Copy { at, .. } | RestoreStep::Link { at, .. } | RestoreStep::Remove { at } => Some((at.dir, &at.name)),
        RestoreStep::Attributes { .. } => None,
    }
}

/// The removed versions, and then the new current one with its object.
fn differences(tx: &Tx, before: &History, after: &History, mut doomed: BTreeSet<u64>) -> Done<Vec<(Action, VersionId, Option<InodeId>)>> {
    let mut found = Vec::new();
    if let Some(head) = &before.head {
        if after.head.is_none() {
            doomed.insert(head.current.sequence);
        }
        for sequence in doomed {
            if let Some(version) = before.at(tx.before(), sequence)?
                && after.at(tx, sequence)?.is_none()
            {
                let was_listed = sequence == head.current.sequence && version.ino.is_some();
                found.push((if was_listed { Action::Removed } else { Action::VersionRemoved }, head.id(&version), None));
            }
        }
    }

    let Some((id, current)) = after.find(tx, None)? else { return Ok(found) };
    // Without versioning, every object has the sequence number 0.
    match before.at(tx.before(), current.sequence)?.filter(|earlier| earlier.ino == current.ino) {
        None if current.ino.is_none() => found.push((Action::MarkerCreated, id, None)),
        None => found.push((Action::Created, id, current.ino)),
        Some(earlier) if earlier.superseded.is_some() && current.ino.is_some() => found.push((Action::Uncovered, id, current.ino)),
        Some(_) => {}
    }
    Ok(found)
}
