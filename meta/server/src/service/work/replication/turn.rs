//! One turn of a replica. Each step follows from the stored rows, so a turn continues wherever an earlier one has ended.

use super::super::writer::Writer;
use super::roles::TOKEN_IN_USE;
use super::source::BASES_MAX;
use super::wire::{Answer, Begin, CALL_TIMEOUT, OfferNotes, Points, Reply, Request, SiteRole, ask, digest, inspect, malformed};
use super::{Site, Source, stopped, verify};
use crate::service::effects::Effect;
use holdfast_meta_core::replication::{self, Comparison, Goal, Point, Replica, Role, Round, Stage};
use holdfast_objstore_proto::access::S3Change;
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult};
use holdfast_objstore_proto::replication::{Asked, Content, PointId, ReceivedPage, Record, ReplicationChange};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use holdfast_objstore_proto::{BucketId, SessionEpoch, SessionId, StripeId, sentences};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard, OnceCell};
use tokio::time::Instant;

/// After this time a turn starts no further page, and other replicas get theirs.
pub(super) const TURN: Duration = Duration::from_secs(60);
const NO_COMMON_POINT: &str = "the source has no snapshot in common with this replica: its bucket was recreated or restored, or the token \
                               was revoked; if the source is right, run `holdfast replica sync --resync`";
const OLDER_PRIMARY: &str = "the source is an older primary, and lacks the writes since this bucket's promotion; promote this bucket \
                             again and demote the source. If the source is right, run `holdfast replica sync --resync`";
/// How long a round that has started again waits for the space of the abandoned one.
const RECLAMATION: Duration = Duration::from_secs(15);

pub(super) struct Turn {
    pub site: Arc<Site>,
    pub bucket: BucketId,
    /// The number of replicas that share the memory for pages.
    pub concurrent: usize,
    pub started: Instant,
    source: OnceCell<Arc<dyn Source>>,
    writer: Mutex<Option<Writer>>,
    /// When the turn abandoned a round.
    restarted: OnceLock<Instant>,
    /// The last pull ended because this cluster could not write a page.
    pub has_failed_write: AtomicBool,
}

/// A paused replica still runs the rounds that an operator asks for.
pub(super) fn needs_round(site: &Site, replica: &Replica) -> MetaResult<bool> {
    let asked = *site.slot(replica.bucket).asked.lock();
    let last = replica.synced.map(|synced| asked.unwrap_or(synced.at));
    let is_recent = last.is_some_and(|at| (0..replica.config.every_ns).contains(&site.ctx.wall_time().saturating_sub(at)));
    let is_under_way = site.ctx.view_applied(|kv| replication::round(kv, replica.bucket).map(Ok))?.is_some();
    Ok(replica.has_request() || replica.unconfirmed.is_some() || !replica.config.is_paused && (is_under_way || !is_recent))
}

impl Turn {
    pub fn new(site: Arc<Site>, bucket: BucketId, concurrent: usize) -> Turn {
        Turn {
            site,
            bucket,
            concurrent,
            started: Instant::now(),
            source: OnceCell::new(),
            writer: Mutex::default(),
            restarted: OnceLock::new(),
            has_failed_write: AtomicBool::new(false),
        }
    }

    pub async fn run(&self) -> MetaResult<()> {
        if needs_round(&self.site, &self.site.replica(self.bucket)?)? {
            while !self.step().await? {
                if self.started.elapsed() >= TURN {
                    return Ok(());
                }
                tokio::task::yield_now().await;
            }
        }
        if verify::is_due(&self.site, &self.site.replica(self.bucket)?) { self.verify().await } else { Ok(()) }
    }

    /// Reconciliation deletes the stripes that the session has written and not committed.
    pub async fn close(self) {
        let writer = self.writer.lock().await.take();
        if let Some(writer) = writer {
            writer.close(&self.site.ctx).await;
        }
        self.reclaim();
    }

    fn reclaim(&self) {
        self.site.ctx.effects().orphans.look_at_all();
        self.site.ctx.publish(Effect::StripesRetired);
    }

