//! What a command touches: which holders of grants must be asked before it is applied.
//!
//! What always holds: an inode whose attributes, data or names the command changes is named, and one whose data it reads. The answer holds for
//! the state it was asked of; whoever waits for recalls asks again before it applies. A command that will fail may name more or less.

use crate::commands::{bucket, object};
use crate::files::dir;
use crate::state::fail::{Done, Fail};
use crate::state::keys;
use crate::state::record::{BucketRecord, UploadRecord, load};
use crate::tracking::versions::lifecycle::IS_VERSION;
use crate::tracking::versions::{History, Settings, Version};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::WriteMode;
use holdfast_objstore_proto::meta::{Command, Kind, Name, RangeContent, RestoreStep, Shape, VersionChange, VersionId, Versioning};
use holdfast_objstore_proto::{BucketId, InodeId};

/// One inode a command touches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Touch {
    pub ino: InodeId,
    pub kind: TouchKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TouchKind {
    /// Its data is read.
    Read,
    /// Its attributes or data change, or it goes away (any kind of inode).
    ChangeFile,
    /// A name in it appears, disappears or stands for something else.
    ChangeDir { name: Name },
}

/// The inodes `command` touches, in ascending order. Empty when it only concerns sessions, ids, stripes or parts.
pub fn touches(kv: &dyn KvRead, command: &Command) -> Result<Vec<Touch>, StateError> {
    let mut touched = Vec::new();
    match collect(kv, command, &mut touched) {
        Ok(()) => {}
        // The command will fail with this; what was found so far does no harm.
        Err(Fail::Meta(_)) => {}
        Err(Fail::State(e)) => return Err(e),
    }
    touched.sort_by(|a, b| a.ino.cmp(&b.ino).then_with(|| rank(&a.kind).cmp(&rank(&b.kind))));
    touched.dedup();
    Ok(touched)
}

fn rank(kind: &TouchKind) -> (u8, &[u8]) {
    match kind {
        TouchKind::Read => (0, b""),
        TouchKind::ChangeFile => (1, b""),
        TouchKind::ChangeDir { name } => (2, name),
    }
}

