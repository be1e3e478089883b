//! Reading a range of a stripe from its OSDs: only the shards and blocks that hold it.
//!
//! What always holds: bytes are answered only when their OSD verified them and their shard is of the writing that the record names.
//! A shard that fails, is missing, or is slow where another device could be faster, is gone round. The stripe is `Gone` when enough
//! OSDs say that they do not hold it, and none that it does, so that a stripe within its code's strength never is.

pub(super) mod cache;
pub(super) mod decode;
pub(super) mod disk_cache;
pub(super) mod outage;
pub(super) mod prefetch;
pub(super) mod readers;
pub(super) mod scattered;
pub(super) mod stream;

use super::Cluster;
use super::health::hedges::ReadHedge;
use crate::demand::is_maintenance;
use crate::{Error, Result, ShardFault};
use bytes::Bytes;
use decode::Have;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_base::{exec, failpoint};
use holdfast_objstore_ec::layout::{Piece, pieces};
use holdfast_objstore_proto::StripeMeta;
use holdfast_objstore_proto::shard::{self, ShardKey};
use smallvec::SmallVec;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// What was learnt about shards while reading.
pub(crate) type Faults = SmallVec<(u8, ShardFault), 2>;

impl Cluster {
    pub(crate) async fn read_range(&self, stripe: &Arc<StripeMeta>, range: Range<u32>) -> Result<Vec<Bytes>> {
        assert!(range.start <= range.end && range.end <= stripe.len, "{range:?} of a stripe of {} bytes", stripe.len);
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let _reading = self.readers.enter();
        self.metrics.reads.inc();
        self.metrics.read_bytes.inc_by(range.len() as u64);
        if self.cache.is_empty() { self.read_stored(stripe, range).await } else { Box::pin(self.read_through(stripe, range)).await }
    }

    /// Reads from OSDs, whatever the cache holds.
    pub(crate) async fn read_osds(&self, stripe: &Arc<StripeMeta>, range: Range<u32>) -> Result<Vec<Bytes>> {
        if stripe.is_bare() {
            return Err(Error::Lost { stripe: stripe.id, why: "its bytes were with the metadata, which has lost them".into() });
        }
        if let Some(store) = self.external() {
            return Box::pin(self.read_external(&**store, stripe, range)).await;
        }
        let mut faults = Faults::new();
        // The usual small read is one call and needs no room for what could go wrong.
        if let Some(piece) = self.only_piece(stripe, &range) {
            match self.get(stripe, piece.shard as u8, piece.offset, piece.len).await {
                Ok(bytes) => return Ok(vec![bytes]),
                Err(fault) => note(&mut faults, piece.shard as u8, fault),
            }
        }
        match Box::pin(self.read_round(stripe, range.clone(), faults)).await {
            Err(lost @ Error::Lost { .. }) => Box::pin(self.read_in_parts(stripe, range)).await.ok_or(lost),
            answer => answer,
        }
    }

    /// The one piece that is all of a read on one device, if it is.
    fn only_piece(&self, stripe: &StripeMeta, range: &Range<u32>) -> Option<Piece> {
        if !self.one_domain() || stripe.missing != 0 {
            return None;
        }
        let (bytes, len) = (stripe.shard_bytes(), range.len() as u32);
        let (shard, offset) = (range.start / bytes, range.start % bytes);
        let shard = if stripe.code.k == 1 { first_copy(stripe) } else { shard as usize };
        (offset + len <= bytes).then_some(Piece { shard, offset, len })
    }

    /// Reads in several pieces, or round `faults`.
    pub(crate) async fn read_round(&self, stripe: &Arc<StripeMeta>, range: Range<u32>, mut faults: Faults) -> Result<Vec<Bytes>> {
        let answer = if stripe.code.k == 1 {
            self.read_copy(stripe, range, &mut faults).await.map(|b| vec![b])
        } else {
            let pieces = pieces(stripe, range);
            exec::side_by_side(self.read_pieces(stripe, &pieces, &mut faults)).await
        };
        if !faults.is_empty() {
            return self.after_faults(stripe, faults, answer);
        }
        answer.ok_or_else(|| Error::Lost { stripe: stripe.id, why: "too few shards were ever written".into() })
    }

