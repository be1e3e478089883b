//! The steps of `holdfast versions restore`, and the requests of a mount's users.

use crate::service::Service;
use crate::service::core::Core;
use crate::service::sessions::local::Local;
use crate::service::sessions::session::Session;
use futures::{StreamExt, stream};
use holdfast_meta_client::{Meta, NoEvents};
use holdfast_meta_core::read::{self, Births, Deletions, HistoryQuery};
use holdfast_objstore_proto::caller::Origin;
use holdfast_objstore_proto::meta::{
    Command, Fate, HistoryEntry, HistoryPage, Kind, MetaError, MetaResult, Name, RestoreTarget, TimeNs, USER_GROUPS_MAX, UserQuery,
    VersionChange, VersionRestore,
};
use holdfast_objstore_proto::{SessionId, sentences};
use std::sync::Arc;

/// Files that are restored at once, so that they share their flushes.
const RESTORES_AT_ONCE: usize = 64;

impl Service {
    /// Returns the versions of the page that the tree lacked, each with its fate.
    pub async fn restore_history(&self, query: &HistoryQuery<'_>, how: VersionRestore) -> MetaResult<HistoryPage> {
        self.core.catch_up(query.bucket, &query.cursor).await?;
        self.core.restore_page(query.clone(), how, Origin::default()).await
    }
}

impl Core {
    /// One page for a user of the session's mount. It runs on the service's own thread, as an administrator's request does.
    pub(crate) async fn history_for(self: &Arc<Self>, session: &Session, query: UserQuery) -> MetaResult<HistoryPage> {
        self.admits(session)?;
        if query.user.groups.len() > USER_GROUPS_MAX {
            return Err(MetaError::Invalid(format!("a user has at most {USER_GROUPS_MAX} groups")));
        }
        let origin = self.origin_of(session)?;
        self.runtime.spawn(self.clone().answer_user(session.id, origin, query)).await.unwrap_or(Err(MetaError::NotLeader))
    }

    async fn answer_user(self: Arc<Self>, mount: SessionId, origin: Origin, query: UserQuery) -> MetaResult<HistoryPage> {
        let UserQuery { bucket, user, request, cursor } = query;
        if request.restore.is_some() {
            self.catch_up(bucket, &cursor).await?;
        } else if cursor.key.is_empty() && self.is_tree_with_versions(bucket)? {
            Box::pin(self.commit_mount(bucket, mount)).await?;
        }

        let top = self.view(|kv| read::path_of_directory(kv, bucket, user.top))?;
        let prefix = if top.is_empty() { Vec::new() } else { [&top[..], b"/"].concat() };
        let path = if request.path.is_empty() { top.to_vec() } else { [&prefix[..], &request.path[..]].concat() };
        let query = HistoryQuery { bucket, path: &path, cursor, user: Some(&user) };
        let (mut entries, next) = match request.restore {
            Some(how) => self.restore_page(query, how, origin).await?,
            None => self.view(|kv| read::history(kv, &query, self.wall_time()))?,
        };
        for entry in &mut entries {
            entry.path = Name::copy_from_slice(entry.path.strip_prefix(&prefix[..]).unwrap_or_default());
            entry.key = Name::new();
            entry.caller = entry.caller.take().map(|caller| caller.actor.into());
        }
        Ok((entries, next))
    }

    async fn restore_page(self: &Arc<Self>, mut query: HistoryQuery<'_>, how: VersionRestore, origin: Origin) -> MetaResult<HistoryPage> {
        if let RestoreTarget::Copy { version, into } = how.target {
            // A dry run has passed no check for writing.
            if how.is_dry_run {
                return Err(MetaError::Invalid("a copy has no dry run".into()));
            }
            return Ok((vec![Box::pin(self.copy_version(&query, version, into)).await?], None));
        }

        if query.cursor.key.is_empty() {
            self.complete_moves(query.bucket, query.path).await?;
            query.cursor.began = self.wall_time();
            query.cursor.below = self.view(|kv| read::next_sequence(kv, query.bucket).map(Ok))?;
            if how.target == RestoreTarget::Last {
                query.cursor.deletion = self.latest_deletion(query.clone()).await?;
            }
        }

        let (mut page, next) = self.plan_page(&query, how).await?;
        if how.is_dry_run || !page.iter().any(returns) {
            return Ok((page, next));
        }

        let local = Local { core: self.clone(), session: self.connect("restore", false, Arc::new(NoEvents)).await? };
        local.session.origin.get_or_init(|| origin);
        let mut result = Ok(());

        // A directory returns before what is below it.
        for group in page.split_inclusive_mut(|entry| entry.kind == Some(Kind::Dir)) {
            let restores = Vec::from_iter(group.iter_mut().map(|entry| restore(&local, &query, entry, how.overwrites)));
            let results: Vec<_> = stream::iter(restores).buffer_unordered(RESTORES_AT_ONCE).collect().await;
            result = results.into_iter().collect();
            if result.is_err() {
                break;
            }
        }

        local.close_session().await;
        result.map(|()| (page, next))
    }

    async fn plan_page(&self, query: &HistoryQuery<'_>, how: VersionRestore) -> MetaResult<HistoryPage> {
        let mut births = self.births.lock().take_if(|births| births.is_for(query, how));
        loop {
            if let Some(page) = self.view(|kv| read::plan_restore(kv, query, how, births.as_ref(), self.wall_time()))? {
                if births.is_some() && page.1.is_some() {
                    *self.births.lock() = births;
                }
                return Ok(page);
            }

            let births = births.insert(Births::new(query, how));
            while self.view(|kv| read::survey_births(kv, births))? {
                tokio::task::yield_now().await;
            }
        }
    }

    async fn latest_deletion(&self, mut query: HistoryQuery<'_>) -> MetaResult<Option<(TimeNs, TimeNs)>> {
        let mut deletions = Deletions::default();
        while let Some(next) = self.view(|kv| read::survey_deletions(kv, &query, &mut deletions, self.wall_time()))? {
            query.cursor = next;
            tokio::task::yield_now().await;
        }
        Ok(deletions.latest())
    }
}

fn returns(entry: &HistoryEntry) -> bool {
    matches!(entry.fate, Some(Fate::Restored | Fate::Overwritten))
}

async fn restore(meta: &Local, query: &HistoryQuery<'_>, entry: &mut HistoryEntry, overwrites: bool) -> MetaResult<()> {
    if !returns(entry) {
        return Ok(());
    }
    let began = query.cursor.began;
    let change = match query.user {
        Some(user) => VersionChange::RestoreAs { overwrites, began, user: Box::new(user.clone()) },
        None => VersionChange::Restore { overwrites, began },
    };
    let command = Command::ChangeVersion { bucket: query.bucket, key: entry.key.clone(), version: Some(entry.id), change };
    (entry.fate, entry.reason) = match meta.submit(command).await {
        Err(MetaError::Exists | MetaError::NoSuchVersion) => (Some(Fate::Blocked), None),
        // A conflict can name a path from the bucket's root.
        Err(MetaError::KeyConflict(why)) => {
            (Some(Fate::Skipped), Some(why).filter(|why| query.user.is_none() || !sentences::conflict_names_path(why)))
        }
        Err(error @ MetaError::QuotaExceeded) => (Some(Fate::Skipped), Some(error.to_string())),
        result => return result.map(drop),
    };
    Ok(())
}