fn collect(kv: &dyn KvRead, command: &Command, out: &mut Vec<Touch>) -> Done<()> {
    use Command as C;
    let change = |ino| Touch { ino, kind: TouchKind::ChangeFile };
    let name_in = |ino, name: &Name| Touch { ino, kind: TouchKind::ChangeDir { name: name.clone() } };
    match command {
        C::Create { dir, name, .. } => out.push(name_in(*dir, name)),
        C::Link { dir, name, ino } => out.extend([name_in(*dir, name), change(*ino)]),
        C::Unlink { dir, name } | C::Rmdir { dir, name } => {
            out.push(name_in(*dir, name));
            out.extend(dir::find(kv, *dir, name)?.map(|d| change(d.ino)));
        }
        C::Rename { from_dir, from, to_dir, to, .. } | C::RenameWithWhiteout { from_dir, from, to_dir, to, .. } => {
            out.extend([name_in(*from_dir, from), name_in(*to_dir, to)]);
            out.extend(dir::find(kv, *from_dir, from)?.map(|d| change(d.ino)));
            out.extend(dir::find(kv, *to_dir, to)?.map(|d| change(d.ino)));
        }
        C::SetAttr { ino, .. } | C::SetAttrAs { ino, .. } | C::Truncate { ino, .. } => out.push(change(*ino)),
        // Its session has claimed the bytes, and nobody caches a shared file.
        C::Write(WriteMode::Claimed, _) => {}
        C::Publish(p) | C::Write(_, p) => out.push(change(p.ino)),
        C::SetXattr(set) => out.extend((!set.is_hidden()).then(|| change(set.ino))),
        C::ChangeRange(range) => {
            out.push(change(range.ino));
            if let RangeContent::Copy { source, .. } = range.content {
                out.push(Touch { ino: source, kind: TouchKind::Read });
            }
        }
        C::CreateUnnamed { dir, .. } => out.push(Touch { ino: *dir, kind: TouchKind::Read }),
        C::Restore(step) => match &**step {
            RestoreStep::Attributes { ino, .. } => out.push(change(*ino)),
            RestoreStep::Copy { at, .. } | RestoreStep::Link { at, .. } | RestoreStep::Remove { at } => {
                out.push(name_in(at.dir, &at.name));
                replaced_null(kv, dir::inode(kv, at.dir)?.bucket, at.dir, &at.name, out)?;
                out.extend(dir::find(kv, at.dir, &at.name)?.map(|d| change(d.ino)));
                if let RestoreStep::Link { ino, .. } = **step {
                    out.push(change(ino));
                }
            }
        },
        C::DeleteBucket { name } => out.push(change(bucket::by_name(kv, name)?.1.root)),
        C::PutObject(p) | C::PutObjectWithUmask(p, _) => {
            out.extend(p.copy_from.map(|(ino, _)| Touch { ino, kind: TouchKind::Read }));
            placed(kv, p.bucket, &p.key, out)?;
        }
        C::CompleteUpload { bucket, upload, .. } | C::CompleteUploadWithUmask { bucket, upload, .. } => {
            if let Some(u) = load::<UploadRecord>(kv, &keys::upload(*upload))? {
                placed(kv, *bucket, &u.key, out)?;
            }
        }
        C::DeleteObject { bucket, key, .. } | C::DeleteObjectWithAgent { bucket, key, .. } => {
            let record: BucketRecord = bucket::by_id(kv, *bucket)?;
            replaced_null(kv, *bucket, record.root, key, out)?;
            if let Some(found) = object::find(kv, &record, key)? {
                out.push(change(found.dentry.ino));
                for (dir, name, child) in object::vanishing(kv, &found)? {
                    out.extend([name_in(dir, &name), change(child)]);
                }
            }
        }
        C::ChangeVersion { bucket, key, version, change } if bucket::by_id(kv, *bucket)?.shape == Shape::Tree => {
            version_in_tree(kv, *bucket, key, *version, change, out)?;
        }
        C::ChangeVersion { bucket, key, version, change: VersionChange::Delete { .. } } => {
            let root = bucket::by_id(kv, *bucket)?.root;
            let found = History::load(kv, *bucket, root, key)?.find(kv, *version)?;
            removed(root, key, found.map(|(_, version)| version), out);
        }
        C::Expire(step) if bucket::by_id(kv, step.bucket)?.shape == Shape::Tree => {
            let record = bucket::by_id(kv, step.bucket)?;
            for (key, _) in step.versions.iter().filter(|(_, number)| number & IS_VERSION == 0) {
                let Some(found) = object::find(kv, &record, key)? else { continue };
                out.push(change(found.dentry.ino));
                // The files of one step can empty a directory together, so every directory that could vanish counts.
                for (dir, name) in found.way.iter().rev() {
                    out.push(name_in(*dir, name));
                    if object::is_explicit(&dir::open(kv, *dir)?) {
                        break;
                    }
                    out.push(change(*dir));
                }
            }
        }
        C::Expire(step) => {
            let root = bucket::by_id(kv, step.bucket)?.root;
            for (key, sequence) in &step.versions {
                let version = History::load(kv, step.bucket, root, key)?.at(kv, *sequence)?;
                removed(root, key, version, out);
                if version.is_some_and(|version| version.superseded.is_none()) {
                    replaced_null(kv, step.bucket, root, key, out)?;
                }
            }
        }
        C::ChangeVersion { .. } | C::Protect { .. } | C::ReportClock { .. } => {}
        // No inode changes, but a caller that traces this function must see the path.
        C::SetObjectHeader { bucket, key, .. } => drop(object::find(kv, &bucket::by_id(kv, *bucket)?, key)?),
        // Its session is the only holder of everything that it changes.
        C::Batch(_) => {}
        // The holders are told afterwards, and keep their delegations.
        C::NoteReads { .. } => {}
        C::OpenSession { .. }
        | C::OpenLeasedSession { .. }
        | C::ChangeLease { .. }
        | C::CloseSession
        | C::Evict { .. }
        | C::GrantStripes { .. }
        | C::GrantInodes { .. }
        | C::CreateBucket { .. }
        | C::CreateUpload { .. }
        | C::PutPart { .. }
        | C::AbortUpload { .. }
        | C::ReapOrphan { .. }
        | C::ReapOrphans { .. }
        | C::ForgetStripes { .. }
        | C::DiscardStripes { .. }
        | C::SwapStripe { .. }
        | C::Pack(_)
        | C::Repack(_)
        | C::Relocate(_)
        | C::RelocateUnshared(_)
        | C::CreateAccessKey(_)
        | C::DeleteAccessKey { .. }
        | C::S3(_)
        | C::Events(_)
        | C::Restage { .. }
        | C::RaiseIncarnation { .. }
        | C::UpdateMap(_)
        | C::SetRepairShare(_)
        | C::SetDiskRecords(_)
        | C::SetOutagePolicy(_)
        | C::ChangeTopology(_)
        | C::RecordScan(_)
        | C::ChangeCodes(_)
        | C::SetUnconfirmed(_)
        | C::Snapshot(_)
        | C::Hold(_)
        | C::Quota(_)
        | C::Bucket(_)
        | C::History(_)
        | C::Replication(..)
        | C::RaiseFormatLevel { .. } => {}
    }
    Ok(())
}

