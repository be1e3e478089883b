//! The one place in which deleted files make room in a quota. No call is refused while a closed deleted file still counts.
//!
//! Nothing here estimates what a command needs. The state machine refuses it first, and its own check then runs again.
//! The leader releases the deleted files with a commit.

use crate::service::core::Core;
use crate::service::sessions::grace::Subject;
use crate::service::sessions::session::Session;
use holdfast_meta_core::limits::REAP_ORPHANS_MAX;
use holdfast_meta_core::quota::{self, deletions};
use holdfast_meta_core::read;
use holdfast_objstore_proto::meta::{
    AccountId, Amount, Command, MetaError, MetaResult, Owner, QuotaChange, QuotaShortage, QuotaTarget, QuotaView, Request, WINDOW_BYTES_MIN,
};
use holdfast_objstore_proto::{BucketId, InodeId};
use std::sync::Arc;

/// A mount refuses a call by itself only if less than this is left. A larger one becomes a command.
const WINDOW_MIN: Amount = Amount { bytes: WINDOW_BYTES_MIN, files: 1 };

/// S3 can show the name of a quota. A mount has only an errno.
fn is_s3_request(command: &Command) -> bool {
    use Command as C;
    match command {
        C::PutObject(_) | C::PutObjectWithUmask(..) | C::PutPart { .. } | C::CompleteUpload { .. } | C::CompleteUploadWithUmask { .. } => {
            true
        }
        C::ChangeVersion { change, .. } => !change.is_restore(),
        _ => false,
    }
}

impl Core {
    /// The answer to a request that a quota has refused. The refusal is stored, so no copy of the request can take effect.
    pub(crate) async fn review_refusal(self: &Arc<Self>, session: &Session, request: &Request) -> MetaError {
        // After an error, the next attempt finds out what is wrong.
        let Ok(Some(shortage)) = self.shortage_after_deletions(session, request).await else { return MetaError::quota_has_room() };

        if is_s3_request(&request.command) { MetaError::OverQuota(shortage.to_string()) } else { MetaError::QuotaExceeded }
    }

    async fn shortage_after_deletions(self: &Arc<Self>, session: &Session, request: &Request) -> MetaResult<Option<QuotaShortage>> {
        let (index, now) = (self.log.applied() + 1, self.wall_time());
        let check = || self.view_applied(|kv| quota::shortage(kv, index, now, request).map(Ok));
        let mut exhausted = Vec::new();

        loop {
            let shortage = check()?;
            let Some(QuotaShortage { bucket, .. }) = shortage.filter(QuotaShortage::may_end_with_deletions) else { return Ok(shortage) };

            self.release_deleted(session, bucket, &exhausted).await?;
            match check()? {
                Some(left) if self.has_lingering() && !exhausted.contains(&left.account) => exhausted.push(left.account),
                left => return Ok(left),
            }
        }
    }

    /// The view by which a mount accepts or refuses its calls.
    pub(crate) async fn view_after_deletions(
        self: &Arc<Self>,
        session: &Session,
        bucket: BucketId,
        target: &QuotaTarget,
        owner: Owner,
    ) -> MetaResult<QuotaView> {
        let view = self.quota_view(session, bucket, target, Some(owner))?;
        if !view.lacks_room_beside_deletions(WINDOW_MIN) {
            return Ok(QuotaView { is_reaping: false, ..view });
        }

        Box::pin(self.release_deleted(session, bucket, &[])).await?;
        if self.has_lingering() {
            let view = self.quota_view(session, bucket, target, Some(owner))?;
            let exhausted = view.accounts().filter(|(_, usage)| usage.lacks_room_beside_deletions(WINDOW_MIN));
            Box::pin(self.release_deleted(session, bucket, &Vec::from_iter(exhausted.map(|(account, _)| account)))).await?;
        }
        Ok(QuotaView { is_reaping: false, ..self.quota_view(session, bucket, target, Some(owner))? })
    }

    /// Its cost grows with the reaper's backlog, and with the number of deleted files that are open.
    ///
    /// An eviction loses unsynced changes. A lingering mount therefore gives way only for the accounts that are still `exhausted`
    /// after an earlier call has released the closed files.
    async fn release_deleted(self: &Arc<Self>, session: &Session, bucket: BucketId, exhausted: &[AccountId]) -> MetaResult<()> {
        self.pass_grace(Some(session.id), Subject::Bucket(bucket)).await?;

        let mut after = None;
        loop {
            let page = self.view_applied(|kv| read::orphans(kv, after, REAP_ORPHANS_MAX))?;
            let charged = |accounts: &[AccountId]| self.view_applied(|kv| deletions::charged_among(kv, bucket, accounts, &page).map(Ok));
            let mut inos = charged(&[AccountId::Bucket])?;
            if !exhausted.is_empty() {
                self.displace_keepers(session.id, &charged(exhausted)?).await;
            }

            inos.retain(|ino| !self.is_open_on_a_mount(*ino));
            if !inos.is_empty() {
                self.propose_own(Command::Quota(QuotaChange::Release { inos })).await?;
            }

            if page.len() < REAP_ORPHANS_MAX {
                return Ok(());
            }
            after = page.last().copied();
            tokio::task::yield_now().await;
        }
    }

    /// A download does not count. Its object is gone for its owner, and nobody can add to it.
    fn is_open_on_a_mount(&self, ino: InodeId) -> bool {
        let holders = self.opens.holders(ino);
        let sessions = self.sessions.lock();
        holders.iter().any(|id| sessions.get(id).is_some_and(|session| session.caching))
    }
}
