//! `apply`: one request in, one reply out.

use crate::commands::{bucket, namespace, object, publish, truncate, upload};
use crate::files::{orphan, read_time, relocate};
use crate::sessions::session::{self, NOBODY, SERVICE_SESSION, Seen};
use crate::sessions::{ids, incarnation};
use crate::state::fail::{Done, Fail, split};
use crate::state::kv::Discarding;
use crate::state::tx::{Ctx, Effects, Tx};
use crate::storage::{packs, stripes};
use crate::tracking::versions;
use crate::{Kv, KvRead, StateError};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::caller::Caller;
use holdfast_objstore_proto::meta::{Command, MetaError, QuotaShortage, Reply, Request, Sender, TimeNs};

/// Applies one request at log `index`, which grows from call to call; `now` is the leader's stamp, which goes back when its clock is corrected.
/// Answers a request that was applied before from the session's table. An error is fatal: the state cannot be trusted.
pub fn apply(kv: &mut dyn Kv, index: u64, now: TimeNs, request: &Request) -> Result<Reply, StateError> {
    apply_with(kv, index, now, request).map(|(reply, _)| reply)
}

/// The same, and what it means for the inline bytes that a service keeps beside the state.
pub fn apply_with(kv: &mut dyn Kv, index: u64, now: TimeNs, request: &Request) -> Result<(Reply, Effects), StateError> {
    let ctx = context(index, now, request);
    if request.session != NOBODY {
        match session::admit(kv, request) {
            Ok(Seen::New) => {}
            Ok(Seen::Before(reply)) => return Ok((reply, Effects::default())),
            Err(Fail::Meta(e)) => return Ok((Reply::Error(e), Effects::default())),
            Err(Fail::State(e)) => return Err(e),
        }
    }
    let callers = request.callers.as_deref();
    let (reply, mut tx) = match &request.command {
        Command::Batch(steps) if request.session != NOBODY => crate::commands::batch::apply(kv, ctx, steps, callers)?,
        Command::ReapOrphans { inos, chunks_max } if request.session == SERVICE_SESSION => {
            crate::commands::batch::reap(kv, ctx, inos, *chunks_max)?
        }
        command => attempt(kv, ctx, command, callers.and_then(|callers| callers.at(0)))?,
    };
    if request.session != NOBODY {
        session::remember(&mut tx, request, &reply)?;
    }
    let effects = tx.commit()?;
    Ok((reply, effects))
}

/// Runs one command. The caller commits the transaction, also after a failure.
pub(crate) fn attempt<'a>(kv: &'a mut dyn Kv, ctx: Ctx, command: &Command, caller: Option<Caller>) -> Result<(Reply, Tx<'a>), StateError> {
    let mut tx = Tx::new(kv);
    let reply = match run_and_settle(&mut tx, ctx, command, caller) {
        Ok(reply) => reply,
        Err(Fail::State(e)) => return Err(e),
        Err(Fail::Meta(e)) => {
            tx.reset();
            publish::consume_number(&mut tx, command, &e)?;
            Reply::Error(e)
        }
    };
    Ok((reply, tx))
}

/// The quota that would refuse the request now. It runs the command, and keeps none of its writes.
pub fn quota_shortage(kv: &dyn KvRead, index: u64, now: TimeNs, request: &Request) -> Result<Option<QuotaShortage>, StateError> {
    let mut unchanged = Discarding(kv);
    let mut tx = Tx::new(&mut unchanged);
    drop(split(run_and_settle(&mut tx, context(index, now, request), &request.command, None))?);
    Ok(tx.ledger.shortage)
}

fn context(index: u64, now: TimeNs, request: &Request) -> Ctx {
    let umask = match request.command {
        Command::PutObjectWithUmask(_, umask) | Command::CompleteUploadWithUmask { umask, .. } => Some(umask),
        _ => None,
    };
    Ctx { index, now, leader_now: now, session: request.session, umask, is_queued: matches!(request.command, Command::Batch(_)) }
}

