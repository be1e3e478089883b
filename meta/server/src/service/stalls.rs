//! Mounts whose accepted data waits for space. A command that frees space must not wait for their queues.

use super::core::Core;
use super::session::Session;
use holdfast_meta_core::lease::Ask;
use holdfast_objstore_proto::meta::MetaResult;
use holdfast_objstore_proto::{BucketId, SessionId};
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// A mount in this process sends no heartbeat that could announce its stall.
const POLL: Duration = Duration::from_millis(200);

impl Session {
    pub(super) fn awaits_space(&self) -> bool {
        !self.is_over() && self.events.awaits_space()
    }
}

impl Core {
    fn stalled_mounts(&self, bucket: BucketId) -> BTreeSet<SessionId> {
        let sessions = Vec::from_iter(self.sessions.lock().values().filter(|session| session.cache_scope().covers(bucket)).cloned());
        sessions.iter().filter(|session| session.awaits_space()).map(|session| session.id).collect()
    }

    /// Awaits `commit`, which commits what the bucket's mounts have acknowledged. During a stall, it awaits only the other mounts.
    pub(super) async fn commit_unless_stalled(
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
    pub(super) async fn commit_mount(self: &Arc<Self>, bucket: BucketId, mount: SessionId) -> MetaResult<()> {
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
