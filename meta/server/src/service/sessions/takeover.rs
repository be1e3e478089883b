//! Moves the locks and delegations of a mount's ended process to the session of its successor.
//!
//! The predecessor's end is committed first, so none of its commands can apply afterwards. Nobody else can get a lock or a delegation
//! in between: either the predecessor holds it, or the predecessor has not reclaimed and its bucket is in the grace period.

use super::cause::Cause;
use super::losses::Afterwards;
use super::session::Session;
use crate::service::core::Core;
use holdfast_meta_client::remote::wire::{Notice, SessionKey};
use holdfast_meta_client::takeover::{INODES_MAX, Inherited, Takeover};
use holdfast_meta_client::{CREATOR_STAMP, Use};
use holdfast_meta_core::lease::{Hold, Using};
use holdfast_meta_core::{quota, read};
use holdfast_objstore_base::detach::Detach;
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult};
use holdfast_objstore_proto::{BucketId, InodeId, SessionId};
use std::sync::Arc;
use std::time::Duration;

/// How long a takeover waits for the other mounts of its bucket to reclaim after a failover.
const RECLAIMS_WAIT: Duration = Duration::from_secs(3);

impl crate::service::Service {
    /// Changes [`Config::keeps_orphans`](crate::Config::keeps_orphans).
    pub fn keep_orphans(&self, keep: bool) {
        self.core.keeps_orphans.store(keep, std::sync::atomic::Ordering::SeqCst);
        self.core.effects.orphans.look_at_all();
    }
}

impl Core {
    /// A request that is repeated after a success gets the same answer. Cancel-safe.
    pub(crate) async fn take_over_leased(self: &Arc<Self>, heir: &Arc<Session>, takeover: Takeover) -> MetaResult<Inherited> {
        let (core, heir) = (self.clone(), heir.clone());
        let once = async move {
            let lease = heir.lease.as_ref().ok_or(MetaError::NotPermitted)?;
            lease.inherited.get_or_try_init(|| core.succeed(&heir, takeover)).await.cloned()
        };
        Detach::begin(&self.runtime, once).await
    }

    async fn succeed(self: &Arc<Self>, heir: &Session, takeover: Takeover) -> MetaResult<Inherited> {
        let lease = heir.lease.as_ref().ok_or(MetaError::NotPermitted)?;
        let key = SessionKey { tenure: self.tenure()?, session: takeover.predecessor };
        let (predecessor, its_lease) =
            self.leased(lease.peer(), key).map_err(|e| if e == MetaError::Evicted { MetaError::Stale } else { e })?;
        let bucket = lease.bucket().filter(|bucket| its_lease.bucket() == Some(*bucket) && predecessor.id != heir.id);
        let bucket = bucket.filter(|_| takeover.inodes.len() <= INODES_MAX).ok_or(MetaError::NotPermitted)?;

        for lock in &takeover.locks {
            self.permits_lock(heir, lock)?.then_some(()).ok_or(MetaError::NotPermitted)?;
        }
        if !its_lease.is_read_only() {
            // The heir gets each delegation as the predecessor holds it.
            self.allow_writes(heir).await?;
        }

        let is_unreclaimed = its_lease.is_adopted && !its_lease.has_reclaimed();
        let claims = if is_unreclaimed { self.safe_claims(&predecessor, bucket, &takeover.inodes).await? } else { Vec::new() };
        if its_lease.has_missed_news() {
            // The kernel may have kept what was revoked.
            self.evict_in_background(predecessor.clone(), Cause::new("its process was replaced during a pause"));
        }
        if !predecessor.end() {
            return Err(MetaError::Stale);
        }
        self.report_loss(&predecessor, takeover.lost.clone(), Afterwards::Inherited).await;
        self.propose_own(Command::Evict { session: predecessor.id }).await.inspect_err(|e| self.end_failed(&predecessor, e))?;

        let inherited = self.locks.pass_on(predecessor.id, !is_unreclaimed, heir, &takeover.locks).and_then(|()| {
            let held = |ino| self.grants.lock().table().row(ino).hold(predecessor.id).map(|hold| (ino, hold.stamp, hold.using));
            let claimed = claims.into_iter().map(|(ino, using)| (ino, CREATOR_STAMP, using.into()));
            self.pass_delegations(predecessor.id, heir, takeover.inodes.iter().filter_map(|(ino, _)| held(*ino)).chain(claimed).collect())
        });

        self.forget(&predecessor);
        inherited
    }

    /// This leader never learnt what the predecessor held. A claim could evict a mount that has not reclaimed yet, so it waits for those.
    async fn safe_claims(&self, predecessor: &Session, bucket: BucketId, inodes: &[(InodeId, Use)]) -> MetaResult<Vec<(InodeId, Use)>> {
        let mut claims = Vec::new();
        if tokio::time::timeout(RECLAIMS_WAIT, self.grace.ended_but_for(predecessor.id, bucket)).await.is_ok() {
            for &(ino, using) in inodes {
                if self.permits_notice(predecessor, Notice::Reclaim { ino, stamp: CREATOR_STAMP, using })? {
                    claims.push((ino, using));
                }
            }
        }
        Ok(claims)
    }

    /// The predecessor ended with the service's own process. The caller lets no client in before all mounts have taken over.
    pub(crate) fn take_over_locally(&self, heir: &Session, takeover: &Takeover) -> MetaResult<Inherited> {
        self.locks.pass_on(takeover.predecessor, false, heir, &takeover.locks)?;
        let claims = takeover.inodes.iter().map(|&(ino, using)| (ino, CREATOR_STAMP, using.into()));
        self.pass_delegations(takeover.predecessor, heir, claims.collect())
    }

    /// Leaves out a delegation that conflicts with another session's, and an inode that is gone.
    fn pass_delegations(&self, from: SessionId, heir: &Session, wanted: Vec<(InodeId, u64, Using)>) -> MetaResult<Inherited> {
        let mut inherited = Vec::new();
        // A share keeps nothing in the kernel, and its changes ended with the process.
        for (ino, stamp, using) in wanted.into_iter().filter(|(_, _, using)| *using != Using::Share) {
            inherited.extend(self.view_applied(|kv| {
                let Ok(mut attr) = read::getattr(kv, ino)? else { return Ok(Ok(None)) };
                if using == Using::Write {
                    attr.flags = attr.flags.with(quota::flags(kv, attr.bucket)?);
                }
                let mut grants = self.grants.lock();
                grants.release(&[ino], from);
                // Under the table's lock, so that nothing is added after the heir's own end.
                let is_held = !heir.is_over() && grants.reclaim(ino, Hold::new(heir.id, using, stamp));
                Ok(Ok(is_held.then_some((attr, stamp, if using == Using::Write { Use::Write } else { Use::Read }))))
            })?);
        }
        Ok(inherited)
    }
}
