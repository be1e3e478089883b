//! A change: what it touches is taken back from foreign holders, then it goes through the log.
//!
//! What always holds: from the moment it is proposed until it is applied, nobody is granted what it touches, and no other change
//! goes by the same name in the same directory; so what it touches is what was recalled. While it waits for recalls
//! its inodes are granted to nobody new, but it holds up nobody. What a path leads to may differ by the time a command is applied;
//! what was missed is recalled before the change is answered.
//! What it leaves out: what a command touches (`meta/core`'s `touches`).

use super::callers::check_actors;
use super::class::Class;
use crate::service::admin::buckets::is_system_name;
use crate::service::core::Core;
use crate::service::delegations::grants::{Blocked, Marked, Plan};
use crate::service::delegations::shares::ClaimedSteps;
use crate::service::effects::backlog::PartialWrites;
use crate::service::effects::{Effect, Leaves, is_bulk_write};
use crate::service::errors::state_error;
use crate::service::reads::cold::Rows;
use crate::service::sessions::grace::Subject;
use crate::service::sessions::session::{Number, Session};
use crate::state::inline_of;
use futures::future::join_all;
use holdfast_meta_client::Delegations;
use holdfast_meta_core::lease::{Ask, Asker, Using};
use holdfast_meta_core::{Touch, TouchKind, format_level, read, touches, traced};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::caller::Actors;
use holdfast_objstore_proto::meta::WriteMode;
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult, Reply, Request, TimeNs};

use std::sync::Arc;
use std::time::Duration;

/// A remote command that may be waiting for its own session's share is refused after this long, and the mount sends it again.
/// Its number would otherwise keep the session's window of commands full, and the share could never be committed.
const OWN_SHARE_WAIT: Duration = Duration::from_secs(5);

/// Folds touches into a plan: what is changed need not be asked for reading too.
fn plan(touches: Vec<Touch>) -> Plan {
    let mut plan = Plan::default();
    for t in touches {
        match t.kind {
            TouchKind::Read => drop(plan.reads.insert(t.ino)),
            TouchKind::ChangeFile => {
                plan.changes.insert(t.ino);
                plan.whole.insert(t.ino);
            }
            TouchKind::ChangeDir { name } => {
                plan.changes.insert(t.ino);
                plan.names.insert((t.ino, name));
            }
        }
    }
    plan.reads.retain(|i| !plan.changes.contains(i));
    plan
}

/// Inodes that were changed when the command was applied and that were not marked for it.
fn missed(touched: Vec<Touch>, marked: &Marked) -> Vec<InodeId> {
    plan(touched).changes.into_iter().filter(|i| marked.inos.binary_search(i).is_err()).collect()
}

/// Inodes marked while a change waits; unmarked when it is given up.
struct Pending<'a> {
    core: &'a Core,
    inos: Vec<InodeId>,
    /// The directories on its path stay marked until the command is answered.
    path: Vec<InodeId>,
    meets_own_share: bool,
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if !self.inos.is_empty() || !self.path.is_empty() {
            let mut rows = self.core.grants.lock();
            rows.give_up(&mut self.inos);
            rows.set_traversal(&mut self.path, Vec::new());
        }
    }
}

/// A change in the log's hands; unmarked when it is applied.
struct Proposed<'a> {
    core: &'a Core,
    marked: Marked,
}

impl Drop for Proposed<'_> {
    fn drop(&mut self) {
        self.core.grants.lock().applied(&self.marked);
    }
}

/// The root of a bucket that is being deleted or renamed, or a file that is expiring. Nobody can open it.
pub(crate) struct ClaimedRoot<'a> {
    core: &'a Core,
    root: InodeId,
}

impl Drop for ClaimedRoot<'_> {
    fn drop(&mut self) {
        self.core.opens.end_free(self.root);
        // Whoever frees orphans may have met the claim.
        self.core.effects.orphans.look_at([self.root]);
    }
}

