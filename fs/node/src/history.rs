//! The history of the metadata, which is kept outside it so that a rollback shows. See docs/design/metadata.md.
//!
//! Each command is committed by exactly one run, and a run begins after all earlier runs have ended. Two records that break this
//! rule prove that the metadata went back. Missing or late records prove nothing, so losing a history never causes a refusal.
//!
//! ```text
//! stored = "HFH1" · postcard(runs) · CRC-32C of everything before, little-endian
//! ```

use bytes::Bytes;
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_rpc::Message;
use serde::{Deserialize, Serialize};

const MAGIC: &[u8] = b"HFH1";
/// A node that was away for more terms than this is no witness any more.
const RUNS_MAX: usize = 128;

/// One leader's term, or the life of a single process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Run {
    pub incarnation: u32,
    /// The run committed at least the commands `first..=last`.
    pub first: u64,
    /// Random. Term numbers would not do, because a copy repeats them.
    pub id: u64,
    pub last: u64,
}

/// The newest runs of the newest incarnation, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    runs: Vec<Run>,
}

/// Why the metadata is stale.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Finding {
    /// The witness knows a later restore or recovery.
    Recovered,
    /// The witness knows commands up to `last` that this metadata lacks.
    Lost { last: u64 },
}

impl Run {
    fn is(&self, other: &Run) -> bool {
        (self.incarnation, self.first, self.id) == (other.incarnation, other.first, other.id)
    }

    fn overlaps(&self, other: &Run) -> bool {
        self.incarnation == other.incarnation && self.first <= other.last && other.first <= self.last
    }
}

impl History {
    pub(crate) fn of(run: Run) -> History {
        History { runs: vec![run] }
    }

    pub(crate) fn incarnation(&self) -> Option<u32> {
        self.runs.last().map(|run| run.incarnation)
    }

    pub(crate) fn merge(&mut self, other: &History) {
        self.runs.extend(&other.runs);
        let newest = self.runs.iter().map(|run| run.incarnation).max();
        self.runs.retain(|run| Some(run.incarnation) == newest);
        self.runs.sort_by(|a, b| b.cmp(a));
        self.runs.dedup_by(|shorter, longer| shorter.is(longer));
        self.runs.truncate(RUNS_MAX);
        self.runs.reverse();
    }

    /// Compares a witness's history with the `current` run, whose known predecessors are `self`. Earlier incarnations were given up.
    pub(crate) fn judge(&self, current: Run, witness: &History) -> Option<Finding> {
        if witness.runs.iter().any(|run| run.incarnation > current.incarnation) {
            return Some(Finding::Recovered);
        }
        let contradicts = |run: &&Run| match run.is(&current) {
            // A process that was resumed from a snapshot of its memory.
            true => run.last > current.last,
            false => run.last >= current.first || self.runs.iter().any(|own| !own.is(run) && own.overlaps(run)),
        };
        let lost = witness.runs.iter().filter(|run| run.incarnation == current.incarnation).filter(contradicts);
        lost.map(|run| run.last).max().map(|last| Finding::Lost { last })
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = [MAGIC, &Message::new(self, Bytes::new()).expect("plain data encodes").head[..]].concat();
        bytes.extend(crc32c(&bytes).to_le_bytes());
        bytes.into()
    }

    /// The highest incarnation in a stored history.
    pub fn incarnation_in(bytes: &[u8]) -> Option<u32> {
        History::decode(bytes)?.runs.iter().map(|run| run.incarnation).max()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<History> {
        let (content, _) = bytes.split_last_chunk().filter(|(content, sum)| crc32c(content) == u32::from_le_bytes(**sum))?;
        Message::from_parts(Bytes::copy_from_slice(content.strip_prefix(MAGIC)?), Bytes::new()).value().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(id: u64, first: u64, last: u64) -> Run {
        Run { incarnation: 1, first, id, last }
    }

    fn history(runs: &[Run]) -> History {
        History { runs: runs.to_vec() }
    }

    #[test]
    fn every_incomplete_record_of_one_history_agrees() {
        let (known, current) = (history(&[run(1, 1, 9), run(3, 21, 25)]), run(4, 31, 40));
        for witness in [&[][..], &[run(1, 1, 5)], &[run(2, 10, 20), run(3, 21, 30)], &[run(4, 31, 40)]] {
            assert_eq!(known.judge(current, &history(witness)), None, "{witness:?}");
        }
    }

    #[test]
    fn a_rollback_shows_however_far_the_stale_metadata_has_advanced() {
        let original = history(&[run(1, 1, 50)]);
        let (copied, lost) = (history(&[run(1, 1, 20)]), Some(Finding::Lost { last: 50 }));
        assert_eq!(copied.judge(run(2, 25, 25), &original), lost);
        assert_eq!(copied.judge(run(1, 1, 24), &original), lost);
        assert_eq!(history(&[run(1, 1, 20), run(2, 25, 900)]).judge(run(3, 901, 999), &original), lost);
    }

    #[test]
    fn a_later_incarnation_replaces_an_earlier_one() {
        let (old, new) = (run(1, 1, 50), Run { incarnation: 2, ..run(2, 25, 25) });
        assert_eq!(history(&[old]).judge(new, &history(&[old])), None);
        assert_eq!(History::default().judge(old, &history(&[new])), Some(Finding::Recovered));
        let mut merged = history(&[new]);
        merged.merge(&history(&[old]));
        assert_eq!(merged, history(&[new]));
    }

    #[test]
    fn a_merge_keeps_the_longest_record_of_the_newest_runs() {
        let mut merged = History::default();
        for id in 0..1000 {
            merged.merge(&history(&[run(id, id * 10, id * 10 + 5), run(id, id * 10, id * 10)]));
        }
        assert_eq!((merged.runs.len(), merged.runs.last()), (RUNS_MAX, Some(&run(999, 9990, 9995))));
        assert_eq!(History::decode(&merged.encode()), Some(merged));
    }

    #[test]
    fn damage_is_not_taken_for_a_history() {
        let whole = history(&[run(1, 1, 50)]).encode();
        for at in 0..whole.len() {
            let mut flipped = whole.to_vec();
            flipped[at] ^= 1;
            assert_eq!((History::decode(&flipped), History::decode(&whole[..at])), (None, None));
        }
    }
}
