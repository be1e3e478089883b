//! Holds the point that precedes damage at the source: the loss of a locked version, or of half of the bucket in recent rounds.
//!
//! The verdict follows from the points alone, so a new leader can repeat it. No point expires between the end of a round and its verdict.

use super::data::{self, Ranges};
use super::turn::Turn;
use super::{Site, stopped};
use bytes::Bytes;
use holdfast_meta_core::replication::{self, Comparison, HELD_MAX, LockChange, Loss, Measurement, Point, Replica, UnsharedChunk};
use holdfast_objstore_proto::meta::{CHUNK_BYTES, DAY_NS, MetaResult, TimeNs};
use holdfast_objstore_proto::replication::{PointId, ReplicationChange};
use holdfast_objstore_proto::{BucketId, InodeId};
use std::collections::BTreeMap;

/// The losses of this many rounds add up, as far as they have ended within `RECENT_NS`.
const RECENT_ROUNDS: usize = 50;
const RECENT_NS: TimeNs = DAY_NS;
/// A vanished lock holds a point beyond `HELD_MAX`. At this number it stops the rounds instead.
const LOCKED_HELD_MAX: usize = 64;

/// What the leader has measured in recent points, by their snapshot numbers.
#[derive(Default)]
pub(super) struct Measured {
    losses: BTreeMap<(u64, u64), Loss>,
    holes: BTreeMap<u64, u64>,
}

fn from_to(base: &Point, point: &Point) -> Comparison {
    Comparison { base: Some(base.snapshot.clone()), point: point.snapshot.clone() }
}

/// The whole chunk, with zeros between the ranges.
fn with_holes(read: &Ranges, data: &[Bytes]) -> Vec<u8> {
    let data = data.concat();
    let mut chunk = vec![0; CHUNK_BYTES as usize];
    let mut at = 0;
    for range in &read.ranges {
        if let Some(bytes) = data.get(at..at + range.len()) {
            chunk[range.start as usize..range.end as usize].copy_from_slice(bytes);
        }
        at += range.len();
    }
    chunk
}

impl Turn {
    /// Judges the round that has just ended. It may be repeated.
    pub async fn hold_before_damage(&self, replica: &Replica) -> MetaResult<()> {
        let points = self.site.ctx.view_applied(|kv| replication::newest_points(kv, self.bucket, RECENT_ROUNDS + 1).map(Ok))?;
        let held = self.site.ctx.view_applied(|kv| replication::held_points(kv, replica).map(Ok))?;
        let [newest, previous, ..] = &points[..] else { return Ok(()) };
        if held.contains(&previous.snapshot.number) {
            return Ok(());
        }

        if self.lock_change(previous, newest, self.site.ctx.wall_time()).await? == LockChange::Vanished {
            if held.len() >= LOCKED_HELD_MAX {
                return stopped(
                    "the source has removed a locked version, and too many snapshots are pinned; run `holdfast replica release`",
                );
            }
            return self.hold(previous.snapshot.number).await;
        }

        // An older point that is not superseded stays anyway.
        let since = self.site.ctx.wall_time().saturating_sub(RECENT_NS);
        let count = points[1..].iter().take_while(|point| point.superseded.is_some_and(|time| time >= since)).count();
        if held.len() < HELD_MAX
            && let Some(intact) = self.point_before_damage(&points[..=count], &held, replica).await?
        {
            self.hold(intact).await?;
        }
        Ok(())
    }

    /// The newest of `points` that has lost half of its contents with the last round. The first one is that round's result.
    async fn point_before_damage(&self, points: &[Point], held: &[u64], replica: &Replica) -> MetaResult<Option<u64>> {
        let steps = self.steps(points, replica).await?;
        let sum = |steps: &[Loss]| steps.iter().fold(Loss::default(), |sum, step| sum.combine(*step, u64::saturating_add));
        let is_held = |index: &usize| held.contains(&points[*index].snapshot.number);
        let mut next_measured = 0;

        for index in (1..points.len()).take_while(|index| !is_held(index)) {
            let point = &points[index];
            if index < next_measured || !self.is_half(sum(&steps[..index]), point)? {
                continue;
            }
            if index == 1 {
                return Ok(Some(point.snapshot.number));
            }

            // The sum is an upper bound, because a database rewrites the same blocks in every round.
            if !self.has_lost_half(point, &points[0], sum(&steps[..index])).await? {
                next_measured = 2 * index;
                continue;
            }

            // The operator may have released it already.
            let is_known = index > next_measured && self.has_lost_half(point, &points[1], sum(&steps[1..index])).await?;
            let is_covered = match (index..points.len()).find(is_held) {
                Some(older) => !self.is_half(sum(&steps[index..older]), &points[older])?,
                None => false,
            };
            return Ok((!is_known && !is_covered).then_some(point.snapshot.number));
        }
        Ok(None)
    }