impl Core {
    /// Runs a session's command. Up to its first wait it runs in the caller's turn, so commands start in the order of the calls.
    /// A remote session brings its own `number`.
    pub(crate) async fn submit(
        self: Arc<Self>,
        session: Arc<Session>,
        mut command: Command,
        actors: Actors,
        number: Option<Number>,
    ) -> MetaResult<Reply> {
        let class = Class::of(&command).ok_or(MetaError::NotPermitted)?;
        check_actors(&session, &command, &actors)?;
        if let Command::CreateBucket { name, .. } | Command::DeleteBucket { name } = &command
            && is_system_name(name)
        {
            return Err(MetaError::Invalid("a bucket's name does not begin with a dot".into()));
        }
        if self.config.external.is_some() && inline_of(&command).next().is_some() {
            return Err(MetaError::Invalid("this metadata log takes no inline data".into()));
        }
        if command.level() > FormatLevel::OLDEST_SERVED && self.view_applied(|kv| format_level(kv).map(Ok))? < command.level() {
            return Err(MetaError::NeedsUpgrade);
        }
        if class.grows && !self.may_grow() {
            return Err(MetaError::NoSpace);
        }
        if class.grows && (class.by_path || matches!(command, Command::CreateUpload { .. })) {
            self.view_applied(|kv| holdfast_meta_core::snapshot::check_reserved_key(kv, &command))?;
        }
        if matches!(command, Command::GrantStripes { .. } | Command::Batch(_)) {
            session.moved_all();
        }
        self.pass_grace(Some(session.id), Subject::Command(&command)).await?;
        let _preloaded = self.preload_writes(&command).await;
        if let Command::DeleteBucket { name } = &command {
            if let Ok(bucket) = self.view_applied(|kv| read::bucket(kv, name)) {
                Box::pin(self.vacate_root(bucket.root)).await;
            }
            Box::pin(self.remove_leftover_directories(name)).await?;
        }
        let _frozen = self.prepare_history(&session, &command).await?;
        let unmounted = self.claim_deleted_root(&command)?;
        let _arriving = self.state.arriving(inline_of(&command));
        let mut pending = Pending { core: &self, inos: Vec::new(), path: Vec::new(), meets_own_share: false };
        let marked = loop {
            self.admits(&session)?;
            self.state.room().await.map_err(state_error)?;
            if let Command::Expire(step) = &mut command {
                self.spare_lingering(step)?;
            }
            let mut mark = || self.admits(&session).and_then(|()| self.mark(&session, &command, class, &mut pending));
            // A mount's commands must keep their order, and follow lookups of the same rows. Those that name a key do neither.
            let admitted = if class.by_path { self.when_cached(Rows::Touched(&command), mark).await } else { mark() };
            match admitted? {
                Ok(marked) => {
                    session.moved(&marked.inos);
                    break Proposed { core: &self, marked };
                }
                Err(blocked) if number.is_some() && pending.meets_own_share => {
                    let waited = tokio::time::timeout(OWN_SHARE_WAIT, self.unblock(blocked)).await;
                    waited.map_err(|_| MetaError::Retry("the mount is still writing back its share".into()))?;
                }
                Err(blocked) if matches!(command, Command::Expire(_)) => {
                    let ino = blocked.waiting().ino;
                    let spares = || self.has_lingering_writer(ino);
                    self.limit_holder_wait(&session, Box::pin(self.unblock_unless(blocked, spares))).await?;
                    tokio::task::yield_now().await;
                }
                Err(blocked) => self.limit_holder_wait(&session, self.unblock(blocked)).await?,
            }
        };
        let _expiring = self.claim_expiring_files(&mut command)?;
        let kept_dirs = self.guard_against_expiry(&mut command, &marked.marked.inos).await?;
        let callers = self.callers_of(Some(&*session), &command, actors)?;
        let number = match number {
            Some(number) => {
                // A remote holder's cache is behind until the reply reaches it. Nobody else may see the change before that.
                if !matches!(command, Command::Publish(_)) {
                    self.grants.lock().mark_lagging(&marked.marked.inos, session.id);
                }
                number
            }
            None => session.next_number().await,
        };
        let created = command.steps().iter().filter_map(|step| step.change.created());
        session.writes.note(created.chain(command.publishes().map(|publish| publish.ino)));
        let is_bulk = is_bulk_write(&command);
        let claimed_steps = ClaimedSteps::of(command.steps());
        let append = if let Command::Write(WriteMode::Append, append) = &command { Some(Box::new(append.clone())) } else { None };
        let mut partial_writes: Vec<_> =
            command.publishes().map(|publish| PartialWrites::of(publish, self.config.compaction.fragments_min)).collect();
        let Number { seq, acked } = number;
        let watch = class.by_path.then(|| self.state.watch(session.id, seq));
        let request = Request { session: session.id, epoch: session.epoch, seq, acked, command, callers };
        let reply = self.propose(&request).await;
        session.answered(seq);
        session.moved(&marked.marked.inos);
        let missed = watch.map_or_else(Vec::new, |w| missed(w.touched(), &marked.marked));
        drop(marked);
        if reply == Err(MetaError::QuotaExceeded) {
            drop((pending, _frozen));
            return Err(Box::pin(self.review_refusal(&session, &request)).await);
        }
        if let (Command::NoteReads { notes, .. }, Ok(_)) = (&request.command, &reply) {
            self.announce_reads(session.id, notes);
        }
        drop(request);
        let reply = reply?;
        self.end_claims(session.id, claimed_steps, &reply)?;
        if let (Some(append), Reply::Attr(attr)) = (append, &reply) {
            let offset = attr.size.saturating_sub(append.size);
            partial_writes = vec![PartialWrites::of(&append.shifted(offset), self.config.compaction.fragments_min)];
        }
        // Most writes retire nothing, and the reaper would search the rows after each.
        let leaves = if class.leaves == Leaves::Stripes && !self.state.take_retired() { Leaves::Nothing } else { class.leaves };
        self.effects.publish_reply(&reply, leaves);
        if unmounted.is_some() {
            // A deleted clone leaves a job behind.
            self.effects.publish(Effect::BucketJobStarted);
        }
        if is_bulk && !self.has_download() {
            self.effects.publish(Effect::BulkWritten);
        }
        for writes in partial_writes {
            self.effects.fragments.published(writes);
        }
        for ino in missed.into_iter().chain(kept_dirs) {
            self.take_back(&session, ino).await?;
        }
        Ok(reply)
    }

