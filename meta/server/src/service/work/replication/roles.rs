//! The checks before a bucket changes its role. They ask the other site, and keep its newer writes from being discarded.
//!
//! No clock orders the two sites. Of two that have both taken writes, the *later primary* is the one whose promotion has replaced the
//! other's. If their numbers do not tell, it is the one that has received their newest common point, and was promoted after that.

use super::source::BASES_MAX;
use super::wire::{SiteRole, Standing, inspect};
use super::{Site, sentence, stopped};
use crate::Service;
use holdfast_meta_core::read;
use holdfast_meta_core::replication::{self, Goal, Point, Promotions, Role};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{MetaError, MetaResult, Name};
use holdfast_objstore_proto::replication::{PointId, ReplicaConfig};
use std::time::Duration;

/// A promotion goes on without a source that has not answered by then.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const TOKEN_IN_USE: &str = "another replica uses this token; create one for this replica with `holdfast token create --replica`";

impl Site {
    /// Whether following a source from `common` would undo writes that this bucket took after its promotion.
    pub(super) fn is_later_primary(&self, common: &Point, source: &Promotions) -> MetaResult<bool> {
        // An unsent point with later writes stems from an earlier demotion.
        let was_promoted = matches!(common.role, Role::Received | Role::Unsent);
        let is_later = self.promotions(common.snapshot.bucket)?.is_later_than(source).unwrap_or(was_promoted);
        Ok(is_later && self.has_writes_since(common)?)
    }

    pub(super) fn promotions(&self, bucket: BucketId) -> MetaResult<Promotions> {
        self.ctx.view_applied(|kv| replication::promotions(kv, bucket).map(Ok))
    }

    fn has_writes_since(&self, point: &Point) -> MetaResult<bool> {
        let shown = self.ctx.view_applied(|kv| replication::shown(kv, point.snapshot.bucket).map(Ok))?;
        self.ctx.view_applied(|kv| replication::files_changed(kv, point, shown.as_ref()).map(Ok))
    }

    fn recent_points(&self, bucket: BucketId) -> MetaResult<Vec<Point>> {
        self.ctx.view_applied(|kv| replication::newest_points(kv, bucket, BASES_MAX).map(Ok))
    }

    async fn standing_of(&self, config: &ReplicaConfig, points: &[Point]) -> MetaResult<Standing> {
        inspect(&*self.connect_source(config).await?, points.iter().map(|point| point.id).collect()).await
    }
}

impl Service {
    /// Refuses a promotion that would leave newer writes of a demoted source behind. Returns warnings.
    pub async fn check_promotion(&self, bucket: &Name) -> MetaResult<Vec<String>> {
        let id = self.bucket(bucket)?.id;
        let replica = self.work.site.replica(id)?;
        let points = self.work.site.recent_points(id)?;
        let answer = match tokio::time::timeout(ANSWER_TIMEOUT, self.work.site.standing_of(&replica.config, &points)).await {
            Ok(answer) => answer.map_err(sentence),
            Err(_) => Err("it does not answer".into()),
        };

        let refuse = || {
            stopped(
                "the other site has newer writes that this bucket lacks; run `holdfast replica sync` first, or promote the other site. \
                 --force promotes this bucket without them",
            )
        };
        let source = match answer {
            Ok(source) => source,
            Err(why) => {
                // A demoted bucket begins a round only after the other site was promoted.
                let shown = self.read(|kv| replication::shown(kv, id))?;
                let has_rolled_back = shown.is_some_and(|shown| shown.snapshot.number != replica.base);
                let has_begun = has_rolled_back || self.read(|kv| replication::round(kv, id))?.is_some();

                // A source that refuses the token, or has other keys, is still running.
                let warning = format!("the source was not checked for newer writes, and may still take more ({why})");
                return if replica.is_demoted && has_begun { refuse() } else { Ok(vec![warning]) };
            }
        };

        let common = points.iter().find(|point| Some(point.id) == source.common);
        let is_later = |common| self.work.site.is_later_primary(common, &source.promotions.0);
        if !source.has_changed || (replica.is_demoted && common.map_or(Ok(false), is_later)?) {
            return Ok(Vec::new());
        }
        match source.role {
            SiteRole::Primary if !replica.is_demoted => {
                Ok(vec!["the source still takes writes, and has changes that this bucket lacks; a planned switch loses none".into()])
            }
            SiteRole::Replica if !replica.is_demoted => Ok(vec!["the source is a replica too, and is at another snapshot".into()]),
            _ => refuse(),
        }
    }

