//! Finds the root, the segments and the checkpoints of a log. It changes nothing.

use super::Visitor;
use crate::log::allocation::Backing;
use crate::log::checkpoint::SlotReader;
use crate::log::error::{Fault, Recovery};
use crate::log::format::head::Head;
use crate::log::format::root::Root;
use crate::log::format::segment::{Header, Slots, State as HeaderState, choose};
use crate::log::format::{Bad, DATA_START, Position, VERSION};
use crate::log::scan::Window;
use crate::log::segment::{self, ROOT_FILE, Segment};
use crate::log::state::Checkpoints;
use crate::log::{Error, Mark, Result};
use futures::stream::{FuturesOrdered, StreamExt};
use holdfast_objstore_base::disk::{Disk, File};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::units::BLOCK;
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;

/// Segment headers that are read at once. This fills the queue of a SATA drive, which then chooses the fastest order.
const HEADERS_IN_FLIGHT: usize = 32;

/// The segment files of a folder, by what their headers say.
#[derive(Default)]
pub(in crate::log) struct Found {
    pub in_service: BTreeMap<u32, Arc<Segment>>,
    pub free: VecDeque<Arc<Segment>>,
    /// Ascending: the root's count must never pass a file that is not whole.
    pub raw: VecDeque<u32>,
    /// Numbers of segments that count although a header slot of theirs is damaged.
    pub torn: Vec<u32>,
    /// Numbers of segments that are there and lost.
    pub lost: Vec<u32>,
    pub faults: Vec<Fault>,
}

pub(in crate::log) fn read_root(disk: &dyn Disk, dir: &Path) -> Result<Root> {
    let Some(bytes) = disk.read_small(&dir.join(ROOT_FILE))? else {
        return Err(Error::NotALog(format!("{} has no file '{ROOT_FILE}'", dir.display())));
    };
    match Root::decode(&bytes) {
        Ok(root) => Ok(root),
        Err(Bad::Newer(found)) => Err(Error::NewerFormat { found, known: VERSION }),
        Err(bad) => Err(Error::NotALog(format!("{}: {bad}", dir.join(ROOT_FILE).display()))),
    }
}

/// Opens every segment file and reads its header. Changes nothing.
pub(super) async fn find_segments(disk: &dyn Disk, dir: &Path, root: &Root, blocks: u32) -> Result<Found> {
    let mut found = Found::default();
    let numbers: std::collections::BTreeSet<u32> = disk.list(dir)?.iter().filter_map(|n| segment::number_of(n)).collect();

    for number in 0..root.segments {
        if !numbers.contains(&number) {
            failpoint::reached("osd.log.segment_missing");
            found.faults.push(Fault::Segment { number, why: "the file is missing".into() });
            found.raw.push_back(number);
        }
    }

    let mut unread = VecDeque::new();
    for number in numbers {
        let opened = segment::open_existing(disk, dir, number).and_then(|file| Ok((file.len()?, file)));
        let (len, file) = match opened {
            // The filesystem has lost this file, not the others.
            Err(Error::Io(e)) if e.is_damage() => {
                failpoint::reached("osd.log.segment_unopened");
                found.lost.push(number);
                found.faults.push(Fault::Segment { number, why: e.to_string() });
                continue;
            }
            opened => opened?,
        };

        if len < blocks as u64 * BLOCK as u64 {
            if number < root.segments {
                failpoint::reached("osd.log.segment_short");
                found.lost.push(number);
                found.faults.push(Fault::Segment { number, why: "the file is cut short".into() });
            } else {
                found.raw.push_back(number);
            }
            continue;
        }
        unread.push_back((number, len, file));
    }

    let mut reads = FuturesOrdered::new();
    loop {
        while reads.len() < HEADERS_IN_FLIGHT
            && let Some((number, len, file)) = unread.pop_front()
        {
            reads.push_back(async move {
                let mut is = identify(&*file, root.log_id, number, blocks).await;
                if matches!(is, Err(Bad::Unreadable(_))) {
                    // It would be given up for good: a device that failed for a moment does not decide that.
                    is = identify(&*file, root.log_id, number, blocks).await;
                }
                (number, len, file, is)
            });
        }

        let Some((number, len, file, is)) = reads.next().await else { break };
        match is {
            Ok(None) => found.raw.push_back(number),
            Ok(Some((header, torn))) => {
                if torn {
                    found.torn.push(number);
                }
                // A copy or a restore can leave holes in any log's files.
                let backing = Backing::new(blocks, file.allocated()? < len);
                let segment = Arc::new(Segment { header, file, backing });
                if header.state == HeaderState::Free {
                    found.free.push_back(segment);
                } else if let Some(other) = found.in_service.insert(header.life, segment) {
                    let why = format!("it has the same life ({}) as segment {}: one of them is a copy", header.life, other.header.number);
                    return Err(Error::Damaged(Fault::Segment { number, why }));
                }
            }
            Err(Bad::Newer(found)) => return Err(Error::NewerFormat { found, known: VERSION }),
            Err(bad) => {
                failpoint::reached("osd.log.segment_unreadable");
                found.lost.push(number);
                found.faults.push(Fault::Segment { number, why: bad.to_string() })
            }
        }
    }

    found.raw.make_contiguous().sort_unstable();
    Ok(found)
}