    /// Reports what was found, and names the error.
    pub(crate) fn after_faults(&self, stripe: &Arc<StripeMeta>, faults: Faults, answer: Option<Vec<Bytes>>) -> Result<Vec<Bytes>> {
        let absent = faults.iter().filter(|(_, f)| *f == ShardFault::NotFound).count();
        let unlike_absent = faults.iter().any(|(_, f)| matches!(f, ShardFault::Corrupt | ShardFault::OtherDigest));
        // A stripe within its strength lacks no more than `m`; a reader that is overtaken by a deletion may have had up to k - 1 of the others.
        let too_many = (stripe.code.m as usize + 1).min(stripe.code.k as usize);
        if answer.is_none() && !unlike_absent && absent >= too_many {
            failpoint::reached("client.read_gone");
            return Err(Error::Gone { stripe: stripe.id });
        }
        for (shard, why) in &faults {
            self.repair.report(stripe.clone(), *shard, *why);
        }
        if stripe.code.k == 1 {
            self.metrics.degraded_reads.inc();
        }
        answer.ok_or_else(|| {
            failpoint::reached("client.read_lost");
            let mut why = format!("too few shards of {} are left", stripe.code);
            for (shard, fault) in &faults {
                let osd = stripe.osds.get(*shard as usize).copied().unwrap_or_default();
                why.push_str(&format!(", shard {shard} on {osd} is {fault}"));
            }
            Error::Lost { stripe: stripe.id, why }
        })
    }

    /// One shard read, verified to be of this writing.
    pub(crate) async fn get(&self, stripe: &StripeMeta, shard: u8, offset: u32, len: u32) -> std::result::Result<Bytes, ShardFault> {
        let slot = stripe.osds.get(shard as usize).and_then(|osd| self.slot(*osd));
        let Some(slot) = slot.filter(|s| s.service.failure().is_none()) else {
            self.metrics.shards_down.inc();
            return Err(ShardFault::Down);
        };
        self.metrics.gets.inc();
        self.metrics.get_bytes.inc_by(len as u64);
        let begun = Instant::now();
        let may_hedge = !self.one_domain();
        if may_hedge {
            slot.read_lags.of(len).note_waiting(begun);
        }
        let answer = slot.service.get(ShardKey { stripe: stripe.id, shard }, offset, len).await;
        if !is_maintenance() {
            slot.demand.record(begun, len as usize);
        }
        if may_hedge {
            let took = begun.elapsed();
            self.get_times[usize::from(slot.is_hard_disk())].record(took);
            self.read_hedges.earn(len);
            slot.read_lags.of(len).note_answer(begun, took);
            slot.read_was_answered();
        }
        slot.note_shard(matches!(answer, Err(shard::Error::NotFound { .. })));
        let (count, fault) = match answer {
            Ok(read) if read.head.digest != stripe.digest => (&self.metrics.shards_other_digest, ShardFault::OtherDigest),
            Ok(read) if read.data.len() == len as usize => return Ok(read.data),
            Ok(_) | Err(shard::Error::Corrupt { .. }) => (&self.metrics.shards_corrupt, ShardFault::Corrupt),
            Err(shard::Error::NotFound { .. }) => (&self.metrics.shards_not_found, ShardFault::NotFound),
            Err(_) => (&self.metrics.shards_down, ShardFault::Down),
        };
        failpoint::reached(match fault {
            ShardFault::OtherDigest => "client.get_other_digest",
            ShardFault::Corrupt => "client.get_corrupt",
            ShardFault::NotFound => "client.get_not_found",
            ShardFault::Down => "client.get_down",
        });
        count.inc();
        Err(fault)
    }