    /// The loss of each round, newest first.
    async fn steps(&self, points: &[Point], replica: &Replica) -> MetaResult<Vec<Loss>> {
        let slot = self.site.slot(self.bucket);
        let oldest = points.last().map_or(0, |point| point.snapshot.number);
        slot.measured.lock().losses.retain(|(from, _), _| *from >= oldest);
        slot.measured.lock().holes.retain(|number, _| *number >= oldest);
        let mut steps = Vec::new();
        for (newer, older) in points.iter().zip(&points[1..]) {
            let key = (older.snapshot.number, newer.snapshot.number);
            let known = slot.measured.lock().losses.get(&key).copied();
            let mut loss = match known {
                Some(loss) => loss,
                None => self.measure(older, newer).await?,
            };
            // Compaction has moved the rest.
            if let Some(round) = replica.unconfirmed.as_ref().filter(|_| steps.is_empty()) {
                loss.rewritten_bytes = loss.rewritten_bytes.min(round.traffic.data_bytes);
            }
            slot.measured.lock().losses.insert(key, loss);
            steps.push(loss);
        }
        Ok(steps)
    }

    async fn has_lost_half(&self, point: &Point, later: &Point, at_most: Loss) -> MetaResult<bool> {
        Ok(self.is_half(at_most, point)? && self.is_half(self.measure(point, later).await?.combine(at_most, u64::min), point)?)
    }

    fn is_half(&self, loss: Loss, point: &Point) -> MetaResult<bool> {
        let Some(contents) = point.contents else { return Ok(false) };
        let slot = self.site.slot(self.bucket);
        let mut holes = slot.measured.lock().holes.get(&point.snapshot.number).copied();
        if holes.is_none() && loss.depends_on_holes() {
            let sampled = self.site.ctx.view_applied(|kv| replication::sampled_holes(kv, &point.snapshot))?;
            slot.measured.lock().holes.insert(point.snapshot.number, sampled);
            holes = Some(sampled);
        }
        Ok(loss.is_half_of(contents, holes.unwrap_or(0)))
    }

    async fn measure(&self, point: &Point, later: &Point) -> MetaResult<Loss> {
        let comparison = from_to(point, later);
        let mut measurement = Measurement::default();
        while !measurement.is_complete {
            measurement = self.site.ctx.view_applied(|kv| comparison.measure(kv, measurement))?;
            tokio::task::yield_now().await;
        }
        Ok(measurement.loss)
    }

    /// The worst that happens to a locked version of `from` on the way to `to`.
    pub async fn lock_change(&self, from: &Point, to: &Point, time: TimeNs) -> MetaResult<LockChange> {
        let comparison = from_to(from, to);
        let mut worst = LockChange::None;
        let mut next = self.site.ctx.view_applied(|kv| comparison.may_have_locks(kv).map(Ok))?.then(Bytes::new);
        while let Some(cursor) = next {
            let page = self.site.ctx.view_applied(|kv| comparison.page(kv, &cursor))?;
            let changes = self.site.ctx.view_applied(|kv| comparison.lock_changes(kv, &page.records, time))?;
            worst = worst.max(changes.worst);
            for inodes in changes.moved {
                if !self.have_same_bytes(from, to, inodes).await? {
                    return Ok(LockChange::Vanished);
                }
            }
            next = page.next.filter(|_| worst < LockChange::Vanished);
            tokio::task::yield_now().await;
        }
        Ok(worst)
    }

    /// Compares a file of `from` with one of `to`. An unreadable file counts as different.
    async fn have_same_bytes(&self, from: &Point, to: &Point, inodes: [InodeId; 2]) -> MetaResult<bool> {
        let comparison = from_to(from, to);
        let mut next = 0;
        while let Some(unshared) = self.site.ctx.view_applied(|kv| comparison.next_unshared_chunk(kv, inodes, next))? {
            let UnsharedChunk { chunk, ranges: [before, after] } = unshared;
            let reads = [
                Ranges { ino: from.snapshot.tag().inode(inodes[0]), chunk, ranges: before },
                Ranges { ino: to.snapshot.tag().inode(inodes[1]), chunk, ranges: after },
            ];
            let results = data::read(&self.site, &reads).await?;
            let [Ok(before), Ok(after)] = &results[..] else { return Ok(false) };
            if with_holes(&reads[0], before) != with_holes(&reads[1], after) {
                return Ok(false);
            }
            next = chunk + 1;
            tokio::task::yield_now().await;
        }
        Ok(true)
    }

    /// A replica takes no new point for a pin, so the id is not used.
    pub async fn hold(&self, number: u64) -> MetaResult<()> {
        let token = replication::hold_token(number);
        self.change(ReplicationChange::Pin { token, base: Some(number), point: PointId(0, 0), is_forced: false }).await
    }

    /// Each hold also pins the point that was the newest. This moves that pin to the present one.
    pub async fn renew_holds(&self) -> MetaResult<()> {
        for number in self.site.ctx.view_applied(|kv| replication::leader_holds(kv, self.bucket).map(Ok))? {
            self.hold(number).await?;
        }
        Ok(())
    }
}

impl Site {
    pub(super) async fn release_holds(&self, bucket: BucketId) -> MetaResult<()> {
        for number in self.ctx.view_applied(|kv| replication::leader_holds(kv, bucket).map(Ok))? {
            self.change_replication(bucket, ReplicationChange::Unpin { token: replication::hold_token(number), keep: None }).await?;
        }
        Ok(())
    }
}