    /// Returns whether the replica is up to date.
    async fn step(&self) -> MetaResult<bool> {
        let (replica, shown) = (self.site.replica(self.bucket)?, self.shown()?);
        if let Some(summary) = &replica.unconfirmed {
            self.hold_before_damage(&replica).await?;
            self.renew_holds().await?;
            // The source keeps the old base until a recovered replica would have the new point.
            self.site.roots.publish_recovery_root().await?;
            // The next round releases it too.
            let _ = async { ask(&*self.source().await?, &Request::Release(shown.id)).await }.await;
            return self.change(ReplicationChange::Confirm(summary.asked)).await.map(|()| true);
        }

        let Some(round) = self.round()? else { return self.begin(&replica, &shown).await };
        let abandon = ReplicationChange::RollBack { to: shown.snapshot.number };
        match (round.goal, &round.stage) {
            (Goal::RollBack { to, .. }, _) if to == shown.snapshot.number => self.local_step(&round).await?,
            // Any other rollback of a bucket that was not demoted belongs to a promotion that has failed.
            (Goal::RollBack { .. }, _) if !replica.is_demoted => self.change(abandon).await?,
            _ if replica.needs_resync => self.change(abandon).await?,
            (Goal::Pull { point, base, .. }, stage) => {
                let outcome = match stage {
                    Stage::Records(cursor) => self.pull(&replica, round.number, Points { base, point }, cursor.clone()).await,
                    _ => self.local_step(&round).await,
                };
                if let Err(error) = outcome {
                    self.handle_failure(&replica, &shown, error).await?;
                }
            }
            _ => self.local_step(&round).await?,
        }

        Ok(false)
    }

    /// Abandons a round whose point is the obstacle. Any other round keeps its pages, and fails with `error`.
    async fn handle_failure(&self, replica: &Replica, shown: &Point, error: MetaError) -> MetaResult<()> {
        let Some(round @ Round { goal: Goal::Pull { base, .. }, .. }) = self.round()? else { return Err(error) };
        if error == MetaError::NoSpace && self.restarted.get().is_some_and(|at| at.elapsed() < RECLAMATION) {
            self.reclaim();
            tokio::time::sleep(Duration::from_secs(1)).await;
            return Ok(());
        }
        if error != MetaError::Stale && !self.may_new_point_help(replica, shown, &round, &error).await.unwrap_or(false) {
            return Err(error);
        }
        if base.is_none() && shown.role != Role::Empty {
            self.change(ReplicationChange::RequestRound { is_resync: true }).await?;
        }
        self.change(ReplicationChange::RollBack { to: shown.snapshot.number }).await?;
        *self.site.slot(self.bucket).asked.lock() = None;
        match self.restarted.set(Instant::now()) {
            Ok(()) => Ok(()),
            Err(_) if error == MetaError::Stale => {
                stopped("the source has lost the snapshot that was being copied, so the sync starts again")
            }
            Err(_) => Err(error),
        }
    }

    /// A new point costs the round's progress. It is taken if the source has shrunk enough, or has changed and an operator has asked.
    async fn may_new_point_help(&self, replica: &Replica, shown: &Point, round: &Round, error: &MetaError) -> MetaResult<bool> {
        let Goal::Pull { point, contents, asked, .. } = round.goal else { return Ok(false) };
        let lacks_space = match error {
            MetaError::NoSpace | MetaError::QuotaExceeded => true,
            MetaError::Invalid(_) if self.has_failed_write.swap(false, Ordering::Relaxed) => true,
            MetaError::Invalid(why) if sentences::is_unreadable_file(why) => false,
            _ => return Ok(false),
        };
        let is_requested = replica.has_request() && replica.requests > asked.request;
        let source = inspect(&*self.source().await?, vec![point]).await?;
        let has_shrunk = contents.zip(source.contents).is_some_and(|(then, now)| {
            let growth = now.bytes.saturating_sub(shown.contents.map_or(0, |contents| contents.bytes));
            let may_fit = growth <= round.traffic.data_bytes + u64::from(STRIPE_BYTES_MAX);
            may_fit && (now.bytes < then.bytes || (*error == MetaError::QuotaExceeded && now.files < then.files))
        });
        Ok(source.has_changed && (is_requested || (lacks_space && has_shrunk)))
    }

