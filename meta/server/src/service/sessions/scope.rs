//! Holds the sessions of scoped tokens to their scope. `docs/dev/formats/network.md` has the rules.
//!
//! Every match is exhaustive, so a new call, command or notice needs a decision here. A check runs before the call waits for anything.
//! Its result still holds afterwards, because an inode never changes its bucket and an id that others may yet use is refused.

use super::cause::Cause;
use super::session::Session;
use crate::service::Service;
use crate::service::admin::buckets::is_system_name;
use crate::service::core::Core;
use holdfast_meta_client::locks::{Lock, LockClass, LockMode};
use holdfast_meta_client::remote::wire::{Caching, Call, Notice, Tenure};
use holdfast_meta_client::{PREFETCH_MAX, Use};
use holdfast_meta_core::read::{self, InodeOwner};
use holdfast_meta_core::{KvRead, StateError, bucket, cluster_map};
use holdfast_objstore_proto::cluster::{TokenId, TokenKind};
use holdfast_objstore_proto::meta::{
    BATCH_STEPS_MAX, Bucket, Change, Command, MetaError, MetaResult, Name, Publish, RangeContent, Sender, SessionOwner, SetXattr, Shape,
};
use holdfast_objstore_proto::scope::{Permit, Question, Scope};
use holdfast_objstore_proto::{BucketId, InodeId, SessionId, StripeId, StripeMeta};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    Read,
    Write,
}

impl From<Use> for Need {
    fn from(using: Use) -> Self {
        match using {
            Use::Read | Use::MapRead => Need::Read,
            Use::Write | Use::Map | Use::Share => Need::Write,
        }
    }
}

enum Denial {
    Answer(MetaError),
    State(StateError),
}

impl From<StateError> for Denial {
    fn from(error: StateError) -> Self {
        Denial::State(error)
    }
}

type Verdict = Result<(), Denial>;

fn require(is_permitted: bool) -> Verdict {
    if is_permitted { Ok(()) } else { Err(Denial::Answer(MetaError::NotPermitted)) }
}

pub(crate) fn covers(scope: &Scope, bucket: &Bucket) -> bool {
    scope.lists(bucket.id) != Some(false) && !is_system_name(&bucket.name)
}