    /// When to ask others as well, or `None` where that could not help.
    pub(crate) fn read_hedge(&self, stripe: &StripeMeta) -> Option<Duration> {
        if self.one_domain() {
            return None;
        }
        let on_hard_disks = self.any_hard_disk(stripe.osds.iter().copied());
        // A repeat costs K seeks, so it is only for a disk that has stopped.
        if on_hard_disks && self.slots().list.iter().all(|slot| !slot.is_silent() && !slot.hangs()) {
            return Some(self.config.hedge_max * 2);
        }
        let usual = self.get_times[usize::from(on_hard_disks)].p99().map_or(Duration::ZERO, |p99| p99 * 4);
        // One device that is slow says nothing of how long the others may be waited for.
        Some(usual.clamp(self.config.read_hedge_min, self.config.hedge_max * 4))
    }

    /// Shards to ask, likeliest first: acknowledged ones on OSDs in service that owe us nothing; then busy ones; then those that were
    /// missing when the stripe was published (they may have arrived, or been repaired).
    pub(crate) fn preference(&self, stripe: &StripeMeta, first: usize) -> SmallVec<u8, 8> {
        let n = stripe.code.n();
        let mut order: SmallVec<u8, 8> = (0..n).map(|i| ((first + i) % n) as u8).collect();
        let rank = |shard: u8| {
            let slot = stripe.osds.get(shard as usize).and_then(|osd| self.slot(*osd));
            let busy = slot.is_none_or(|s| s.owed() > 0 || s.impairment().is_some());
            (stripe.missing >> shard & 1, busy)
        };
        if stripe.missing != 0 || !self.one_domain() {
            order.sort_by_key(|s| rank(*s));
        }
        order
    }

    /// A range of a stripe of whole copies, from any one.
    async fn read_copy(&self, stripe: &StripeMeta, range: Range<u32>, faults: &mut Faults) -> Option<Bytes> {
        let (offset, len) = (range.start, range.len() as u32);
        let mut order = self.preference(stripe, first_copy(stripe));
        order.retain(|s| !faults.iter().any(|(bad, _)| bad == s));
        let Some(hedge) = self.read_hedge(stripe) else {
            for shard in order {
                match self.get(stripe, shard, offset, len).await {
                    Ok(bytes) => return Some(bytes),
                    Err(fault) => note(faults, shard, fault),
                }
            }
            return None;
        };
        let ask = |shard: u8| async move { (shard, self.get(stripe, shard, offset, len).await) };
        let mut order = order.into_iter();
        let mut asked = FuturesUnordered::new();
        let mut late = 0;
        let mut hedge = ReadHedge::new(self, stripe, len, Some(hedge));
        loop {
            if let Some(shard) = order.next() {
                asked.push(ask(shard));
                late |= 1 << shard;
            }
            tokio::select! {
                biased;
                answer = asked.next() => match answer? {
                    (_, Ok(bytes)) => return Some(bytes),
                    (shard, Err(fault)) => {
                        note(faults, shard, fault);
                        late &= !(1 << shard);
                    }
                },
                () = hedge.due(late), if order.len() > 0 => failpoint::reached("client.read_copy_hedged"),
            }
        }
    }