    /// The id for the source's next point. Until its first round begins, a replica marks the ids, and so recognises its own pins.
    async fn next_point(&self, replica: &Replica, shown: &Point) -> MetaResult<PointId> {
        let random = self.site.sources()?.new_point();
        if shown.role != Role::Empty || replica.rounds > 0 {
            return Ok(random);
        }
        let mark = shown.id.0;
        // A source that is a replica pins points with other ids.
        let source = inspect(&*self.source().await?, Vec::new()).await?;
        if source.role == SiteRole::Primary && !source.pinned.is_empty() && source.pinned.iter().all(|pinned| pinned.1 != mark) {
            return stopped(TOKEN_IN_USE);
        }
        Ok(PointId(random.0, mark))
    }

    async fn begin(&self, replica: &Replica, shown: &Point) -> MetaResult<bool> {
        let (site, bucket) = (&self.site, self.bucket);

        let bases = match shown.role {
            Role::Empty => Vec::new(),
            _ if replica.is_demoted => site.ctx.view_applied(|kv| replication::newest_points(kv, bucket, BASES_MAX).map(Ok))?,
            // An older base would let a restored source take the replica back in time unnoticed.
            _ => vec![shown.clone()],
        };
        let settings = site.ctx.view_applied(|kv| replication::received_settings(kv, &shown.snapshot))?;
        let begin = Begin {
            point: self.next_point(replica, shown).await?,
            bases: bases.iter().map(|base| base.id).collect(),
            settings: (!replica.is_demoted && !replica.needs_resync && !bases.is_empty()).then(|| digest(&settings, &[])),
            needs_primary: replica.is_demoted,
        };

        let source = self.source().await?;
        // A replaced leader must not move the pins of its successor.
        site.ctx.may_read()?;
        let started = site.ctx.wall_time();
        // A resync names its bases too. The source then keeps their common point until the new one is complete, for a failback.
        let mut answer = ask(&*source, &Request::Begin(begin.clone())).await;
        if replica.needs_resync && matches!(answer, Err(MetaError::Stale)) {
            answer = ask(&*source, &Request::Begin(Begin { bases: Vec::new(), ..begin })).await;
        }

        let (mut offer, OfferNotes { age, promotions }) = match answer {
            Ok(Answer { reply: Reply::Offer(offer), data, .. }) => (*offer, OfferNotes::decode(&data)),
            Ok(Answer { reply: Reply::NotPrimary, .. }) => return stopped("the source is a replica too; promote one of the two"),
            Ok(_) => return malformed(),
            Err(MetaError::Stale) => return stopped(NO_COMMON_POINT),
            Err(error) => return Err(error),
        };
        if replica.needs_resync {
            offer.base = None;
        }
        let base = bases.iter().find(|base| Some(base.id) == offer.base);
        if base.map(|base| base.id) != offer.base {
            return malformed();
        }

        if let Some(base) = base.filter(|base| replica.is_demoted && base.id != shown.id) {
            if site.is_later_primary(base, &promotions)? {
                return stopped(OLDER_PRIMARY);
            }
            // The end of a failback drops every pin that covers its base.
            self.renew_holds().await?;
        }

        self.copy_keys(&*source).await?;
        self.follow_promotion(promotions.own).await?;

        let asked = Asked { at: started - age.min(started).max(0), request: replica.requests };
        let is_current = base.is_some() && offer.point == shown.id;
        match base.map(|base| base.snapshot.number) {
            Some(to) if to != replica.base => return self.change(ReplicationChange::RollBack { to }).await.map(|()| false),
            _ if is_current => self.change(ReplicationChange::Confirm(asked)).await?,
            _ => self.change(ReplicationChange::Begin { offer, asked }).await?,
        }

        *site.slot(bucket).asked.lock() = Some(started);
        Ok(is_current)
    }

    async fn follow_promotion(&self, number: Option<u64>) -> MetaResult<()> {
        if self.site.promotions(self.bucket)?.followed != number {
            self.change(ReplicationChange::Follow(number)).await?;
        }
        Ok(())
    }

