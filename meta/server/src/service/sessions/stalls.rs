//! Stalled mounts: their accepted data waits for space, or for OSDs that they do not reach.
//!
//! A command that frees space must not wait for their queues, and a freeze must not hinder others while it waits for them.

use super::session::Session;
use crate::service::core::Core;
use holdfast_meta_core::lease::{Ask, Using};
use holdfast_objstore_proto::meta::MetaResult;
use holdfast_objstore_proto::{BucketId, OsdId, SessionId};
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// A mount in this process sends no heartbeat that could announce its stall.
const POLL: Duration = Duration::from_millis(200);
/// Each look at a stalled mount's delegations visits the whole table.
const WRITERS_POLL: Duration = Duration::from_secs(1);

impl Session {
    pub(crate) fn awaits_space(&self) -> bool {
        !self.is_over() && self.events.awaits_space()
    }

    /// The OSDs for which the writes of a remote mount wait.
    pub(crate) fn missing_osds(&self) -> Vec<OsdId> {
        let may_write = self.caching && !self.is_over() && !self.scope().is_some_and(|scope| scope.read_only);
        let report = self.lease.as_ref().filter(|_| may_write).and_then(|lease| lease.report());
        report.map_or_else(Vec::new, |report| report.missing_osds)
    }
}

impl Core {
    fn stalled_mounts(&self, bucket: BucketId) -> BTreeSet<SessionId> {
        let sessions = Vec::from_iter(self.sessions.lock().values().filter(|session| session.cache_scope().covers(bucket)).cloned());
        sessions.iter().filter(|session| session.awaits_space() || !session.missing_osds().is_empty()).map(|session| session.id).collect()
    }

    async fn has_stalled_writer(&self, bucket: BucketId) -> MetaResult<bool> {
        let stalled = self.stalled_mounts(bucket);
        if stalled.is_empty() {
            return Ok(false);
        }

        let inodes = self.writers(bucket, &mut HashSet::new()).await?;
        let holds = |ino| self.grants.lock().table().row(ino).holds;
        Ok(inodes.into_iter().flat_map(holds).any(|hold| hold.using != Using::Read && stalled.contains(&hold.session)))
    }

    /// Waits until no stalled mount may have changes in the bucket. It sends no callback. Cancel-safe.
    pub(crate) async fn await_stalled_writers(&self, bucket: BucketId) -> MetaResult<()> {
        while self.has_stalled_writer(bucket).await? {
            tokio::time::sleep(WRITERS_POLL).await;
        }
        Ok(())
    }

    /// Awaits the first attempt during which no writer of the bucket stalls. Any other one is dropped.
    pub(crate) async fn without_stalled_writers<T, F: Future<Output = MetaResult<T>>>(
        &self,
        bucket: BucketId,
        attempt: impl Fn() -> F,
    ) -> MetaResult<T> {
        loop {
            self.await_stalled_writers(bucket).await?;

            let stall = async {
                while !self.has_stalled_writer(bucket).await? {
                    tokio::time::sleep(WRITERS_POLL).await;
                }
                MetaResult::Ok(())
            };
            tokio::select! {
                biased;
                done = attempt() => return done,
                stalled = stall => stalled?,
            }
        }
    }

    /// Awaits `commit`, which commits what the bucket's mounts have acknowledged. During a stall, it awaits only the other mounts.
    pub(crate) async fn commit_unless_stalled(
        self: &Arc<Self>,
        bucket: BucketId,
        commit: impl Future<Output = MetaResult<()>>,
    ) -> MetaResult<()> {
        let mut stalled = BTreeSet::new();
        let further = tokio::select! {
            biased;
            further = self.further_stalls(bucket, &stalled) => further,
            done = commit => return done,
        };
        stalled.extend(further);

        loop {
            let further = tokio::select! {
                biased;
                further = self.further_stalls(bucket, &stalled) => further,
                done = self.commit_others(bucket, &stalled) => return done,
            };
            stalled.extend(further);
        }
    }

    /// Commits what one mount has acknowledged under its write delegations, unless it is stalled. It waits for no other mount.
    pub(crate) async fn commit_mount(self: &Arc<Self>, bucket: BucketId, mount: SessionId) -> MetaResult<()> {
        let mut inodes = self.writers(bucket, &mut HashSet::new()).await?;
        inodes.retain(|ino| self.grants.lock().table().row(*ino).writer() == Some(mount));

        let stall = async {
            while !self.stalled_mounts(bucket).contains(&mount) {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::select! {
            biased;
            () = stall => {}
            () = self.call_holders(inodes, Ask::Glimpse) => {}
        }
        Ok(())
    }

    async fn further_stalls(&self, bucket: BucketId, known: &BTreeSet<SessionId>) -> BTreeSet<SessionId> {
        loop {
            let stalled = self.stalled_mounts(bucket);
            if !stalled.is_subset(known) {
                return stalled;
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn commit_others(self: &Arc<Self>, bucket: BucketId, stalled: &BTreeSet<SessionId>) -> MetaResult<()> {
        let mut inodes = self.writers(bucket, &mut HashSet::new()).await?;
        inodes.retain(|ino| self.grants.lock().table().row(*ino).holds.iter().all(|hold| !stalled.contains(&hold.session)));

        self.call_holders(inodes, Ask::Glimpse).await;
        Ok(())
    }
}
