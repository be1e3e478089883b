//! The quotas that apply to one user at one place, for `holdfast quota show`.

use super::target_of;
use crate::names::Names;
use crate::types::{Caller, NodeId, Result};
use holdfast_meta_client::rules;
use holdfast_objstore_proto::meta::{AccountId, Owner, QuotaOwner, Usage, VersionUsage};
use std::collections::{BTreeMap, BTreeSet};

impl Names {
    /// The caller's own usage if the bucket counts it, and each quota that can stop the caller at `node`.
    /// Those are the bucket's, the directory's, and those of `groups` and of the group that a new file would get there.
    pub async fn quotas_of(&self, caller: Caller, groups: &[u32], node: NodeId) -> Result<Vec<(AccountId, Usage)>> {
        self.tables.metrics().vfs_ops.inc();
        let inode = self.tables.inode(node)?;
        let attr = self.delegations.current_attr(&inode).await?;
        let inherited = rules::new_owner(&attr, Owner { uid: caller.uid, gid: caller.gid }).gid;

        let s = self.delegations.session().await?;
        let own = AccountId::Owner(QuotaOwner::User(caller.uid));
        // During an outage, the committed usage is still worth showing.
        let _ = self.commit_acknowledged(&s, own).await;

        let mut found = BTreeMap::new();
        for gid in BTreeSet::from_iter(groups.iter().copied().chain([caller.gid, inherited])) {
            let asked = s.meta.quota(self.tables.bucket.id, target_of(&inode), Some(Owner { uid: caller.uid, gid })).await;
            let view = asked.map_err(|e| self.delegations.meta_error(&s, e))?;
            found.extend(view.accounts().filter(|(id, usage)| *id == own || usage.limits.is_set()));
            if view.owners.is_none() {
                break;
            }
        }
        Ok(found.into_iter().collect())
    }

    /// It only explains the bucket's quota, so it is empty if the leader cannot tell.
    pub async fn version_usage(&self) -> VersionUsage {
        let s = self.tables.current_session();
        s.meta.version_usage(self.tables.bucket.id).await.unwrap_or_default()
    }
}