/// Whether the scope covers a clone that has a stripe which another bucket wrote.
fn covers_as_clone(kv: &dyn KvRead, scope: &Scope, stripe: StripeId, writer: BucketId) -> Result<bool, StateError> {
    let Some(listed) = &scope.buckets else {
        // The scope covers every clone, and only clones can need the stripes of a deleted bucket.
        return Ok(read::bucket_by_id(kv, writer)?.is_none_or(|writer| bucket::has_job(&writer.name)));
    };
    for &clone in listed.keys().filter(|clone| **clone != writer) {
        if read::bucket_by_id(kv, clone)?.is_some_and(|clone| covers(scope, &clone)) && bucket::shared::contains(kv, clone, stripe)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The highest stamp that a scoped session may reclaim. A higher one would push every client's stamps towards the value at which the
/// next leader rejects them. The limit grows with each tenure, so that the stamps which follow an inflated one stay below it.
fn stamp_max(tenure: Tenure) -> u64 {
    tenure.index.saturating_mul(1 << 24).saturating_add(1 << 48).min(1 << 61)
}

struct Check<'a> {
    kv: &'a dyn KvRead,
    scope: &'a Scope,
    session: SessionId,
}

impl Check<'_> {
    fn bucket_in_scope(&self, id: BucketId) -> Result<Option<Bucket>, StateError> {
        Ok(read::bucket_by_id(self.kv, id)?.filter(|bucket| covers(self.scope, bucket)))
    }

    fn bucket(&self, id: BucketId) -> Verdict {
        require(self.bucket_in_scope(id)?.is_some())
    }

    /// A token with a list of buckets does not learn which other names exist.
    fn bucket_name(&self, name: &Name) -> Verdict {
        let listed = |bucket: Bucket| covers(self.scope, &bucket);
        require(self.scope.buckets.is_none() || read::bucket(self.kv, name)?.is_ok_and(listed))
    }

    /// An inode outside the scope is answered like a deleted one.
    fn inode(&self, ino: InodeId, need: Need) -> Verdict {
        require(need == Need::Read || !self.scope.read_only)?;
        let (bucket, is_live) = match read::inode_owner(self.kv, ino)? {
            InodeOwner::Nobody => return Ok(()),
            InodeOwner::Session(session) if session == self.session => return Ok(()),
            InodeOwner::Session(_) | InodeOwner::Undecided => (None, false),
            InodeOwner::Bucket(bucket) => (self.bucket_in_scope(bucket)?, true),
            InodeOwner::Snapshot(bucket) => (self.bucket_in_scope(bucket)?, false),
        };
        let bucket = bucket.ok_or(Denial::Answer(MetaError::Stale))?;
        // No mount changes a flat bucket, which keeps versions and object locks out of reach.
        require(need == Need::Read || is_live && bucket.shape == Shape::Tree)
    }

    fn writes(&self, inos: &[InodeId]) -> Verdict {
        inos.iter().try_for_each(|ino| self.inode(*ino, Need::Write))
    }

    /// `apply` accepts only stripe ids of the session itself. The record of an external stripe could name any object.
    fn stripes(&self, stripes: &[Arc<StripeMeta>]) -> Verdict {
        require(stripes.iter().all(|stripe| !stripe.is_external() && stripe.missing.count_ones() <= u32::from(stripe.code.m)))
    }

    fn publish(&self, publish: &Publish) -> Verdict {
        self.writes(&[publish.ino]).and_then(|()| self.stripes(&publish.stripes))
    }

    /// As on a local filesystem, `flock` needs no write access.
    fn lock(&self, lock: &Lock) -> Verdict {
        require(!self.scope.read_only || lock.owner.class == LockClass::Flock || lock.mode != LockMode::Exclusive)?;
        self.inode(lock.owner.ino, Need::Read)
    }

    /// Hidden attributes hold the S3 settings of a bucket, such as its policy.
    fn xattr(&self, change: &SetXattr) -> Verdict {
        require(!change.is_hidden()).and_then(|()| self.writes(&[change.ino]))
    }

    fn change(&self, change: &Change) -> Verdict {
        match change {
            Change::Create { dir, ino, .. }
            | Change::CreateUnnamed { dir, ino, .. }
            | Change::CreateClaimed { dir, ino, .. }
            | Change::Link { dir, ino, .. } => self.writes(&[*dir, *ino]),
            Change::Unlink { dir, .. } | Change::Rmdir { dir, .. } | Change::Rename { dir, .. } => self.writes(&[*dir]),
            Change::UnlinkClaimed { dir, .. } | Change::RenameClaimed { dir, .. } => self.writes(&[*dir]),
            Change::Move { from_dir, to_dir, .. } => self.writes(&[*from_dir, *to_dir]),
            Change::SetAttr { ino, .. } | Change::Empty { ino, .. } => self.writes(&[*ino]),
            Change::SetXattr(change) => self.xattr(change),
            Change::Publish(publish) => self.publish(publish),
        }
    }

    fn command(&self, command: &Command) -> Verdict {
        use Command as C;
        require(!self.scope.read_only)?;

        match command {
            C::GrantStripes { .. } | C::GrantInodes { .. } => Ok(()),
            C::Create { dir, ino, .. } | C::Link { dir, ino, .. } | C::CreateUnnamed { dir, ino, .. } => self.writes(&[*dir, *ino]),
            C::Unlink { dir, .. } | C::Rmdir { dir, .. } => self.writes(&[*dir]),
            C::Rename { from_dir, to_dir, .. } => self.writes(&[*from_dir, *to_dir]),
            C::RenameWithWhiteout { from_dir, to_dir, ino, .. } => self.writes(&[*from_dir, *to_dir, *ino]),
            C::SetAttr { ino, .. } | C::SetAttrAs { ino, .. } | C::Truncate { ino, .. } => self.writes(&[*ino]),
            C::SetXattr(change) => self.xattr(change),
            C::NoteReads { bucket, .. } => {
                self.bucket_in_scope(*bucket)?.map_or(Err(Denial::Answer(MetaError::Stale)), |b| self.writes(&[b.root]))
            }
            C::History(holdfast_objstore_proto::meta::HistoryChange::WriteRefused(ino)) => self.writes(&[*ino]),
            C::Publish(publish) | C::Write(_, publish) => self.publish(publish),
            C::DiscardStripes { stripes } => self.stripes(stripes),
            C::ChangeRange(change) => self.writes(&[change.ino]).and_then(|()| match change.content {
                RangeContent::Unchanged | RangeContent::Hole => Ok(()),
                RangeContent::Copy { source, .. } => self.inode(source, Need::Read),
            }),
            C::Batch(steps) => require(steps.len() <= BATCH_STEPS_MAX).and_then(|()| steps.iter().try_for_each(|s| self.change(&s.change))),
            _ => {
                debug_assert_ne!(command.sender(), Sender::Mount, "a mount's command needs a rule");
                require(false)
            }
        }
    }

    fn call(&self, call: &Call) -> Verdict {
        match call {
            // A command is checked when it runs, so that every copy of it gets the same answer. The list of buckets is filtered.
            Call::Submit(_) | Call::SubmitFor(..) | Call::Buckets => Ok(()),
            // Its predecessor must have the same token, and each lock and claim is checked when it runs.
            Call::TakeOver(_) => Ok(()),
            Call::Lookup { dir: ino, .. }
            | Call::LookupWithMap { dir: ino, .. }
            | Call::Readdir { dir: ino, .. }
            | Call::Extents { ino, .. }
            | Call::MapPart { ino, .. }
            | Call::MovedChunks { ino, .. }
            | Call::ReadMap { ino, .. }
            | Call::Flush(ino)
            | Call::NextChunk { ino, .. }
            | Call::Getattr(ino)
            | Call::Stat(ino)
            | Call::Readlink(ino)
            | Call::Parent(ino)
            | Call::Xattrs(ino) => self.inode(*ino, Need::Read),
            Call::Claim(ino, _) => self.inode(*ino, Need::Write),
            Call::ReportWaitingNames(report) => self.inode(report.dir, Need::Write),
            Call::Prefetch(inos, using) => {
                require(inos.len() <= PREFETCH_MAX).and_then(|()| inos.iter().try_for_each(|ino| self.inode(*ino, (*using).into())))
            }
            Call::Guess(guess) => require(guess.inodes().len() <= PREFETCH_MAX)
                .and_then(|()| guess.inodes().iter().try_for_each(|ino| self.inode(*ino, guess.using().into()))),
            Call::MapPage(query) => self.inode(query.ino, Need::Read),
            Call::Sizes(query) => self.inode(query.user.top, Need::Read),
            Call::DirPage(query) => self.inode(query.dir, Need::Read),
            Call::Acquire(ino, using) => self.inode(*ino, (*using).into()),
            Call::TestLock(test) => self.bucket(test.bucket).and_then(|()| self.inode(test.lock.owner.ino, Need::Read)),
            Call::Bucket(name) => self.bucket_name(name),
            Call::FinishFile { ino, .. } => self.writes(&[*ino]),
            Call::History(query) => {
                let need = if query.request.restore.is_some_and(|restore| !restore.is_dry_run) { Need::Write } else { Need::Read };
                self.bucket(query.bucket).and_then(|()| self.inode(query.user.top, need))
            }
            Call::Resolve { bucket, .. }
            | Call::List { bucket, .. }
            | Call::Uploads { bucket, .. }
            | Call::UploadParts { bucket, .. }
            | Call::Protection(bucket)
            | Call::Quota { bucket, .. }
            | Call::QuotaWindow { bucket, .. }
            | Call::QuotaFor { bucket, .. }
            | Call::VersionUsage(bucket)
            | Call::Version { bucket, .. }
            | Call::ListVersions { bucket, .. } => self.bucket(*bucket),
            Call::StripesLive(_) | Call::Locate(..) | Call::Events(..) | Call::NotificationRules(_) => require(false),
        }
    }

    fn notice(&self, notice: Notice, stamp_max: u64, is_adopted: bool) -> Verdict {
        match notice {
            Notice::Reclaim { ino, stamp, using } => {
                let is_pointless = using == Use::Read && read::inode_owner(self.kv, ino)? == InodeOwner::Nobody;
                require(is_adopted && !is_pointless && stamp <= stamp_max).and_then(|()| self.inode(ino, using.into()))
            }
            Notice::Reclaimed { stamp_max: stamp } => require(stamp <= stamp_max),
            Notice::Open(ino) => self.inode(ino, Need::Read),
            // These affect only what the session itself holds.
            Notice::Close(_) | Notice::Return { .. } | Notice::Progress(_) | Notice::Lagging(_) | Notice::Glimpsed { .. } => Ok(()),
            Notice::Downgrade { .. } => Ok(()),
        }
    }
}

