//! The one executor of background copies. The packer and the compactor plan jobs; this module limits, builds and commits them.
//!
//! A new stripe is durable before its commit. Storage nodes build large stripes, several at once. The leader builds what they
//! decline, under a new id. Only the leader may use the space that is reserved for background work.

mod job;
mod limits;

pub(super) use job::{Content, Job, Purpose, is_worth_joining};

use super::runner::Fault;
use super::space::Space;
use super::worn::is_short;
use super::writer::Writer;
use crate::service::effects::Effect;
use crate::service::handles::Context;
use crate::service::store::{PackStore, PackWrite, Turn};
use bytes::Bytes;
use futures::future::{FutureExt, join_all};
use holdfast_objstore_proto::meta::{Command, MetaResult, Reply};
use holdfast_objstore_proto::shard::{Hint, StripeBuild};
use holdfast_objstore_proto::stripe::{STRIPE_BYTES_MAX, code_for};
use holdfast_objstore_proto::{StripeId, StripeMeta};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Between requests for a turn. Devices get new credit less often.
pub(super) const CREDIT_POLL: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Copied {
    /// Committed jobs, their bytes, and the members or runs that they moved.
    pub jobs: u64,
    pub bytes: u64,
    pub moved: u32,
    /// Jobs with a source that is gone or needs repair.
    pub unreadable: u64,
    /// Something was left in place because of a limit.
    pub is_cut: bool,
}

pub(super) struct Rewriter {
    ctx: Context,
    space: Arc<Space>,
    store: Arc<dyn PackStore>,
    /// The name of its session.
    client: &'static str,
    writer: Option<Writer>,
    outage: limits::Outage,
}

impl Rewriter {
    pub fn new(space: Arc<Space>, store: Arc<dyn PackStore>, client: &'static str) -> Self {
        Self { ctx: space.ctx.clone(), space, store, client, writer: None, outage: Default::default() }
    }