    /// It runs before the round is stored, so a complete round never has older keys than data.
    async fn copy_keys(&self, source: &dyn Source) -> MetaResult<()> {
        let stored = self.site.ctx.view_applied(|kv| replication::copied_keys(kv, self.bucket).map(Ok))?;
        let answer = tokio::time::timeout(CALL_TIMEOUT, source.keys(stored.clone())).await;
        let answer = answer.unwrap_or_else(|_| Err("it does not answer".into()));
        let current = answer.or_else(|why| stopped(format!("cannot copy the source's S3 keys: {why:.500}")))?;
        if current != stored {
            self.site.ctx.propose_own(Command::S3(S3Change::CopyKeys(self.bucket, current))).await?;
        }
        Ok(())
    }

    /// A step that needs no source. A rollback shares the data of its point, so it works in a full cluster.
    pub async fn local_step(&self, round: &Round) -> MetaResult<()> {
        let (Goal::RollBack { from, to }, Stage::Records(cursor)) = (round.goal, &round.stage) else {
            return self.change(ReplicationChange::Advance).await;
        };
        let comparison = Comparison { base: Some(self.point(from)?.snapshot), point: self.point(to)?.snapshot };
        let page = self.site.ctx.view(|kv| comparison.page(kv, cursor))?;
        let shared = |record: &Record| match record {
            Record::Chunk { source, .. } => Some(Content::Shared(comparison.point.tag().inode(*source))),
            _ => None,
        };
        let contents = page.records.iter().filter_map(shared).collect();
        self.commit(ReceivedPage { round: round.number, records: page.records, contents, next: page.next, ..Default::default() }).await
    }

    pub async fn commit(&self, page: ReceivedPage) -> MetaResult<()> {
        loop {
            let Some(Round { stage: Stage::Records(cursor), pages: index, .. }) = self.round()? else { return Err(MetaError::NotFound) };
            let records = self.site.ctx.view_applied(|kv| replication::excess(kv, self.bucket, &page.records))?;
            if records.is_empty() {
                return self.receive(ReceivedPage { index, ..page }).await;
            }
            self.receive(ReceivedPage { round: page.round, index, records, next: Some(cursor), ..Default::default() }).await?;
        }
    }

    /// Only the session that has written a stripe can publish it.
    async fn receive(&self, page: ReceivedPage) -> MetaResult<()> {
        if page.stripe.is_none() {
            return self.change(ReplicationChange::Receive(page)).await;
        }
        drop(self.site.ctx.state().room().await);
        let command = Command::Replication(self.bucket, Box::new(ReplicationChange::Receive(page)));
        self.writer().await?.run(&self.site.ctx, command).await.map(drop)
    }

    /// The first of `count` consecutive ids, and their session.
    pub async fn stripe_ids(&self, count: u64) -> MetaResult<(StripeId, SessionId, SessionEpoch)> {
        let mut writer = self.writer().await?;
        Ok((writer.stripes(&self.site.ctx, count).await?, writer.id, writer.epoch))
    }

    async fn writer(&self) -> MetaResult<MappedMutexGuard<'_, Writer>> {
        let mut slot = self.writer.lock().await;
        let writer = match slot.take() {
            Some(writer) => writer,
            None => Writer::open(&self.site.ctx, "replicator").await?,
        };
        Ok(MutexGuard::map(slot, |slot| slot.insert(writer)))
    }

    pub async fn change(&self, change: ReplicationChange) -> MetaResult<()> {
        drop(self.site.ctx.state().room().await);
        tokio::task::yield_now().await;
        self.site.change_replication(self.bucket, change).await
    }

    pub async fn source(&self) -> MetaResult<Arc<dyn Source>> {
        let connect = || async { self.site.connect_source(&self.site.replica(self.bucket)?.config).await };
        self.source.get_or_try_init(connect).await.cloned()
    }

    pub fn round(&self) -> MetaResult<Option<Round>> {
        self.site.ctx.view_applied(|kv| replication::round(kv, self.bucket).map(Ok))
    }

    pub fn shown(&self) -> MetaResult<Point> {
        self.site.ctx.view_applied(|kv| Ok(replication::shown(kv, self.bucket)?.ok_or(MetaError::NotFound)))
    }

    pub fn point(&self, number: u64) -> MetaResult<Point> {
        self.site.ctx.view_applied(|kv| Ok(replication::point(kv, self.bucket, number)?.ok_or(MetaError::NotFound)))
    }
}
