//! The grace period after a failover: what must wait until the sessions of earlier terms have reclaimed or expired.
//!
//! | unreclaimed session | blocks |
//! |---|---|
//! | mount | its bucket, except batches, reads of an inode with a known holder, and changes of one with a known writer |
//! | read-only mount | the same, except all reads |
//! | any | freeing orphans, which it may have open |
//!
//! A scoped session counts as a known holder only for its own calls, because its reclaim may be false.
//! The set of unreclaimed sessions only shrinks, so a call that has passed once need not check again.

use crate::service::core::Core;
use holdfast_meta_core::lease::Using;
use holdfast_meta_core::{read, touches, traced};
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::meta::{CacheScope, Command, MetaResult};
use holdfast_objstore_proto::{BucketId, InodeId, SessionId};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Default)]
pub(crate) struct Grace {
    unreclaimed: Told<BTreeMap<SessionId, CacheScope>>,
    active: AtomicBool,
}

impl Grace {
    fn change(&self, change: impl FnOnce(&mut BTreeMap<SessionId, CacheScope>)) {
        self.unreclaimed.tell(|sessions| {
            change(sessions);
            self.active.store(!sessions.is_empty(), Ordering::Release);
        });
    }

    pub fn is_active(&self) -> bool {
        self.active.load(Ordering::Acquire)
    }

    /// Only before the service starts to serve.
    pub fn wait_for(&self, session: SessionId, scope: CacheScope) {
        self.change(|sessions| _ = sessions.insert(session, scope));
    }

    pub fn settle(&self, session: SessionId) {
        self.change(|sessions| _ = sessions.remove(&session));
    }

    /// Only for a deposed service, whose calls fail anyway.
    pub fn cancel(&self) {
        self.change(BTreeMap::clear);
    }

    /// Completes when no session other than `except` blocks the bucket.
    pub async fn ended_but_for(&self, except: SessionId, bucket: BucketId) {
        self.unreclaimed.until(|sessions| sessions.iter().all(|(id, scope)| *id == except || !scope.covers(bucket)).then_some(())).await;
    }

    pub async fn ended(&self) {
        self.unreclaimed.until(|sessions| sessions.is_empty().then_some(())).await;
    }
}

/// What a call reads or changes.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    Inode(InodeId),
    /// An inode whose other holders must be recalled.
    Exclusive(InodeId),
    /// A directory and its children.
    Directory(InodeId),
    Bucket(BucketId),
    Command(&'a Command),
}

impl Core {
    pub(crate) async fn pass_grace(&self, asker: Option<SessionId>, subject: Subject<'_>) -> MetaResult<()> {
        self.await_reclaims(asker, subject, |_| true).await
    }

    /// For a call that changes nothing, and gets at most read delegations.
    pub(crate) async fn pass_grace_to_read(&self, asker: SessionId, subject: Subject<'_>) -> MetaResult<()> {
        self.await_reclaims(Some(asker), subject, |scope| !scope.is_read_only()).await
    }

    async fn await_reclaims(&self, asker: Option<SessionId>, subject: Subject<'_>, matters: fn(CacheScope) -> bool) -> MetaResult<()> {
        if !self.grace.is_active() {
            return Ok(());
        }
        let buckets = self.buckets_at_risk(asker, subject)?;
        let blocks = |scope: &CacheScope| matters(*scope) && buckets.iter().any(|bucket| scope.covers(*bucket));
        let _timer = self.metrics.waits.start(crate::metrics::Wait::Grace);
        Box::pin(self.grace.unreclaimed.until(|sessions| (!sessions.values().any(blocks)).then_some(()))).await;
        Ok(())
    }

    fn buckets_at_risk(&self, asker: Option<SessionId>, subject: Subject<'_>) -> MetaResult<Vec<BucketId>> {
        let inodes = match subject {
            Subject::Bucket(bucket) => return Ok(vec![bucket]),
            Subject::Command(Command::Publish(publish)) => return self.buckets_at_risk(asker, Subject::Exclusive(publish.ino)),
            Subject::Command(Command::Truncate { ino, .. } | Command::SetAttr { ino, .. } | Command::SetAttrAs { ino, .. }) => {
                return self.buckets_at_risk(asker, Subject::Exclusive(*ino));
            }
            Subject::Command(command) => {
                let (touched, path) = self.view_applied(|kv| traced(kv, |kv| touches(kv, command)).map(Ok))?;
                touched.iter().map(|touch| touch.ino).chain(path.dirs).collect()
            }
            // A known holder excludes an unreclaimed writer, and a known writer excludes all unreclaimed holders.
            Subject::Inode(ino) if self.grants.lock().table().is_settled(ino, Using::Read, asker) => Vec::new(),
            Subject::Exclusive(ino) if self.grants.lock().table().is_settled(ino, Using::Write, asker) => Vec::new(),
            Subject::Inode(ino) | Subject::Exclusive(ino) | Subject::Directory(ino) => vec![ino],
        };
        self.view_applied(|kv| {
            let mut buckets = Vec::new();
            for ino in inodes {
                buckets.extend(read::getattr(kv, ino)?.map(|attr| attr.bucket));
            }
            Ok(Ok(buckets))
        })
    }
}
