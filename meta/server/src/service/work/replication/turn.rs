//! One turn of a replica. Each step follows from the stored rows, so a turn continues wherever an earlier one has ended.

use super::super::super::core::Core;
use super::super::retention::now;
use super::super::writer::Writer;
use super::source::BASES_MAX;
use super::wire::{Begin, Points, Reply, Request, ask, digest, malformed};
use super::{Source, stopped, verify};
use holdfast_meta_core::replication::{self, Comparison, Goal, Point, Replica, Role, Round, Stage};
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult};
use holdfast_objstore_proto::replication::{Asked, Content, ReceivedPage, Record, ReplicationChange};
use holdfast_objstore_proto::{BucketId, SessionEpoch, SessionId, StripeId};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard, OnceCell};
use tokio::time::Instant;

/// After this time a turn starts no further page, and other replicas get theirs.
pub(super) const TURN: Duration = Duration::from_secs(60);
const NO_COMMON_POINT: &str = "the source has no point in common with this replica: its bucket was recreated or restored, or the token \
                               was revoked; if the source is right, run `holdfast replica sync --resync`";

pub(super) struct Turn {
    pub core: Arc<Core>,
    pub bucket: BucketId,
    /// The number of replicas that share the memory for pages.
    pub concurrent: usize,
    pub started: Instant,
    source: OnceCell<Arc<dyn Source>>,
    writer: Mutex<Option<Writer>>,
}

/// A paused replica still runs the rounds that an operator asks for.
pub(super) fn needs_round(core: &Core, replica: &Replica) -> MetaResult<bool> {
    let is_recent = replica.synced.is_some_and(|synced| (0..replica.config.every_ns).contains(&now(core).saturating_sub(synced.at)));
    let is_under_way = core.view_applied(|kv| replication::round(kv, replica.bucket).map(Ok))?.is_some();
    Ok(replica.has_request() || replica.unconfirmed.is_some() || !replica.config.is_paused && (is_under_way || !is_recent))
}

impl Turn {
    pub fn new(core: Arc<Core>, bucket: BucketId, concurrent: usize) -> Turn {
        Turn { core, bucket, concurrent, started: Instant::now(), source: OnceCell::new(), writer: Mutex::default() }
    }

    pub async fn run(&self) -> MetaResult<()> {
        if needs_round(&self.core, &self.core.replica(self.bucket)?)? {
            while !self.step().await? {
                if self.started.elapsed() >= TURN {
                    return Ok(());
                }
                tokio::task::yield_now().await;
            }
        }
        if verify::is_due(&self.core, &self.core.replica(self.bucket)?) { self.verify().await } else { Ok(()) }
    }

    /// Reconciliation deletes the stripes that the session has written and not committed.
    pub async fn close(self) {
        if let Some(writer) = self.writer.into_inner() {
            writer.close(&self.core).await;
        }
        self.core.work.orphans.look_at_all();
        self.core.work.stripes.notify();
    }

    /// Returns whether the replica is up to date.
    async fn step(&self) -> MetaResult<bool> {
        let (replica, shown) = (self.core.replica(self.bucket)?, self.shown()?);
        if let Some(summary) = &replica.unconfirmed {
            // The source keeps the old base until a recovered replica would have the new point.
            self.core.publish_recovery_root().await?;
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
            (Goal::Pull { point, base, .. }, Stage::Records(cursor)) => {
                match self.pull(&replica, round.number, Points { base, point }, cursor.clone()).await {
                    Err(MetaError::Stale) => {
                        self.change(abandon).await?;
                        return stopped("the source has lost the point that was being copied, so the round starts again");
                    }
                    pulled => pulled?,
                }
            }
            _ => self.local_step(&round).await?,
        }
        Ok(false)
    }