    /// Whether S3 is reading. A download can finish from a map that it has saved.
    pub(crate) fn has_download(&self) -> bool {
        let uncached: Vec<_> = self.sessions.lock().values().filter(|session| !session.caching).map(|session| session.id).collect();
        uncached.into_iter().any(|session| self.opens.open_by(session) > 0)
    }

    fn claim_deleted_root(&self, command: &Command) -> MetaResult<Option<ClaimedRoot<'_>>> {
        let Command::DeleteBucket { name } = command else { return Ok(None) };
        self.view(|kv| Ok(read::bucket(kv, name)?.and_then(|bucket| self.claim_root(bucket.root).map(Some))))
    }

    /// Takes the open files out of a lifecycle step, and keeps the others from being opened. It must follow the recalls, because a
    /// mount reports an open file and publishes its writes only when it returns the delegation.
    fn claim_expiring_files(&self, command: &mut Command) -> MetaResult<Vec<ClaimedRoot<'_>>> {
        let mut claims = Vec::new();
        if let Command::Expire(step) = command
            && let Some(due) = self.view_applied(|kv| read::due_files(kv, step, self.wall_time()))?
        {
            step.versions.clear();
            // While the mounts pass from one process to the next, the service does not know which files are open.
            if self.keeps_orphans.load(std::sync::atomic::Ordering::SeqCst) {
                return Ok(claims);
            }
            for (key, number) in due {
                if let Ok(claim) = self.claim_root(InodeId(number)) {
                    claims.push(claim);
                    step.versions.push((key, number));
                }
            }
        }
        Ok(claims)
    }

    /// Keeps `command` from making files look old to lifecycle rules, and from removing a directory that a mount uses. What that takes
    /// is committed first. Returns the directories whose attributes have changed.
    async fn guard_against_expiry(&self, command: &mut Command, changed: &[InodeId]) -> MetaResult<Vec<InodeId>> {
        let now = self.wall_time();
        let day_ns = self.config.lifecycle_day.as_nanos() as TimeNs;
        read::correct_change_times(command, now, day_ns);
        let mut changes = self.view_applied(|kv| {
            let are_restarting = self.keeps_orphans.load(std::sync::atomic::Ordering::SeqCst);
            read::keep_used_directories(kv, command, &read::Mounts { is_open: &|ino| !self.opens.holders(ino).is_empty(), are_restarting })
        })?;
        let kept_dirs = changes.iter().filter(|change| !change.is_hidden()).map(|change| change.ino).collect();
        changes.extend(self.view_applied(|kv| read::directories_in_use(kv, command))?);
        changes.extend(self.view_applied(|kv| read::arrivals(kv, command, changed, now, day_ns))?);
        if !changes.is_empty() {
            let commits = Vec::from_iter(changes.into_iter().map(|change| self.propose_own(Command::SetXattr(change))));
            // A directory that is gone or belongs to a replica makes the command itself fail.
            let mut errors = join_all(commits).await.into_iter().filter_map(Result::err);
            errors.find(|error| !matches!(error, MetaError::Stale | MetaError::NotPermitted)).map_or(Ok(()), Err)?;
        }
        Ok(kept_dirs)
    }

    /// Keeps a bucket's root from being opened while the claim lives. `BucketInUse` if somebody has it open.
    pub(crate) fn claim_root(&self, root: InodeId) -> MetaResult<ClaimedRoot<'_>> {
        if self.opens.begin_free(root) { Ok(ClaimedRoot { core: self, root }) } else { Err(MetaError::BucketInUse) }
    }

    /// Recalls a foreign hold on what turned out to have changed, before the change is answered.
    async fn take_back(self: &Arc<Self>, session: &Session, ino: InodeId) -> MetaResult<()> {
        let asker = Asker { session: session.id, caching: false };
        loop {
            self.state.check().map_err(state_error)?;
            self.check_term().map_err(|e| MetaError::OutcomeUnknown(e.to_string()))?;
            let asked = self.grants.lock().ask(ino, asker, Ask::Change, self.now_ns());
            match asked {
                Ok(_) => return Ok(()),
                Err(blocked) => self.unblock(blocked).await,
            }
        }
    }

    /// Marks what a command touches, or says what it waits for. What it touches cannot change in between: the state stands still.
    fn mark(&self, session: &Session, command: &Command, class: Class, pending: &mut Pending<'_>) -> MetaResult<Result<Marked, Blocked>> {
        let now = self.now_ns();
        self.view_applied(|kv| {
            let (touched, path) =
                if class.by_path { traced(kv, |kv| touches(kv, command))? } else { (touches(kv, command)?, Default::default()) };
            let (mut plan, mut rows) = (Plan { path, ..plan(touched) }, self.grants.lock());
            match command {
                Command::Write(WriteMode::At, write) => {
                    plan.whole.clear();
                    plan.bytes = Some(write.extents.iter().map(|extent| extent.offset).min().unwrap_or(0)..write.size);
                }
                Command::Write(WriteMode::Claimed, write) if !rows.change(write.ino, |row| row.admit_write(session.id, write.number)) => {
                    return Ok(Err(MetaError::Invalid(format!("a write to {} without a share", write.ino))));
                }
                _ => {}
            }
            let has_share = |ino: &InodeId| rows.table().row(*ino).hold(session.id).is_some_and(|hold| hold.using == Using::Share);
            pending.meets_own_share = plan.changes.iter().chain(&plan.reads).any(has_share);
            rows.set_traversal(&mut pending.path, plan.path.dirs.iter().copied().collect());
            Ok(rows.admit_batch(session.id, command.steps()).map(|()| rows.admit(&plan, session.id, &mut pending.inos, now)))
        })
    }

    pub(crate) fn delegations(&self) -> Delegations {
        // A leader that may have been replaced cannot promise to commit what its own mounts acknowledge.
        let leads = self.check_term().is_ok() && self.log.is_sole_leader() && self.state.check().is_ok();
        let accepts = leads && !self.tight();
        let rows = self.grants.lock();
        Delegations { may_queue: accepts && rows.queue_stops == 0 && !rows.table().is_full(), crowded: rows.table().is_crowded() }
    }
}