    /// Optional jobs run only while they hold a turn. `None`: one of their devices has no credit.
    pub fn turn<'a>(&self, jobs: impl IntoIterator<Item = &'a Job>) -> Option<Turn> {
        let sources = Vec::from_iter(jobs.into_iter().flat_map(Job::sources));
        let osds = BTreeSet::from_iter(sources.iter().flat_map(|(stripe, _)| stripe.osds.iter().copied()));
        self.store.try_turn(Vec::from_iter(osds), sources.iter().map(|(_, range)| range.len() as u64).sum())
    }

    /// The pause after optional work that concerns no particular device, such as a scan.
    pub fn pause_after(&self, took: Duration) -> Duration {
        let share = self.store.background_share().clamp(0.001, 1.0);
        took.mul_f64((1.0 - share) / share).min(PAUSE_MAX)
    }

    pub async fn run(&mut self, mut jobs: Vec<Job>) -> Result<Copied, Fault> {
        let (mut copied, mut bytes, last_hold) = (Copied::default(), 0, self.last_hold()?);
        if jobs.iter().any(|job| !job.purpose.is_urgent()) {
            self.note_outage();
        }

        for job in &mut jobs {
            copied.is_cut |= self.apply_limits(job, bytes)?;
            bytes += job.bytes();
        }
        jobs.retain(|job| job.count() > 0);

        let built = self.build_elsewhere(&jobs).await?;
        let mut has_garbage = built.iter().any(Option::is_none);
        let mut built = built.into_iter();

        for mut job in jobs {
            tokio::task::yield_now().await;
            let count = job.count();
            let stripes = match built.next().flatten() {
                Some(stripes) => stripes,
                None => self.build_here(&mut job).await?,
            };

            copied.unreadable += u64::from(job.count() < count);
            let is_forbidden = job.count() > 0 && (self.lowers_redundancy(&job, &stripes) || self.is_newly_held(&job, last_hold)?);
            if job.count() == 0 || is_forbidden {
                has_garbage |= !stripes.is_empty();
                copied.is_cut |= is_forbidden;
                continue;
            }

            copied.jobs += 1;
            copied.bytes += stripes.iter().map(|stripe| u64::from(stripe.len)).sum::<u64>();
            copied.moved += match self.command(job.command(stripes)).await? {
                Reply::Packed { moved } => moved,
                other => return Err(Fault::Later(format!("unexpected reply to a copy: {other:?}"))),
            };

            if let Content::Runs(runs) = &job.content {
                self.ctx.effects().moves.lock().record(runs.iter().map(|worn| &worn.run));
            }
            self.ctx.metrics().packs_written.inc_by(u64::from(!matches!(job.content, Content::Runs(_))));
            if is_short(&self.store.room()) && job.purpose == Purpose::Reclaim {
                self.ctx.publish(Effect::SpaceWanted);
            } else {
                self.ctx.publish(Effect::StripesRetired);
            }
        }

        if has_garbage {
            self.close().await;
        }
        Ok(copied)
    }

    /// The stripes of each job that storage nodes have built completely. Empty if none was asked.
    async fn build_elsewhere(&mut self, jobs: &[Job]) -> Result<Vec<Option<Vec<Arc<StripeMeta>>>>, Fault> {
        let (ctx, store) = (self.ctx.clone(), self.store.clone());

        let is_on_ssds = |job: &Job| store.stripe_sizes(job.code).is_some_and(|sizes| !sizes.on_hard_disks);
        let is_suitable = |job: &Job| match job.content {
            Content::Staged(_) => false,
            Content::Members { .. } => job.code.is_some(),
            // Chunks often fall due one by one.
            Content::Runs(_) if job.purpose == Purpose::Compact && is_on_ssds(job) => job.code.is_some(),
            Content::Runs(_) => job.code.is_some() && (job.bytes() > STRIPE_BYTES_MAX.into() || jobs.len() > 1),
        };
        if jobs.is_empty() || !jobs.iter().all(is_suitable) || store.builders() < 2 || is_short(&store.room()) {
            return Ok(Vec::new());
        }

        let (writer, mut builds) = (self.writer().await?, Vec::new());
        for job in jobs {
            let (stripes, code) = (job.stripes(), job.code.expect("checked above"));
            let first = writer.stripes(&ctx, stripes.len() as u64).await?;
            let (session, epoch, hint) = (writer.id, writer.epoch, Hint { bucket: job.bucket.0, ..Hint::default() });

            // A node that reaches fewer OSDs than the leader narrows the code, or crowds the shards, without need.
            let is_narrowed = store.stripe_sizes(job.code).is_some_and(|sizes| sizes.is_narrowed);
            let store = &*store;
            let is_wanted =
                move |stripe: &Arc<StripeMeta>| (is_narrowed || stripe.code == code_for(code, stripe.len)) && !store.is_crowded(stripe);
            let build = |(counter, parts)| {
                let built = store.build(StripeBuild { id: StripeId { counter, ..first }, code, session, epoch, hint, parts });
                built.map(move |stripe| stripe.filter(is_wanted))
            };
            builds.push(join_all((first.counter..).zip(stripes).map(build).collect::<Vec<_>>()));
        }

        Ok(join_all(builds).await.into_iter().map(Option::from_iter).collect())
    }

    /// Removes from the job what cannot be read. If nothing is left, the stripes that it returns are garbage.
    async fn build_here(&mut self, job: &mut Job) -> Result<Vec<Arc<StripeMeta>>, Fault> {
        let (ctx, store, mut written) = (self.ctx.clone(), self.store.clone(), Vec::new());
        let (mut stripes, writer) = (job.stripes(), self.writer().await?);
        let first = writer.stripes(&ctx, stripes.len().max(1) as u64).await?;

        let (bucket, code, session, epoch) = (job.bucket, job.code, writer.id, writer.epoch);
        let frees = !matches!(job.purpose, Purpose::Drain | Purpose::Shorten | Purpose::Salvage);
        let write = |number: usize, data: Vec<Bytes>| PackWrite {
            id: StripeId { counter: first.counter + number as u64, ..first },
            bucket,
            code,
            data,
            session,
            epoch,
            frees,
        };

        if let Content::Staged(staged) = &job.content {
            written.push(store.write(write(0, staged.iter().map(|(_, bytes)| bytes.clone()).collect())).await.map_err(Fault::Later)?);
        }
        while let Some(parts) = stripes.get(written.len()) {
            match store.assemble(parts).await {
                Ok(data) => written.push(store.write_copy(write(written.len(), vec![data])).await.map_err(Fault::Later)?),
                Err(unreadable) => {
                    let starts = BTreeSet::from_iter(unreadable.iter().map(|at| (parts[*at].from.id, parts[*at].bytes.start)));
                    job.leave_out(|(from, range)| starts.range((from.id, range.start)..(from.id, range.end)).next().is_some());
                    stripes = job.stripes();
                }
            }
        }
        Ok(written)
    }

    /// Runs a command in the rewriter's session.
    pub async fn command(&mut self, command: Command) -> MetaResult<Reply> {
        let ctx = self.ctx.clone();
        self.writer().await?.run(&ctx, command).await
    }

    async fn writer(&mut self) -> MetaResult<&mut Writer> {
        if self.writer.as_ref().is_none_or(|w| w.over) {
            self.writer = Some(Writer::open(&self.ctx, self.client).await?);
        }
        Ok(self.writer.as_mut().expect("just made"))
    }

    /// Ends the session. Reconciliation then deletes the stripes that it has written and not committed.
    pub async fn close(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.close(&self.ctx).await;
        }
    }
}