fn run_and_settle(tx: &mut Tx, ctx: Ctx, command: &Command, caller: Option<Caller>) -> Done<Reply> {
    tx.request = crate::tracking::events::request_of(command, caller);
    let enforced = crate::tracking::quota::enforced(tx, ctx, command)?;
    let reply = run(tx, ctx, command)?;

    crate::tracking::events::record_object_changes(tx, ctx, command)?;
    crate::tracking::finished::settle(tx, ctx)?;
    crate::tracking::events::record_attribute_change(tx, ctx, command)?;
    crate::tracking::usage::settle(tx, enforced)?;
    // The outcomes of a batch have no times.
    Ok(if ctx.is_queued { reply } else { read_time::shown_in(tx, reply)? })
}

fn run(tx: &mut Tx, ctx: Ctx, command: &Command) -> Done<Reply> {
    use Command as C;
    let service = ctx.session == SERVICE_SESSION;
    match command {
        C::OpenSession { client } if ctx.session == NOBODY => return session::open(tx, ctx.now, client),
        C::OpenLeasedSession { client, lease } if ctx.session == NOBODY => return session::open_leased(tx, ctx.now, client, lease),
        C::OpenSession { .. } => return Err(MetaError::NotPermitted.into()),
        _ if ctx.session == NOBODY => return Err(MetaError::Evicted.into()),
        _ if command.sender() == Sender::Service && !service => return Err(MetaError::NotPermitted.into()),
        _ => crate::commands::replication::check_command(tx, command)?,
    }
    match command {
        C::OpenSession { .. } | C::OpenLeasedSession { .. } | C::Batch(_) | C::ReapOrphans { .. } => Err(MetaError::NotPermitted.into()),
        C::CloseSession => session::end(tx, ctx.session),
        C::Evict { session } => session::end(tx, *session),
        C::ChangeLease { session, change } => session::change_lease(tx, *session, change),
        C::GrantStripes { count } => Ok(Reply::Stripes(ids::grant_stripes(tx, ctx.session, ctx.now, *count)?)),
        C::GrantInodes { count } => Ok(Reply::Inodes(ids::grant_inodes(tx, ctx.session, ctx.now, *count)?)),

        C::Create { dir, name, ino, kind, mode, owner, rdev, target } => {
            let new = crate::files::rules::New { ino: *ino, kind: *kind, mode: *mode, owner: *owner, rdev: *rdev, target };
            namespace::create(tx, ctx, *dir, name, new)
        }
        C::Link { dir, name, ino } => namespace::link(tx, ctx, *dir, name, *ino),
        C::Unlink { dir, name } => namespace::unlink(tx, ctx, *dir, name),
        C::Rmdir { dir, name } => namespace::rmdir(tx, ctx, *dir, name),
        C::Rename { from_dir, from, to_dir, to, mode } => namespace::rename(tx, ctx, (*from_dir, from), (*to_dir, to), *mode),
        C::RenameWithWhiteout { from_dir, from, to_dir, to, mode, ino, owner } => {
            namespace::rename_with_whiteout(tx, ctx, (*from_dir, from), (*to_dir, to), *mode, *ino, *owner)
        }
        C::SetAttr { ino, change } | C::SetAttrAs { ino, change, .. } => namespace::set_attr(tx, ctx, *ino, change),
        C::NoteReads { bucket, notes } => read_time::note(tx, ctx, *bucket, notes),
        C::Truncate { ino, number, size, mtime } => truncate::truncate(tx, ctx, *ino, *number, *size, *mtime),
        C::Publish(p) => publish::publish(tx, ctx, p),
        C::Write(mode, p) => publish::write(tx, ctx, *mode, p),
        C::SetXattr(change) => crate::files::xattr::set(tx, ctx, change),
        C::ChangeRange(change) => crate::commands::range::change(tx, ctx, change),
        C::CreateUnnamed { dir, ino, mode, owner } => namespace::create_unnamed(tx, ctx, *dir, *ino, *mode, *owner),

        C::Snapshot(change) => crate::tracking::snapshot::change(tx, ctx, change),
        C::Hold(change) => crate::storage::hold::change(tx, ctx, change.clone()),
        C::Quota(change) => crate::tracking::quota::change(tx, ctx, change),
        C::Restore(step) => crate::tracking::snapshot::restore(tx, ctx, step),

        C::CreateBucket { name, shape, code, owner, mode } => bucket::create(tx, ctx, name, *shape, *code, *owner, *mode),
        C::DeleteBucket { name } => bucket::delete(tx, ctx, name),
        C::Bucket(change) => bucket::job::change(tx, ctx, change),

        C::PutObject(p) | C::PutObjectWithUmask(p, _) => object::put(tx, ctx, &crate::tracking::events::without_marks(p)),
        C::DeleteObject { bucket, key, condition } | C::DeleteObjectWithAgent { bucket, key, condition, .. } => {
            object::delete(tx, ctx, *bucket, key, condition)
        }
        C::SetObjectHeader { bucket, key, name, value } => object::set_header(tx, *bucket, key, name, value.as_deref()),
        C::CreateUpload { bucket, key, info } => upload::create(tx, ctx, *bucket, key, info),
        C::PutPart { bucket, upload, number, size, etag, checksums, extents, stripes, inline } => {
            let part = upload::NewPart { number: *number, size: *size, etag, checksums, extents, stripes, inline };
            upload::put_part(tx, ctx, *bucket, *upload, part)
        }
        C::CompleteUpload { bucket, upload, ino, parts, info, owner, part_bytes_min, condition }
        | C::CompleteUploadWithUmask { bucket, upload, ino, parts, info, owner, part_bytes_min, condition, .. } => {
            let info = &crate::tracking::events::info_without_marks(info);
            let join = upload::Join { ino: *ino, parts, info, owner: *owner, part_bytes_min: *part_bytes_min, condition };
            upload::complete(tx, ctx, *bucket, *upload, join)
        }
        C::AbortUpload { bucket, upload } => upload::abort(tx, *bucket, *upload),
        C::Protect { bucket, change } => versions::settings::change(tx, ctx, *bucket, change),
        C::ChangeVersion { bucket, key, version, change } => versions::change(tx, ctx, *bucket, key, *version, change),
        C::History(change) => crate::tracking::finished::change(tx, ctx, change),
        C::Expire(step) => versions::lifecycle::expire(tx, ctx, step),
        C::ReportClock { elapsed_ns } => versions::trusted_time::report(tx, ctx, *elapsed_ns),

        C::ReapOrphan { ino, chunks_max } => orphan::reap(tx, ctx, *ino, *chunks_max),
        C::ForgetStripes { stripes } => stripes::forget(tx, stripes),
        C::DiscardStripes { stripes } => stripes::discard(tx, ctx, stripes),
        C::SwapStripe { old, new } => stripes::swap(tx, ctx, old, new),
        C::Pack(p) => packs::pack(tx, ctx, p),
        C::Repack(change) => crate::storage::repack::change(tx, ctx, change),
        C::Replication(bucket, change) => crate::commands::replication::change(tx, ctx, *bucket, change),
        C::Relocate(r) => relocate::relocate(tx, ctx, r, relocate::Shared::Moves),
        C::RelocateUnshared(r) => relocate::relocate(tx, ctx, r, relocate::Shared::Stays),
        C::Restage { inline } => packs::restage(tx, ctx, inline),
        C::RaiseIncarnation { at_least } => incarnation::raise(tx, *at_least),
        C::CreateAccessKey(stored) => crate::settings::access_keys::create(tx, stored, None),
        C::S3(change) => crate::settings::s3_settings::change(tx, change),
        C::Events(change) => crate::tracking::events::change(tx, ctx, change),
        C::DeleteAccessKey { id } => crate::settings::access_keys::delete(tx, id),
        C::RaiseFormatLevel { level } => crate::state::level::raise(tx, FormatLevel(*level)),
        C::ChangeTopology(change) => crate::settings::topology::change(tx, change),
        C::SetOutagePolicy(policy) => crate::settings::outage::set(tx, policy),
        C::SetDiskRecords(changes) => crate::settings::disks::set(tx, changes),
        C::SetRepairShare(percent) => crate::settings::repair_share::set(tx, *percent),
        C::RecordScan(result) => crate::storage::scans::record(tx, result),
        C::ChangeCodes(change) => crate::settings::codes::change(tx, ctx.index, *change),
        C::SetUnconfirmed(unconfirmed) => incarnation::set_unconfirmed(tx, *unconfirmed),
        C::UpdateMap(update) => crate::settings::cluster::update(tx, update),
    }
}
