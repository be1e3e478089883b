//! The leader's part of quotas: the operator's commands and the questions of clients.
//!
//! The leader's memory has only the mounts that have asked lately. After a failover, their first windows are merely larger.

use super::buckets::is_system_name;
use crate::service::Service;
use crate::service::core::Core;
use crate::service::effects::Effect;
use crate::service::sessions::session::Session;
use holdfast_meta_client::QuotaWriters;
use holdfast_meta_core::quota::{self, Account, Paths};
use holdfast_meta_core::{KvRead, StateError, format_level, read};
use holdfast_objstore_base::detach::Detach;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::{AccountId, Command, MetaResult, Name, Owner, ProjectId, QuotaChange, QuotaTarget, QuotaView, Usage};
use holdfast_objstore_proto::meta::{LIVE_ONLY_PATH, Limits, MetaError, QuotaBasis, VersionUsage};
use holdfast_objstore_proto::{BucketId, SessionId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A mount that is adding usage asks at least once a second.
const ASKER_PERIOD_NS: u64 = 2_000_000_000;

/// The mounts that have asked for a window of each quota, in this period and in the one before.
#[derive(Default)]
pub(crate) struct Askers {
    period: u64,
    current: BTreeMap<(BucketId, AccountId), BTreeSet<SessionId>>,
    previous: BTreeMap<(BucketId, AccountId), BTreeSet<SessionId>>,
}

impl Askers {
    /// Returns their number, with `session`.
    fn count(&mut self, account: (BucketId, AccountId), session: SessionId, now_ns: u64) -> u32 {
        let period = now_ns / ASKER_PERIOD_NS;
        if period > self.period {
            let ended = std::mem::take(&mut self.current);
            self.previous = if period == self.period + 1 { ended } else { BTreeMap::new() };
            self.period = period;
        }

        let current = self.current.entry(account).or_default();
        current.insert(session);
        current.len().max(self.previous.get(&account).map_or(0, BTreeSet::len)) as u32
    }
}

/// A quota as the operator sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quota {
    pub bucket: Name,
    /// `/` for the whole bucket.
    pub path: String,
    /// What counts towards the limits.
    pub usage: Usage,
    /// Empty for a directory.
    pub versions: VersionUsage,
    /// False while the files that existed before the quota are being counted.
    pub is_counted: bool,
}

fn describe(kv: &dyn KvRead, paths: &mut Paths, name: Name, row: (BucketId, ProjectId, Account)) -> Result<Quota, StateError> {
    let (bucket, project, account) = row;
    let path = paths.of(kv, bucket, project, account.root)?;
    let versions = versions_in(kv, bucket, project)?;
    Ok(Quota { bucket: name, path, usage: versions.limited_part(account.usage), versions, is_counted: account.is_counted })
}

fn versions_in(kv: &dyn KvRead, bucket: BucketId, project: ProjectId) -> Result<VersionUsage, StateError> {
    if project.is_none() { quota::version_usage(kv, bucket) } else { Ok(VersionUsage::default()) }
}

impl Service {
    /// Changes limits as [`QuotaChange::Set`] does. They hold on every mount when this returns, or else when the tree is counted.
    /// Returns false, and changes nothing, while the bucket itself is being counted.
    pub async fn set_quota(&self, bucket: &Name, path: Name, bytes: Option<u64>, files: Option<u64>) -> MetaResult<bool> {
        let bucket = self.core.bucket(bucket)?.id;
        self.change_if_counted(bucket, QuotaChange::Set { bucket, path, bytes, files }).await
    }

    /// The same for a whole bucket. It also chooses whether the limits count old versions.
    pub async fn set_bucket_quota(&self, bucket: &Name, bytes: Option<u64>, files: Option<u64>, basis: QuotaBasis) -> MetaResult<bool> {
        self.check_quota_basis()?;
        let bucket = self.core.bucket(bucket)?.id;
        self.change_if_counted(bucket, QuotaChange::SetBucket { bucket, bytes, files, basis }).await
    }

    /// Fails unless every voter knows [`QuotaChange::SetBucket`].
    pub fn check_quota_basis(&self) -> MetaResult<()> {
        if self.read(|kv| format_level(kv))? >= FormatLevel::V10 { Ok(()) } else { Err(MetaError::NeedsUpgrade) }
    }

    /// Sets exactly the limits that a promoted replica has received from its source.
    pub async fn adopt_quota(&self, bucket: &Name, path: Name, limits: Limits) -> MetaResult<bool> {
        let (bytes, files) = (limits.bytes.or(Some(0)), limits.files.or(Some(0)));
        if path == LIVE_ONLY_PATH {
            self.set_bucket_quota(bucket, bytes, files, QuotaBasis::LiveOnly).await
        } else {
            self.set_quota(bucket, path, bytes, files).await
        }
    }

