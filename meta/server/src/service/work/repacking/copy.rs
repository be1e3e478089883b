//! Writes and commits the packs and splits of a plan.
//!
//! Storage nodes build large stripes, several at once. The leader builds what they decline, under a new id. Only the leader may use
//! the space that is reserved for background work.

use super::super::packs::{Fault, PackWrite, Packer};
use super::plan::{self, Job, Purpose};
use futures::future::join_all;
use holdfast_meta_core::read::{self, Gathered};
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::gather::Part;
use holdfast_objstore_proto::meta::{Command, Pack, PackMember, RepackChange};
use holdfast_objstore_proto::shard::{Hint, StripeBuild};
use holdfast_objstore_proto::stripe::member_start;
use holdfast_objstore_proto::{StripeId, StripeMeta};
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Copied {
    pub moved: u32,
    pub has_unreadable: bool,
}

impl Job {
    fn members(&self) -> Vec<PackMember> {
        let mut end = 0;
        let member = |place: &read::Place| {
            let at = member_start(end, place.len);
            end = at + place.len;
            PackMember { stripe: place.stripe, len: place.len, at, from: place.from }
        };
        self.places.iter().map(member).collect()
    }

    /// The contents of each new stripe.
    fn stripes(&self) -> Vec<Vec<Part>> {
        let members = self.members();
        let len = members.last().map_or(0, |last| last.at + last.len);
        let count = len.div_ceil(self.bytes_max);
        let stripe_bytes = len.div_ceil(count.max(1)).next_multiple_of(BLOCK as u32);
        let mut stripes = vec![Vec::new(); count as usize];
        for (place, PackMember { mut at, .. }) in self.places.iter().zip(members) {
            for (from, mut rest) in place.sources() {
                while !rest.is_empty() {
                    let taken = (stripe_bytes - at % stripe_bytes).min(rest.len() as u32);
                    stripes[(at / stripe_bytes) as usize].push(Part {
                        from: from.clone(),
                        bytes: rest.start..rest.start + taken,
                        at: at % stripe_bytes,
                    });
                    (at, rest.start) = (at + taken, rest.start + taken);
                }
            }
        }
        stripes
    }

    fn command(&self, mut stripes: Vec<Arc<StripeMeta>>) -> Command {
        if stripes.len() == 1 {
            return Command::Pack(Pack { bucket: self.bucket, stripe: stripes.remove(0), members: self.members() });
        }
        assert_eq!(self.places.len(), 1, "only a single stripe exceeds a pack");
        Command::Repack(RepackChange::Split {
            bucket: self.bucket,
            stripe: self.places[0].stripe,
            from: self.places[0].from,
            parts: stripes,
        })
    }
}

impl Packer {
    /// Moves the remaining members of packs into new ones. Returns whether all of them could be read.
    pub(in super::super) async fn rewrite_packs(&mut self, found: &Gathered) -> Result<bool, Fault> {
        let mut is_whole = true;
        for group in self.core.view(|kv| read::separate_clones(kv, found))? {
            let sizes = self.store.stripe_sizes(group.code);
            is_whole &= !self.copy_all(plan::cut(group, sizes, Purpose::Reclaim)).await?.has_unreadable;
        }
        Ok(is_whole)
    }

    pub(super) async fn copy_all(&mut self, jobs: Vec<Job>) -> Result<Copied, Fault> {
        let (built, mut copied) = (self.build_elsewhere(&jobs).await?, Copied::default());
        let mut has_garbage = built.iter().any(Option::is_none);
        let mut built = built.into_iter();
        for mut job in jobs {
            let count = job.places.len();
            let stripes = match built.next().flatten() {
                Some(stripes) => stripes,
                None => self.build_here(&mut job).await?,
            };
            if job.places.len() < count {
                self.core.metrics.packs_unreadable.inc();
                copied.has_unreadable = true;
            }
            if job.places.is_empty() {
                has_garbage |= !stripes.is_empty();
                continue;
            }
            let bytes = stripes.iter().map(|stripe| u64::from(stripe.len)).sum();
            let moved = self.commit_move(job.command(stripes)).await?;
            copied.moved += moved;
            self.core.metrics.repacked_bytes.inc_by(bytes);
            match job.purpose {
                Purpose::Reclaim => self.core.metrics.packs_rewritten.inc(),
                Purpose::Join | Purpose::Shorten => self.core.metrics.stripes_gathered.inc_by(moved.into()),
            };
            tokio::task::yield_now().await;
        }
        if has_garbage {
            // Reconciliation deletes what an ended session has not committed.
            self.close().await;
        }
        Ok(copied)
    }

    /// The stripes of each job that storage nodes have built completely. Empty if none was asked.
    async fn build_elsewhere(&mut self, jobs: &[Job]) -> Result<Vec<Option<Vec<Arc<StripeMeta>>>>, Fault> {
        let (core, store) = (self.core.clone(), self.store.clone());
        if store.builders() < 2 || super::is_short(&store.room()) || jobs.iter().any(|job| job.code.is_none()) {
            return Ok(Vec::new());
        }
        let (writer, mut builds) = (self.writer().await?, Vec::new());
        for job in jobs {
            let (stripes, code) = (job.stripes(), job.code.expect("checked above"));
            let first = writer.stripes(&core, stripes.len() as u64).await?;
            let (session, epoch, hint) = (writer.id, writer.epoch, Hint { bucket: job.bucket.0, ..Hint::default() });
            let build =
                |(counter, parts)| store.build(StripeBuild { id: StripeId { counter, ..first }, code, session, epoch, hint, parts });
            builds.push(join_all((first.counter..).zip(stripes).map(build).collect::<Vec<_>>()));
        }
        Ok(join_all(builds).await.into_iter().map(Option::from_iter).collect())
    }

    /// Removes the places that cannot be read, which are gone or need repair. If none is left, the stripes that it returns are garbage.
    async fn build_here(&mut self, job: &mut Job) -> Result<Vec<Arc<StripeMeta>>, Fault> {
        let (core, store, mut written) = (self.core.clone(), self.store.clone(), Vec::new());
        let (mut stripes, writer) = (job.stripes(), self.writer().await?);
        let first = writer.stripes(&core, stripes.len() as u64).await?;
        while let Some(parts) = stripes.get(written.len()) {
            match store.assemble(parts).await {
                Ok(data) => {
                    let (id, frees) =
                        (StripeId { counter: first.counter + written.len() as u64, ..first }, job.purpose != Purpose::Shorten);
                    let write = PackWrite {
                        id,
                        bucket: job.bucket,
                        code: job.code,
                        data: vec![data],
                        session: writer.id,
                        epoch: writer.epoch,
                        frees,
                    };
                    written.push(store.write(write).await.map_err(Fault::Later)?);
                }
                Err(unreadable) => {
                    let is_unreadable = |(from, range): (&Arc<StripeMeta>, std::ops::Range<u32>)| {
                        unreadable.iter().any(|at| parts[*at].from.id == from.id && range.contains(&parts[*at].bytes.start))
                    };
                    job.places.retain(|place| !place.sources().any(is_unreadable));
                    if job.purpose == Purpose::Join && !plan::is_worth_joining(&job.places) {
                        job.places.clear();
                    }
                    stripes = job.stripes();
                }
            }
        }
        Ok(written)
    }
}
