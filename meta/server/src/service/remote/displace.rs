//! Ends a lingering session when another client needs what it holds.
//!
//! The waiting request decides, and not the callback. A request that has given up, or that can do without the session, ends nothing.

use super::Lease;
use super::leases::TICK;
use super::lingering::Phase;
use crate::service::core::Core;
use crate::service::sessions::cause::Cause;
use crate::service::sessions::session::Session;
use holdfast_meta_client::remote::wire::Update;
use holdfast_meta_core::lease::Using;
use holdfast_meta_core::{read, touches, traced};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::meta::{Command, Expire, MetaResult};
use holdfast_objstore_proto::{InodeId, SessionId};
use std::convert::Infallible;
use std::sync::Arc;
use tokio::time::{Instant, timeout};

/// A writing mount needs the credit of lingering ones once its own is less than one part in so many of theirs.
const STARVED_PARTS: u64 = 4;

impl Core {
    pub(crate) fn has_lingering(&self) -> bool {
        self.lingering.look(|sessions| !sessions.is_empty())
    }

    /// Whether the session lingers, or is being evicted after it has lingered.
    pub(crate) fn lingers(&self, id: SessionId) -> bool {
        self.lingering.look(|sessions| sessions.contains(&id)) && self.leased_by_id(id).is_some_and(|(_, lease)| lease.is_lingering())
    }

    pub(in crate::service) fn lingering_ids(&self) -> Vec<SessionId> {
        let mut ids = self.lingering.look(|sessions| Vec::from_iter(sessions.iter().copied()));
        ids.retain(|id| self.lingers(*id));
        ids
    }

    /// The sessions that linger, from the longest silent.
    fn all_lingering(&self) -> Vec<(Arc<Session>, Arc<Lease>)> {
        let mut all = Vec::from_iter(self.lingering.get().into_iter().filter_map(|id| self.leased_by_id(id)));
        all.retain(|(_, lease)| lease.is_lingering());
        all.sort_by_cached_key(|(_, lease)| std::cmp::Reverse(lease.silence()));
        all
    }

    /// Evicts `holder` if it lingers. Returns whether its end has begun.
    pub(crate) fn displace(self: &Arc<Self>, holder: SessionId, cause: Cause) -> bool {
        let Some((session, lease)) = self.leased_by_id(holder).filter(|(_, lease)| lease.is_lingering()) else { return false };

        // A command keeps running after its own mount has fallen silent.
        let requester = cause.requester.and_then(|id| self.leased_by_id(id)).map(|(_, lease)| lease);
        if requester.as_ref().is_some_and(|lease| lease.is_silent()) {
            return session.is_over();
        }

        let contact = *lease.contact.lock();
        let outage = requester.and_then(|lease| lease.pause.look(|pause| pause.outage.clone()));
        let shared_outage = outage.filter(|outage| outage.start <= contact + lease.length() && contact < outage.end);

        lease.pause.tell(|pause| {
            let reprieve = shared_outage.map(|outage| *pause.reprieve.get_or_insert(outage.end + lease.length()));
            if pause.phase == Phase::Lingering && reprieve.is_none_or(|end| end <= Instant::now()) && !session.is_over() {
                failpoint::reached("meta.displaced");
                self.evict_in_background(session.clone(), cause);
            }
        });
        session.is_over()
    }

    /// Displaces each of the `holders` as soon as it lingers. Await it beside the wait for them.
    pub(crate) async fn keep_displacing(self: &Arc<Self>, cause: Cause, holders: impl Fn() -> Vec<SessionId>) -> Infallible {
        loop {
            let changed = self.lingering.changed();
            if !self.has_lingering() {
                changed.await;
                continue;
            }

            for holder in holders() {
                self.displace(holder, cause);
            }
            // A reprieve and the requester's own silence end without a signal.
            let _ = timeout(TICK, changed).await;
        }
    }

    /// The sessions that owe an answer about changes which they may have made to the inode.
    pub(crate) fn called_writers(&self, ino: InodeId) -> Vec<SessionId> {
        let holds = self.grants.lock().table().row(ino).holds;
        holds.iter().filter(|hold| hold.called && hold.using != Using::Read).map(|hold| hold.session).collect()
    }

    pub(crate) fn has_lingering_writer(&self, ino: InodeId) -> bool {
        if !self.has_lingering() {
            return false;
        }
        let holds = self.grants.lock().table().row(ino).holds;
        holds.iter().any(|hold| hold.using != Using::Read && self.lingers(hold.session))
    }

    /// The same, and no live session has a share of it.
    pub(crate) fn has_only_lingering_writers(&self, ino: InodeId) -> bool {
        if !self.has_lingering_writer(ino) {
            return false;
        }
        let holds = self.grants.lock().table().row(ino).holds;
        holds.iter().all(|hold| self.lingers(hold.session))
    }

    /// Displaces `holders`, and waits until those whose end has begun are gone.
    async fn displace_all(self: &Arc<Self>, cause: Cause, mut holders: Vec<SessionId>) {
        holders.retain(|holder| self.displace(*holder, cause));

        tokio::select! {
            biased;
            () = self.lingering.until(|sessions| (!holders.iter().any(|holder| sessions.contains(holder))).then_some(())) => {}
            () = self.until_deposed() => {}
        }
    }

    /// Call it before a change that needs the bucket unmounted. It ends nothing while a live mount would prevent that change anyway.
    pub(crate) async fn vacate_root(self: &Arc<Self>, root: InodeId) {
        let holders = self.opens.holders(root);
        if holders.iter().all(|holder| self.lingers(*holder)) {
            self.displace_all(Cause::new("its bucket is being deleted or renamed"), holders).await;
        }
    }

