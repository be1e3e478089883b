//! Records on recycled blocks share the flush of their device. All others need the flush of their own file.

use super::*;
use crate::log::format::DATA_START;
use futures::FutureExt;
use holdfast_objstore_base::sim::Rng;
use std::collections::{BTreeMap, BTreeSet};

/// What the last block of a record was before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Ground {
    Fresh,
    /// An earlier life of the segment has written it.
    Recycled,
    /// It lies beyond the records of all earlier lives.
    Tail,
    /// It was written, and then returned to the host.
    Punched,
}

struct History {
    disk: SimDisk,
    log: Log,
    /// The flushed records, with the life of their segment.
    flushed: BTreeMap<String, u32>,
    /// For each segment file, how far its retired lives have reached.
    reached: BTreeMap<u32, u32>,
    /// The same for each life.
    ends: BTreeMap<u32, u32>,
}

impl History {
    async fn new(seed: u64) -> Self {
        let disk = SimDisk::new(seed);
        Log::format(&disk, &dir(), ID, &config()).unwrap();
        let log = open(&disk).await.0;
        Self { disk, log, flushed: BTreeMap::new(), reached: BTreeMap::new(), ends: BTreeMap::new() }
    }

    /// Appends and flushes a record. On the ground `planted`, the flush is answered too early.
    async fn commit(&mut self, name: String, bytes: usize, planted: Option<Ground>) -> Ground {
        let Location { position, .. } = put(&self.log, &name, bytes).await.location;
        let (segment, end) = self.log.0.state.lock().active.as_ref().map(|active| (active.segment.clone(), active.next_block)).unwrap();
        self.ends.insert(position.life, end);

        let ground = match self.reached.get(&segment.header.number) {
            _ if segment.backing.is_mapped(end) => Ground::Recycled,
            Some(reached) if end <= *reached => Ground::Punched,
            Some(_) if segment.backing.is_mapped(DATA_START + 1) => Ground::Tail,
            _ => Ground::Fresh,
        };
        match ground {
            Ground::Recycled if planted == Some(ground) => self.disk.lying_flush(true),
            _ if planted == Some(ground) => segment.backing.note_own_flush(),
            _ => {}
        }

        self.log.flush().await.unwrap();
        self.disk.lying_flush(false);
        self.flushed.insert(name, position.life);
        ground
    }

    async fn retire_oldest(&mut self) {
        let Some(oldest) = self.log.segments().into_iter().find(|segment| segment.settled) else { return };
        self.flushed.retain(|_, life| *life != oldest.life);
        let reached = self.reached.entry(oldest.number).or_default();
        *reached = self.ends.get(&oldest.life).copied().unwrap_or(0).max(*reached);
        self.log.retire(oldest.life).await.unwrap();
    }

    async fn survives_power_cut(&self, seed: u64) -> bool {
        let (_, _, seen) = open(&self.disk.crash(seed)).await;
        let found = BTreeSet::from_iter(seen.metas());
        self.flushed.keys().all(|name| found.contains(name))
    }
}

/// Cuts the power after each flush. Returns the grounds that occurred, or `None` if a flushed record was lost.
async fn search(planted: Option<Ground>) -> Option<BTreeSet<Ground>> {
    let mut grounds = BTreeSet::new();
    for seed in 0..6 {
        let (mut history, mut rng) = (History::new(seed).await, Rng::new(seed));
        for step in 0..80 {
            match rng.below(16) {
                0 | 1 => history.log.roll().await.unwrap(),
                2 => history.log.trim([Trim::Idle, Trim::All][rng.below(2) as usize]).await,
                3..=7 => history.retire_oldest().await,
                _ => {
                    grounds.insert(history.commit(step.to_string(), rng.below(4) as usize * BLOCK, planted).await);
                    history.survives_power_cut(rng.next_u64()).await.then_some(())?;
                }
            }
        }
    }
    Some(grounds)
}

#[tokio::test]
async fn flushed_records_survive_on_recycled_blocks_tails_and_punched_blocks() {
    assert_eq!(search(None).await, Some([Ground::Fresh, Ground::Recycled, Ground::Tail, Ground::Punched].into()));
}

#[tokio::test]
async fn an_early_answer_on_any_of_them_loses_a_record() {
    for ground in [Ground::Recycled, Ground::Tail, Ground::Punched] {
        assert_eq!(search(Some(ground)).await, None, "{ground:?}");
    }
}

#[tokio::test]
async fn a_flush_waits_for_a_record_that_its_owner_has_just_learnt_of() {
    let (log, ..) = open(&rig()).await;
    let (sender, flushed_at_once) = tokio::sync::oneshot::channel();

    // Another thread can find the record in the owner's index at this moment.
    let other = log.clone();
    let then = move |_| sender.send(other.flush().now_or_never().is_some()).unwrap();
    log.append_then(Append::new(1, "found"), then).await.unwrap();
    assert_eq!(flushed_at_once.await, Ok(false));
}