    pub(crate) async fn change_if_counted(&self, bucket: BucketId, change: QuotaChange) -> MetaResult<bool> {
        if !self.read(|kv| quota::account(kv, bucket, ProjectId::NONE))?.is_some_and(|account| account.is_counted) {
            return Ok(false);
        }
        self.core.clone().change_quota(bucket, change).await.map(|()| true)
    }

    /// The quota that is set on exactly this path.
    pub fn quota(&self, bucket: &Name, path: &[u8]) -> MetaResult<Option<Quota>> {
        let id = self.core.bucket(bucket)?.id;
        self.read(|kv| match quota::project_at(kv, id, path)? {
            Ok(Some(project)) => {
                let account = quota::account(kv, id, project)?;
                account.map(|account| describe(kv, &mut Paths::default(), bucket.clone(), (id, project, account))).transpose().map(Ok)
            }
            other => Ok(other.map(|_| None)),
        })?
    }

    /// The `max` fullest quotas of one bucket or of all, in the order of their names.
    pub fn quotas(&self, bucket: Option<&Name>, max: usize) -> MetaResult<Vec<Quota>> {
        let only = bucket.map(|name| self.core.bucket(name)).transpose()?.map(|bucket| bucket.id);
        self.core.view_applied(|kv| {
            let mut accounts = Vec::new();
            for row @ (bucket, project, account) in quota::accounts(kv, only)? {
                if account.usage.limits.is_set() {
                    accounts.push((versions_in(kv, bucket, project)?.limited_part(account.usage).fullness(), row));
                }
            }
            accounts.sort_by(|a, b| b.0.total_cmp(&a.0));
            accounts.truncate(max);
            let buckets = if accounts.is_empty() { Vec::new() } else { read::buckets(kv)?.unwrap_or_default() };
            let names: BTreeMap<_, _> = buckets.into_iter().filter(|b| !is_system_name(&b.name)).map(|b| (b.id, b.name)).collect();
            let mut paths = Paths::default();
            let named = accounts.into_iter().filter_map(|(_, row)| Some(describe(kv, &mut paths, names.get(&row.0)?.clone(), row)));
            let mut quotas = named.collect::<Result<Vec<_>, _>>()?;
            quotas.sort_by(|a, b| (&a.bucket, &a.path).cmp(&(&b.bucket, &b.path)));
            Ok(Ok(quotas))
        })
    }

    /// Checks the applied state like `admin meta check`, which includes a recount. No command is applied meanwhile, so it is for tests.
    pub fn check(&self) -> MetaResult<Vec<String>> {
        self.core.view_applied(|kv| Ok(Ok(holdfast_meta_core::check(kv))))
    }

    /// The committed usage of a bucket. `None` while it is being counted.
    pub fn usage(&self, bucket: BucketId) -> Option<Usage> {
        let account = self.core.state.view(|kv| quota::account(kv, bucket, ProjectId::NONE)).ok()??;
        account.is_counted.then_some(account.usage)
    }
}

impl Core {
    /// Commits the change while the bucket has no write delegation. Each mount learns of it with its next one.
    pub(crate) async fn change_quota(self: Arc<Self>, bucket: BucketId, change: QuotaChange) -> MetaResult<()> {
        // Detached, because the bucket must stay frozen until the command has an outcome.
        let runtime = self.runtime.clone();
        let commit = async move {
            let _frozen = self.freeze(bucket).await?;
            let reply = self.propose_own(Command::Quota(change)).await;
            self.effects.publish(Effect::AccountsChanged);
            reply.map(drop)
        };
        Detach::begin(&runtime, commit).await
    }

    /// It needs no read lease: what a mount can add on the strength of an old answer is bounded, and it must commit that to add more.
    pub(crate) fn quota_view(
        &self,
        session: &Session,
        bucket: BucketId,
        target: &QuotaTarget,
        owner: Option<Owner>,
    ) -> MetaResult<QuotaView> {
        self.admits(session)?;
        // The usage is read last, so that it includes the work of a reaper that has just finished.
        let is_reaping = self.effects.orphans.queued() > 0;
        let view = self.view_applied(|kv| quota::view_for(kv, bucket, target, owner).map(Ok))?;
        Ok(QuotaView { is_reaping, ..view })
    }

    pub(crate) async fn quota_window(
        self: &Arc<Self>,
        session: &Session,
        bucket: BucketId,
        target: &QuotaTarget,
        owner: Owner,
    ) -> MetaResult<(QuotaView, QuotaWriters)> {
        let view = self.view_after_deletions(session, bucket, target, owner).await?;
        let mut writers = QuotaWriters::default();
        for (account, _) in view.accounts().filter(|(_, usage)| usage.limits.is_set()) {
            *writers.of(account) = self.quota_askers.lock().count((bucket, account), session.id, self.now_ns());
        }
        Ok((view, writers))
    }
}