impl Core {
    /// The scope of a token that is neither revoked nor expired.
    pub(crate) fn scope_of(&self, token: TokenId) -> MetaResult<Arc<Scope>> {
        let map = self.view_applied(|kv| cluster_map(kv).map(Ok))?;
        match map.and_then(|mut map| map.tokens.remove(&token)).map(|entry| entry.kind) {
            Some(TokenKind::Scoped { scope, expired: false } | TokenKind::RootSquash { scope, expired: false }) => Ok(scope),
            _ => Err(MetaError::NotPermitted),
        }
    }

    /// The outer error is a failure of the state.
    fn judge(&self, scope: &Scope, session: SessionId, check: impl FnOnce(&Check<'_>) -> Verdict) -> MetaResult<MetaResult<()>> {
        self.view_applied(|kv| match check(&Check { kv, scope, session }) {
            Ok(()) => Ok(Ok(Ok(()))),
            Err(Denial::Answer(error)) => Ok(Ok(Err(error))),
            Err(Denial::State(error)) => Err(error),
        })
    }

    fn judge_session(&self, session: &Session, check: impl FnOnce(&Check<'_>) -> Verdict) -> MetaResult<MetaResult<()>> {
        session.scope().map_or(Ok(Ok(())), |scope| self.judge(&scope, session.id, check))
    }

    /// A session that caches in all buckets would block all of them after a failover.
    pub(crate) fn check_caching(&self, scope: &Scope, caching: &Caching) -> MetaResult<()> {
        self.judge(scope, SessionId(0), |check| match caching {
            Caching::Nothing => Ok(()),
            Caching::Bucket(name) | Caching::ReadOnly(name) => check.bucket_name(name),
            Caching::AllBuckets => require(false),
        })?
    }

    /// Only the current leader may refuse: a deposed one does not know the inodes that were created since.
    pub(crate) fn check_call(&self, session: &Session, call: &Call) -> MetaResult<()> {
        self.judge_session(session, |check| check.call(call))?.or_else(|refusal| self.may_read().and(Err(refusal)))
    }

    pub(crate) fn check_command(&self, session: &Session, command: &Command) -> MetaResult<()> {
        self.judge_session(session, |check| check.command(command))?.or_else(|refusal| self.may_read().and(Err(refusal)))
    }

    pub(crate) fn permits_notice(&self, session: &Session, notice: Notice) -> MetaResult<bool> {
        let stamp_max = || self.tenure.get().copied().map_or(0, stamp_max);
        let is_adopted = session.lease.as_ref().is_some_and(|lease| lease.is_adopted);
        Ok(self.judge_session(session, |check| check.notice(notice, stamp_max(), is_adopted))?.is_ok())
    }

    /// Reclaims conflict only if one of them is false. No token may cost a session with more rights its unsynced writes that way,
    /// so this evicts the `rivals` with fewer rights than the claimant, and returns them.
    pub(crate) fn evict_lesser_rivals(self: &Arc<Self>, claimant: &Session, rivals: Vec<SessionId>) -> Vec<SessionId> {
        // Unscoped ranks above scoped, and that above read-only.
        let rank = |session: &Session| session.scope().map_or(2, |scope| u8::from(!scope.read_only));
        let sessions = Vec::from_iter(rivals.into_iter().filter_map(|id| self.sessions.lock().get(&id).cloned()));
        let losers = sessions.into_iter().filter(|rival| rank(rival) < rank(claimant));
        let cause = Cause::new("a client with more rights has reclaimed its delegation").by(claimant.id);
        losers.inspect(|loser| self.evict_in_background(loser.clone(), cause)).map(|loser| loser.id).collect()
    }

    pub(crate) fn permits_lock(&self, session: &Session, lock: &Lock) -> MetaResult<bool> {
        Ok(self.judge_session(session, |check| check.lock(lock))?.is_ok())
    }
}

impl Service {
    /// The buckets of a new token, by id.
    pub fn buckets_named(&self, names: &BTreeSet<String>) -> MetaResult<BTreeMap<BucketId, String>> {
        let find = |name: &String| match self.core.bucket(&Name::copy_from_slice(name.as_bytes())) {
            Ok(bucket) => Ok((bucket.id, name.clone())),
            Err(MetaError::NoSuchBucket) => Err(MetaError::Invalid(format!("there is no bucket {name:?}; create it before its token"))),
            Err(error) => Err(error),
        };
        names.iter().map(find).collect()
    }

    /// Answers a node that checks a shard request of `token`.
    pub fn permit(&self, token: TokenId, scope: &Scope, question: Question) -> MetaResult<Permit> {
        self.read(|kv| {
            let bucket = match question {
                Question::Bucket(bucket) => Some(bucket),
                Question::Published(stripe) => {
                    let writer = read::stripe_bucket(kv, stripe)?.ok().flatten();
                    if writer.map_or(Ok(false), |writer| covers_as_clone(kv, scope, stripe, writer))? {
                        return Ok(Permit::Yes);
                    }
                    writer
                }
                Question::Granted(stripe) => {
                    let grant = read::stripe_grant(kv, stripe)?.filter(|(_, owner)| *owner == SessionOwner::Scoped(token));
                    return Ok(grant.map_or(Permit::No, |(range, _)| Permit::Range(range)));
                }
            };
            let Some(id) = bucket else { return Ok(Permit::No) };
            let is_covered = read::bucket_by_id(kv, id)?.is_some_and(|bucket| bucket.id == id && covers(scope, &bucket));
            Ok(if is_covered { Permit::Yes } else { Permit::No })
        })
    }
}