    /// Refuses to follow a source that this bucket has replaced as the primary, and that lacks its writes.
    pub async fn check_demotion(&self, bucket: &Name, config: &ReplicaConfig) -> MetaResult<()> {
        let id = self.bucket(bucket)?.id;
        if self.read(|kv| replication::shown(kv, id))?.is_some() {
            return Ok(());
        }

        let points = self.work.site.recent_points(id)?;
        let source = self.work.site.standing_of(config, &points).await?;
        if source.role != SiteRole::Primary || self.work.site.promotions(id)?.is_later_than(&source.promotions.0) == Some(false) {
            return Ok(());
        }

        // The mounts commit what they have queued.
        drop(self.work.site.clients.freeze(id).await?);
        // A bucket that has undone its demotion was promoted at a point of its own, which the other site may never have received.
        let base = self.read(|kv| replication::replica(kv, id))?.map(|replica| replica.base);
        let promoted_at = points.iter().find(|point| Some(point.snapshot.number) == base);
        let is_later = |common: &Point| -> MetaResult<bool> {
            let since_common = promoted_at.filter(|point| point.snapshot.number >= common.snapshot.number);
            Ok(self.work.site.is_later_primary(common, &source.promotions.0)?
                || since_common.map_or(Ok(false), |point| self.work.site.has_writes_since(point))?)
        };

        match points.iter().find(|point| Some(point.id) == source.common) {
            Some(common) if is_later(common)? => stopped(
                "the other site is an older primary, and lacks the writes since this bucket's promotion; demote that site first. \
                 --force follows it anyway, and leaves those writes only in a snapshot",
            ),
            _ => Ok(()),
        }
    }

    /// Refuses the token of another replica, whose points this bucket's rounds would unpin. The bucket need not exist.
    pub async fn check_token(&self, bucket: &Name, config: &ReplicaConfig) -> MetaResult<()> {
        let id = match self.bucket(bucket) {
            Err(MetaError::NoSuchBucket) => None,
            found => Some(found?.id),
        };
        let points = id.map_or(Ok(Vec::new()), |id| self.work.site.recent_points(id))?;
        let source = self.work.site.standing_of(config, &points).await?;
        let round = id.map_or(Ok(None), |id| self.read(|kv| replication::round(kv, id)))?;
        let is_own = |pinned: &PointId| {
            points.iter().any(|point| point.id == *pinned)
                || round.as_ref().is_some_and(|round| matches!(round.goal, Goal::Pull { point, .. } if point == *pinned))
        };
        let is_foreign = !source.pinned.is_empty() && !source.pinned.iter().any(is_own);
        // A bucket that was recovered from older metadata does not know its own pins either. The source then has none of its points.
        if is_foreign && (source.common.is_some() || self.may_become_replica(id)?) { stopped(TOKEN_IN_USE) } else { Ok(()) }
    }

    /// Whether the bucket is absent, or is empty and has never been a replica.
    fn may_become_replica(&self, bucket: Option<BucketId>) -> MetaResult<bool> {
        let Some(id) = bucket else { return Ok(true) };
        let root = self.read(|kv| read::bucket_by_id(kv, id))?.ok_or(MetaError::NoSuchBucket)?.root;
        Ok(self.read(|kv| replication::replica(kv, id))?.is_none() && self.ctx.view(|kv| read::getattr(kv, root))?.size == 0)
    }
}