    /// A quota is exhausted. Ends the lingering sessions that alone keep one of these deleted files open.
    pub(crate) async fn displace_keepers(self: &Arc<Self>, requester: SessionId, deleted: &[InodeId]) {
        if !self.has_lingering() {
            return;
        }

        let holders = deleted.iter().map(|ino| self.opens.holders(*ino));
        let keepers = holders.filter(|holders| holders.iter().all(|holder| self.lingers(*holder))).flatten().collect();
        self.displace_all(Cause::new("it keeps a deleted file open, and a quota is exhausted").by(requester), keepers).await;
    }

    pub(crate) async fn make_room_for_session(self: &Arc<Self>) {
        if self.sessions.lock().len() >= self.config.sessions_max {
            let cause = Cause::new("the cluster has reached its limit of sessions");
            self.displace_all(cause, self.all_lingering().iter().take(1).map(|(session, _)| session.id).collect()).await;
        }
    }

    /// Live mounts return delegations while the table is crowded. Lingering ones may keep an eighth of it together.
    pub(super) fn relieve_table_of_delegations(self: &Arc<Self>) {
        if !self.has_lingering() || !self.grants.lock().table().is_crowded() {
            return;
        }

        let held = Vec::from_iter(self.all_lingering().iter().map(|(session, _)| (self.grants.lock().held_by(session.id), session.id)));
        let held_together: usize = held.iter().map(|(count, _)| count).sum();
        if let Some((_, largest)) = held.into_iter().max().filter(|_| held_together > self.config.leases.grants_max / 8) {
            self.displace(largest, Cause::new("the table of delegations is crowded"));
        }
    }

    /// Call it for each renewal, with its credit. A mount that is writing needs a lingering one to end in two cases:
    /// it gets almost no credit, or its programs write a file whose loss they would have to learn of.
    pub(super) fn displace_for_writer(self: &Arc<Self>, session: &Session, lease: &Lease, credit_bytes: u64, update: &Update) {
        lease.pause.tell(|pause| pause.credit_bytes = credit_bytes.max(update.reserved_bytes));
        let files = update.writes.files.as_deref().unwrap_or_default();
        if files.is_empty() || !self.has_lingering() || !self.may_write(session) {
            return;
        }

        let lingering = self.all_lingering();
        self.displace_fellow_writers(session.id, files, &lingering);

        let has_far_more = |other: &Lease| other.pause.look(|pause| pause.credit_bytes / STARVED_PARTS > credit_bytes);
        if let Some((holder, _)) = lingering.iter().find(|(_, other)| has_far_more(other)) {
            self.displace(holder.id, Cause::new("another mount needs its space credit").by(session.id));
        }
    }

    fn displace_fellow_writers(self: &Arc<Self>, writer: SessionId, files: &[InodeId], lingering: &[(Arc<Session>, Arc<Lease>)]) {
        for (holder, lease) in lingering {
            // The writer's claim that it writes a file counts only within its own buckets.
            let is_visible = |bucket| self.sessions.lock().get(&writer).is_some_and(|writer| writer.cache_scope().covers(bucket));
            let at_risk = lease.pause.look(|pause| files.iter().find(|ino| pause.files_at_risk.contains(ino)).copied());
            if let Some(ino) = at_risk
                && lease.bucket().is_none_or(is_visible)
            {
                self.displace(holder.id, Cause::new("another mount writes the same file").by(writer).at(ino));
            }
        }
    }

    /// The same for the mounts in this process, which send no heartbeats. Call it at each tick.
    pub(super) fn displace_for_local_writers(self: &Arc<Self>) {
        if !self.has_lingering() {
            return;
        }

        let local = Vec::from_iter(self.sessions.lock().values().filter(|session| session.caching && session.lease.is_none()).cloned());
        for mount in local {
            let files = mount.events.files_being_written().unwrap_or_default();
            self.displace_fellow_writers(mount.id, &files, &self.all_lingering());
        }
    }

    fn keeps_deleted_file(&self, session: SessionId) -> bool {
        let is_deleted = |ino| self.view_applied(|kv| read::getattr(kv, ino)).is_ok_and(|attr| attr.nlink == 0 && attr.mapped > 0);
        self.opens.of_session(session).into_iter().any(is_deleted)
    }

    /// A write lacks space. Ends one lingering session that has reserved some or keeps a deleted file, and returns whether there is one.
    pub(crate) fn displace_for_space(self: &Arc<Self>) -> bool {
        let has_space = |(session, lease): &(Arc<Session>, Arc<Lease>)| {
            lease.pause.look(|pause| pause.credit_bytes > 0) || self.keeps_deleted_file(session.id)
        };
        let cause = Cause::new("a write needs the space that it holds");
        self.all_lingering().into_iter().find(has_space).is_some_and(|(session, _)| self.displace(session.id, cause))
    }

    /// Takes the files out of a lifecycle step whose deletion would end a lingering session. A later pass finds them again.
    pub(crate) fn spare_lingering(&self, step: &mut Expire) -> MetaResult<()> {
        if !self.has_lingering() {
            return Ok(());
        }

        for version in std::mem::take(&mut step.versions) {
            let alone = Command::Expire(Box::new(Expire {
                versions: vec![version.clone()],
                uploads: Vec::new(),
                pass: step.pass.clone(),
                ..*step
            }));
            let (touched, path) = self.view_applied(|kv| traced(kv, |kv| touches(kv, &alone)).map(Ok))?;
            if !touched.iter().map(|touch| touch.ino).chain(path.dirs).any(|ino| self.has_lingering_writer(ino)) {
                step.versions.push(version);
            }
        }
        Ok(())
    }
}