/// What a segment is, from its two header slots and, where a slot is damaged (`true`), its first record. `None`: never in service.
pub(in crate::log) async fn identify(
    file: &dyn File,
    log_id: u128,
    number: u32,
    blocks: u32,
) -> std::result::Result<Option<(Header, bool)>, Bad> {
    let mut window = Window::new(file, DATA_START);
    let mut slots = Vec::with_capacity(2);
    for slot in 0..2 {
        slots.push(match window.get(slot, 1).await {
            Ok(block) => Header::decode(&block),
            Err(bad) => Err(bad),
        });
    }

    if let Some(Bad::Newer(v)) = slots.iter().find_map(|s| s.as_ref().err().filter(|b| matches!(b, Bad::Newer(_)))) {
        return Err(Bad::Newer(*v));
    }
    let slots: [_; 2] = slots.try_into().expect("two slots");
    let chosen = choose(slots, |h| h.log_id == log_id && h.number == number && h.blocks == blocks && h.life > 0);
    if let Slots::Valid { header, other_torn: false } = chosen {
        return Ok(Some((header, false)));
    }
    failpoint::reached("osd.log.header_torn");

    // The first record proves a life that no readable header tells of.
    let mut window = Window::new(file, blocks);
    let first = match window.get(DATA_START, 1).await.and_then(|b| Head::claimed_position(&b)) {
        Ok(claimed) => window.head(log_id, Position { life: claimed.life, block: DATA_START }).await.ok(),
        Err(_) => None,
    };
    let proven = first.map(|head| (head.location.position.life, head.seq));

    let header = match (chosen, proven) {
        (Slots::Valid { header, .. }, Some((life, seq))) if life > header.life => {
            Header { life, state: HeaderState::InService, generation: header.generation + 1, seq_floor: seq, ..header }
        }
        (Slots::Valid { header, .. }, _) => header,
        (_, Some((life, seq))) => Header { log_id, number, life, state: HeaderState::InService, blocks, generation: 2, seq_floor: seq },
        (Slots::Blank, None) => return Ok(None),
        (Slots::Unreadable(bad), None) => return Err(bad),
    };
    Ok(Some((header, true)))
}

/// Gives the newest intact checkpoint to the visitor, and returns its mark.
pub(super) async fn load_checkpoints(
    disk: &dyn Disk,
    dir: &Path,
    root: &Root,
    visitor: &mut dyn Visitor,
    recovery: &mut Recovery,
) -> Result<(Checkpoints, Option<Mark>)> {
    let (mut slots, mut why) = (Vec::new(), None);
    for slot in 0..2 {
        match SlotReader::open(disk, dir, root.log_id, slot).await? {
            Ok(found) => slots.push(found),
            Err(Bad::Newer(found)) => return Err(Error::NewerFormat { found, known: VERSION }),
            Err(Bad::Blank) => {}
            Err(bad) => why = Some(bad),
        }
    }

    slots.sort_by_key(|s| s.header.generation);
    let mut intact = Vec::new();
    while let Some(mut slot) = slots.pop() {
        // The older slot is verified too, because it decides which segments may be retired.
        let loaded = if intact.is_empty() { visitor.load(slot.header.seq, &mut slot).await } else { slot.verify().await.map(Ok) };
        match loaded {
            Ok(Ok(())) => intact.push(slot.header),
            Ok(Err(refusal)) => return Err(Error::Refused(refusal)),
            Err(bad) => why = Some(bad),
        }
    }

    if why.is_some() {
        failpoint::reached("osd.log.checkpoint_torn");
    }
    let (newest, older) = (intact.first(), intact.get(1));
    if newest.is_none() && root.checkpointed {
        failpoint::reached("osd.log.checkpoint_lost");
        let why = why.map_or("both slots are blank".to_string(), |b| b.to_string());
        recovery.faults.push(Fault::Checkpoint { why });
    }

    let generation = newest.map_or(0, |h| h.generation);
    let known = Checkpoints { generation, newest: newest.map(|h| h.position), older: older.map(|h| h.position) };
    Ok((known, newest.map(|h| Mark { position: h.position, seq: h.seq })))
}
