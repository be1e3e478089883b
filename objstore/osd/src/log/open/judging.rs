//! Replays the records behind the checkpoint, and decides where the log ends. It changes nothing.

use super::discovery::Found;
use super::{Recovered, Visitor};
use crate::log::error::{Recovery, Torn};
use crate::log::format::head::{Head, KIND_MAX, KIND_SEAL};
use crate::log::format::{DATA_START, Position};
use crate::log::recover::{Decided, Item, Judge, Next};
use crate::log::scan::{Window, answers, scan_segment};
use crate::log::{Error, Mark, Result};
use holdfast_objstore_base::failpoint;
use std::collections::BTreeMap;

/// What the judging leaves to be done.
pub(in crate::log) struct Tail {
    /// Where to write a seal: the place and its number.
    pub cut: Option<(Position, u64)>,
    /// Lives that are out of service from now on.
    pub orphans: Vec<u32>,
    pub(super) last_seq: u64,
    /// The least life the next segment may have, by the seal the log ends in when nothing is cut.
    pub(super) sealed: Option<u32>,
    /// By life: the first record's number, and the seal's.
    pub(super) scanned: BTreeMap<u32, Scanned>,
    pub(super) from_seq: u64,
}

#[derive(Default, Clone, Copy)]
pub(super) struct Scanned {
    pub(super) first: Option<u64>,
    pub(super) seal: Option<u64>,
}

/// Hands decided items to the visitor and remembers what they say about segments.
struct Deliver<'a> {
    visitor: &'a mut dyn Visitor,
    recovery: &'a mut Recovery,
    scanned: BTreeMap<u32, Scanned>,
    last_seq: u64,
}

impl Deliver<'_> {
    fn record(&mut self, head: &Head) -> Result<()> {
        let position = head.location.position;
        let scanned = self.scanned.entry(position.life).or_default();
        scanned.first.get_or_insert(head.seq);
        if head.kind == KIND_SEAL {
            scanned.seal = Some(head.seq);
        }
        self.last_seq = head.seq;
        if head.kind > KIND_MAX {
            return Ok(());
        }
        self.recovery.records += 1;
        let record = Recovered { kind: head.kind, seq: head.seq, epoch: head.epoch, meta: &head.meta, location: head.location };
        self.visitor.record(record).map_err(Error::Refused)
    }

    fn drain(&mut self, judge: &mut Judge) -> Result<()> {
        while let Some(decided) = judge.decided() {
            match decided {
                Decided::Record(head) => self.record(&head)?,
                Decided::Fault(fault) => {
                    failpoint::reached("osd.log.corrupt_record");
                    self.recovery.faults.push(fault)
                }
            }
        }
        Ok(())
    }
}

pub(in crate::log) async fn judge_all(
    found: &Found,
    log_id: u128,
    blocks: u32,
    from: Option<Mark>,
    visitor: &mut dyn Visitor,
    recovery: &mut Recovery,
) -> Result<Tail> {
    let start = from.unwrap_or(Mark { position: Position { life: 0, block: DATA_START }, seq: 1 });
    recovery.scanned_from = start.seq;
    let mut judge = Judge::new(start.seq);
    let mut deliver = Deliver { visitor, recovery, scanned: BTreeMap::new(), last_seq: start.seq - 1 };

    let mut orphans = Vec::new();
    for (life, segment) in found.in_service.range(start.position.life..) {
        let at_checkpoint = *life == start.position.life;
        match judge.segment(*life, segment.header.seq_floor, at_checkpoint) {
            Next::Orphan => orphans.push(*life),
            Next::Scan => {
                deliver.scanned.entry(*life).or_default();
                let block = if at_checkpoint { start.position.block } else { DATA_START };
                scan_segment(&*segment.file, log_id, *life, blocks, block, &mut judge, |judge| deliver.drain(judge)).await?;
            }
        }
    }

    let durable = judge.durable();
    let mut sealed = judge.sealed();
    let mut cut = None;
    let mut torn: Option<Torn> = None;

    for item in judge.undecided() {
        match item {
            Item::Record(head) if cut.is_none() => {
                let segment = &found.in_service[&head.location.position.life];
                let mut fault = Window::new(&*segment.file, blocks).payload_fault(&head).await;
                if fault.is_some() {
                    // It is cut off for good: a device that fails for a moment does not decide that.
                    answers(&*segment.file).await?;
                    fault = Window::new(&*segment.file, blocks).payload_fault(&head).await;
                }
                match fault {
                    None => deliver.record(&head)?,
                    Some(block) => {
                        failpoint::reached("osd.log.torn_payload");
                        cut = Some((head.location.position, head.seq));
                        let why = format!("block {block} of its payload was not written");
                        torn = Some(Torn { at: head.location.position, seq: head.seq, dropped: 0, why });
                    }
                }
            }
            Item::Gap(gap) if cut.is_none() => {
                cut = Some((gap.at, gap.seq.max(deliver.last_seq + 1)));
                if !gap.looks_clean() {
                    failpoint::reached("osd.log.torn_tail");
                    torn = Some(Torn { at: gap.at, seq: gap.seq, dropped: 0, why: gap.why.to_string() });
                }
            }
            Item::Record(head) => {
                failpoint::reached("osd.log.behind_a_cut");
                let (at, seq) = cut.expect("set above");
                let torn = torn.get_or_insert(Torn { at, seq, dropped: 0, why: "it was not written, though later ones were".into() });
                torn.dropped += (head.kind <= KIND_MAX) as u64;
            }
            Item::Gap(_) => {}
        }
    }

    if let Some((at, _)) = cut {
        sealed = None;
        // Everything behind the cut goes out of service with it.
        orphans.extend(deliver.scanned.keys().filter(|life| **life > at.life));
        deliver.scanned.retain(|life, _| *life <= at.life);
    }

    let (last_seq, scanned) = (deliver.last_seq, deliver.scanned);
    recovery.torn = torn;
    recovery.durable_seen = durable;
    recovery.last_seq = last_seq;
    recovery.orphans = orphans.len() as u32;
    Ok(Tail { cut, orphans, last_seq, sealed, scanned, from_seq: start.seq })
}