fn version_in_tree(
    kv: &dyn KvRead,
    bucket: BucketId,
    key: &Name,
    id: Option<VersionId>,
    change: &VersionChange,
    out: &mut Vec<Touch>,
) -> Done<()> {
    let record = bucket::by_id(kv, bucket)?;
    let file = object::find(kv, &record, key)?.map(|found| found.dentry.ino);
    match change {
        VersionChange::Header { .. } => {}
        VersionChange::Retention { .. } | VersionChange::LegalHold(_) => {
            out.extend(file.filter(|_| id.is_none()).map(|ino| Touch { ino, kind: TouchKind::Read }));
        }
        // Even a noncurrent version counts, because another deletion may make it current before this one is applied.
        VersionChange::Delete { .. } => {
            collect(kv, &Command::DeleteObject { bucket, key: key.clone(), condition: Default::default() }, out)?;
            placed_at(&object::locate_path(kv, &record, key)?, out);
        }
        VersionChange::Restore { .. } | VersionChange::RestoreAs { .. } => {
            let narrowed = crate::tracking::versions::tree::narrowed_directories(kv, bucket, key, id, change)?;
            out.extend(narrowed.into_iter().map(|ino| Touch { ino, kind: TouchKind::ChangeFile }));
            let path = key.slice_ref(key.strip_suffix(b"\0").unwrap_or(key));
            match object::symlink_at(kv, &record, &path)? {
                Some((dir, name, ino)) => {
                    out.extend([Touch { ino: dir, kind: TouchKind::ChangeDir { name } }, Touch { ino, kind: TouchKind::ChangeFile }])
                }
                None => placed_at(&object::locate_path(kv, &record, &path)?, out),
            }
        }
    }
    Ok(())
}

/// A version that is removed. Only the current one has a name.
fn removed(root: InodeId, key: &Name, version: Option<Version>, out: &mut Vec<Touch>) {
    let Some(version) = version else { return };
    out.extend(version.ino.map(|ino| Touch { ino, kind: TouchKind::ChangeFile }));
    out.extend(version.superseded.is_none().then(|| Touch { ino: root, kind: TouchKind::ChangeDir { name: key.clone() } }));
}

/// While versioning is suspended, a new version replaces the null version.
fn replaced_null(kv: &dyn KvRead, bucket: BucketId, root: InodeId, key: &Name, out: &mut Vec<Touch>) -> Done<()> {
    if Settings::of(kv, bucket)?.versioning == Versioning::Suspended && bucket::by_id(kv, bucket)?.shape == Shape::Flat {
        let null = History::load(kv, bucket, root, key)?.find(kv, Some(VersionId::Null))?;
        removed(root, key, null.map(|(_, version)| version), out);
    }
    Ok(())
}

/// A key that is PUT: the directory in which a name appears or changes (directories it makes are new, so nobody holds them), and
/// what the name stood for.
fn placed(kv: &dyn KvRead, bucket: BucketId, key: &Name, out: &mut Vec<Touch>) -> Done<()> {
    let record = bucket::by_id(kv, bucket)?;
    let spot = object::locate(kv, &record, key)?;
    replaced_null(kv, bucket, record.root, key, out)?;
    placed_at(&spot, out);
    Ok(())
}

fn placed_at(spot: &object::Spot, out: &mut Vec<Touch>) {
    let name = spot.missing.first().unwrap_or(&spot.name).clone();
    // A directory that becomes an object keeps its name; only it changes.
    if spot.found.is_none_or(|d| d.kind != Kind::Dir) {
        out.push(Touch { ino: spot.dir, kind: TouchKind::ChangeDir { name } });
    }
    out.extend(spot.found.map(|d| Touch { ino: d.ino, kind: TouchKind::ChangeFile }));
}