    async fn begin(&self, replica: &Replica, shown: &Point) -> MetaResult<bool> {
        let (core, bucket) = (&self.core, self.bucket);
        let bases = match shown.role {
            _ if replica.needs_resync => Vec::new(),
            Role::Empty => Vec::new(),
            _ if replica.is_demoted => core.view_applied(|kv| replication::newest_points(kv, bucket, BASES_MAX).map(Ok))?,
            // An older base would let a restored source take the replica back in time unnoticed.
            _ => vec![shown.clone()],
        };
        let settings = core.view_applied(|kv| replication::received_settings(kv, &shown.snapshot))?;
        let begin = Begin {
            point: core.work.replication.sources()?.new_point(),
            bases: bases.iter().map(|base| base.id).collect(),
            settings: (!replica.is_demoted && !bases.is_empty()).then(|| digest(&settings, &[])),
            needs_primary: replica.is_demoted,
        };
        let source = self.source().await?;
        // A replaced leader must not move the pins of its successor.
        core.may_read()?;
        let asked = Asked { at: now(core), request: replica.requests };
        let offer = match ask(&*source, &Request::Begin(begin)).await.map(|answer| answer.reply) {
            Ok(Reply::Offer(offer)) => *offer,
            Ok(Reply::NotPrimary) => return stopped("the source is a replica too; promote one of the two"),
            Ok(_) => return malformed(),
            Err(MetaError::Stale) => return stopped(NO_COMMON_POINT),
            Err(error) => return Err(error),
        };
        let base = bases.iter().find(|base| Some(base.id) == offer.base);
        if base.map(|base| base.id) != offer.base {
            return malformed();
        }
        match base.map(|base| base.snapshot.number) {
            Some(to) if to != replica.base => self.change(ReplicationChange::RollBack { to }).await.map(|()| false),
            Some(_) if offer.point == shown.id => self.change(ReplicationChange::Confirm(asked)).await.map(|()| true),
            _ => self.change(ReplicationChange::Begin { offer, asked }).await.map(|()| false),
        }
    }

    /// A step that needs no source. A rollback shares the data of its point, so it works in a full cluster.
    pub async fn local_step(&self, round: &Round) -> MetaResult<()> {
        let (Goal::RollBack { from, to }, Stage::Records(cursor)) = (round.goal, &round.stage) else {
            return self.change(ReplicationChange::Advance).await;
        };
        let comparison = Comparison { base: Some(self.point(from)?.snapshot), point: self.point(to)?.snapshot };
        let page = self.core.view(|kv| comparison.page(kv, cursor))?;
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
            let records = self.core.view_applied(|kv| replication::excess(kv, self.bucket, &page.records))?;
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
        drop(self.core.state.room().await);
        let command = Command::Replication(self.bucket, Box::new(ReplicationChange::Receive(page)));
        self.writer().await?.run(&self.core, command).await.map(drop)
    }

    /// The first of `count` consecutive ids, and their session.
    pub async fn stripe_ids(&self, count: u64) -> MetaResult<(StripeId, SessionId, SessionEpoch)> {
        let mut writer = self.writer().await?;
        Ok((writer.stripes(&self.core, count).await?, writer.id, writer.epoch))
    }

    async fn writer(&self) -> MetaResult<MappedMutexGuard<'_, Writer>> {
        let mut slot = self.writer.lock().await;
        let writer = match slot.take() {
            Some(writer) => writer,
            None => Writer::open(&self.core, "replicator").await?,
        };
        Ok(MutexGuard::map(slot, |slot| slot.insert(writer)))
    }

    pub async fn change(&self, change: ReplicationChange) -> MetaResult<()> {
        drop(self.core.state.room().await);
        tokio::task::yield_now().await;
        self.core.change_replication(self.bucket, change).await
    }

    pub async fn source(&self) -> MetaResult<Arc<dyn Source>> {
        let connect = || async { self.core.connect_source(&self.core.replica(self.bucket)?.config).await };
        self.source.get_or_try_init(connect).await.cloned()
    }

    pub fn round(&self) -> MetaResult<Option<Round>> {
        self.core.view_applied(|kv| replication::round(kv, self.bucket).map(Ok))
    }

    pub fn shown(&self) -> MetaResult<Point> {
        self.core.view_applied(|kv| Ok(replication::shown(kv, self.bucket)?.ok_or(MetaError::NotFound)))
    }

    pub fn point(&self, number: u64) -> MetaResult<Point> {
        self.core.view_applied(|kv| Ok(replication::point(kv, self.bucket, number)?.ok_or(MetaError::NotFound)))
    }
}