    /// Pieces of a coded stripe, in order; those that cannot be had are decoded.
    pub(crate) async fn read_pieces(&self, stripe: &StripeMeta, pieces: &[Piece], faults: &mut Faults) -> Option<Vec<Bytes>> {
        let bad = faults.iter().fold(0u64, |bits, (s, _)| bits | 1 << s) | stripe.missing;
        let mut run = Run { pieces, got: pieces.iter().map(|_| None).collect(), faults };
        let ask = |at: usize| {
            let p = pieces[at];
            async move { (at, self.get(stripe, p.shard as u8, p.offset, p.len).await) }
        };
        let mut asked: FuturesUnordered<_> = (0..pieces.len()).filter(|at| bad >> pieces[*at].shard & 1 == 0).map(ask).collect();
        let len = pieces.iter().map(|piece| piece.len).max().unwrap_or(0);
        let mut hedge = ReadHedge::new(self, stripe, len, self.read_hedge(stripe));
        loop {
            tokio::select! {
                biased;
                answer = asked.next() => match answer {
                    None => break,
                    Some((at, answer)) => run.take(at, answer),
                },
                () = hedge.due(run.late_shards() & !bad) => {
                    failpoint::reached("client.read_pieces_hedged");
                    let late = run.late().filter_map(|at| self.slot(*stripe.osds.get(pieces[at].shard)?));
                    late.for_each(|slot| slot.read_was_overtaken());
                    break;
                }
            }
        }
        // What failed is decoded, and so is what is slow and may still win; again with each slow one that arrives, if it could not
        // be done without.
        while run.late().next().is_some() {
            let (want, have, mut found) = (run.want(), run.have(), Faults::new());
            let avoid = run.late_shards() & !stripe.missing | run.bad();
            let decoded = {
                let decode = self.decode(stripe, &want, &have, avoid, &mut found);
                tokio::pin!(decode);
                loop {
                    tokio::select! {
                        biased;
                        decoded = &mut decode => break decoded,
                        Some((at, answer)) = asked.next() => run.take(at, answer),
                    }
                    if run.late().next().is_none() {
                        break None;
                    }
                }
            };
            run.decoded(&want, decoded, &found);
            // One that arrived meanwhile was no source of the decoding yet.
            if run.late().count() == want.len() {
                let (at, answer) = asked.next().await?;
                run.take(at, answer);
            }
        }
        run.whole()
    }
}

/// Pieces of one read on their way.
struct Run<'a> {
    pieces: &'a [Piece],
    got: SmallVec<Option<Bytes>, 4>,
    faults: &'a mut Faults,
}

impl Run<'_> {
    fn take(&mut self, at: usize, answer: std::result::Result<Bytes, ShardFault>) {
        match answer {
            Ok(bytes) => self.got[at] = Some(bytes),
            Err(fault) => note(self.faults, self.pieces[at].shard as u8, fault),
        }
    }

    fn late(&self) -> impl Iterator<Item = usize> + '_ {
        self.got.iter().enumerate().filter(|(_, b)| b.is_none()).map(|(at, _)| at)
    }

    /// The shards of late pieces, as bits.
    fn late_shards(&self) -> u64 {
        self.late().fold(0, |bits, at| bits | 1 << self.pieces[at].shard)
    }

    /// The shards that cannot be used, as bits.
    fn bad(&self) -> u64 {
        self.faults.iter().fold(0, |bits, (shard, _)| bits | 1 << shard)
    }

    fn want(&self) -> SmallVec<Piece, 4> {
        self.late().map(|at| self.pieces[at]).collect()
    }

    fn have(&self) -> SmallVec<Have, 4> {
        let pairs = self.pieces.iter().zip(&self.got);
        pairs.filter_map(|(piece, bytes)| Some(Have { piece: *piece, bytes: bytes.clone()? })).collect()
    }

    /// Takes the pieces `want` from decoding, if it could be done, and what it found.
    fn decoded(&mut self, want: &[Piece], decoded: Option<Vec<Bytes>>, found: &Faults) {
        found.iter().for_each(|(shard, fault)| note(self.faults, *shard, *fault));
        for (piece, bytes) in want.iter().zip(decoded.into_iter().flatten()) {
            // A range has one piece of each shard at most.
            let at = self.pieces.iter().position(|p| p.shard == piece.shard).expect("it is one of them");
            self.got[at] = Some(bytes);
        }
    }

    fn whole(self) -> Option<Vec<Bytes>> {
        self.got.into_iter().collect()
    }
}

/// Where reads of a stripe of copies begin. Ids are dense, so this spreads the load.
pub(crate) fn first_copy(stripe: &StripeMeta) -> usize {
    (stripe.id.counter % stripe.code.n() as u64) as usize
}

/// Adds what was learnt of a shard, once.
pub(crate) fn note(faults: &mut Faults, shard: u8, fault: ShardFault) {
    if !faults.iter().any(|(s, _)| *s == shard) {
        faults.push((shard, fault));
    }
}
