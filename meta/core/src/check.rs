//! `check`: reads the whole state and says where it contradicts itself.
//!
//! It changes nothing, and answers whatever bytes the state holds. Its memory does not depend on the number of files or stripes.
//!
//! | A new rule about | Uses |
//! |---|---|
//! | A family with a small limit, such as buckets | `Report::all` |
//! | Any other family | `Report::each` |
//! | A row that refers to an inode or a stripe | A `Claim` of `inodes` or `stripes`. Claims are sorted and merged with the records |
//! | Two large families in different orders | A `Sorter` for one and a `Cursor` for the other, as in `versions` |
//! | Few rows, or rows in the same order | `Report::get` |

mod cluster;
mod cursor;
mod data;
mod events;
mod inodes;
mod jobs;
mod names;
mod owners;
mod packs;
mod protection;
mod replication;
mod sessions;
mod sort;
mod stripes;
mod usage;
mod versions;
mod xattrs;

pub use sort::{SCRATCH_BLOCK_BYTES, Scratch};

use crate::state::keys;
use crate::state::record::{Inode, Record, decode};
use crate::{KvRead, StateError, initialise};
use bytes::Bytes;
use cursor::Cursor;
use holdfast_objstore_proto::InodeId;
use sort::{Sorter, Space};
use std::ops::ControlFlow;

/// Complaints after which it stops: the state is broken, how often does not matter.
const COMPLAINTS_MAX: usize = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rules {
    All,
    /// Without asking whether each file is charged to the right quota. A wrong charge is no reason to refuse a backup.
    Structure,
}

/// One sentence for each contradiction, at most 1,000 of them; empty when the state is sound. An error is a failure of `scratch`.
pub fn check_with(kv: &dyn KvRead, rules: Rules, scratch: &dyn Scratch) -> std::io::Result<Vec<String>> {
    let space = Space::new(Some(scratch));
    let complaints = run(kv, rules, &space);
    space.finish().map(|()| complaints)
}

/// Like [`check_with`], for a state that is small enough to sort in memory.
pub fn check(kv: &dyn KvRead) -> Vec<String> {
    let space = Space::new(None);
    let complaints = run(kv, Rules::All, &space);
    space.finish().map_or_else(|error| vec![error.to_string()], |()| complaints)
}

fn run(kv: &dyn KvRead, rules: Rules, space: &Space) -> Vec<String> {
    let mut report = Report { kv, space, is_read: [false; 256], complaints: Vec::new() };
    report.header();
    let (mut inode_claims, mut stripe_claims) = (Sorter::new(space), stripes::Claims(Sorter::new(space)));
    let mut usage = usage::Recount::new(&mut report, rules);
    versions::check(&mut report, &mut inode_claims);
    let inodes = inodes::check(&mut report, inode_claims, &mut stripe_claims, &mut usage);
    data::check_parts(&mut report, &mut stripe_claims);
    stripes::check(&mut report, stripe_claims, inodes);
    usage.finish(&mut report);
    jobs::check(&mut report);
    replication::check(&mut report);
    sessions::check(&mut report);
    cluster::check(&mut report);
    events::check(&mut report);
    report.other_rows();
    report.complaints
}

struct Report<'a> {
    kv: &'a dyn KvRead,
    space: &'a Space<'a>,
    /// By family.
    is_read: [bool; 256],
    complaints: Vec<String>,
}

impl Report<'_> {
    fn is_over(&self) -> bool {
        self.complaints.len() >= COMPLAINTS_MAX || self.space.has_failed()
    }

    fn say(&mut self, complaint: impl Into<String>) {
        if self.complaints.len() < COMPLAINTS_MAX {
            self.complaints.push(complaint.into());
        }
    }

    fn expect(&mut self, holds: bool, otherwise: impl FnOnce() -> String) {
        if !holds {
            self.say(otherwise());
        }
    }

    fn header(&mut self) {
        // An initialised state is only looked at; the check must not make one.
        let mut held = Header(self.kv, false);
        let checked = initialise(&mut held);
        if let Err(e) = checked {
            self.say(e.to_string());
        } else if held.1 {
            self.say("there is no state");
        }
    }

    /// Reads the rows that no rule has read, so that the database verifies them too.
    fn other_rows(&mut self) {
        let (kv, mut from) = (self.kv, Vec::new());
        let read: Vec<u8> = (0..0xff).filter(|family| self.is_read[usize::from(*family)]).collect();
        for end in read.into_iter().chain([0xff]) {
            if from != [end] {
                let scanned = kv.scan(&from, &[end], &mut |key, _| {
                    self.expect(key.first().is_some_and(|f| keys::FAMILIES.contains(f)), || format!("key {key:02x?} is of no family"));
                    if self.is_over() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                });
                self.ok(scanned);
            }
            from = vec![end.saturating_add(1)];
        }
    }

    fn ok<T>(&mut self, result: Result<T, StateError>) -> Option<T> {
        result.map_err(|e| self.say(e.to_string())).ok()
    }

    fn decode<T: Record>(&mut self, family: u8, key: &[u8], value: &[u8]) -> Option<T> {
        decode(value).map_err(|e| self.say(format!("key {family:02x} {key:02x?}: {e}"))).ok()
    }

    fn has(&mut self, key: &[u8]) -> bool {
        self.ok(self.kv.get(key)).flatten().is_some()
    }

    /// A record that does not decode counts as absent. The pass over its family reports it.
    fn get<T: Record>(&mut self, key: &[u8]) -> Option<T> {
        decode(&self.ok(self.kv.get(key))??).ok()
    }

    fn inode(&mut self, ino: InodeId) -> Option<Inode> {
        self.get(&keys::inode(ino))
    }

    /// Visits the rows of a family in order, by key without its family byte. Returns their number.
    fn each_raw(&mut self, family: u8, mut visit: impl FnMut(&mut Self, &[u8], &[u8])) -> u64 {
        let (mut rows, mut count) = (Cursor::new(family), 0);
        while let Some((key, value)) = rows.next_if(self, |_| true) {
            visit(self, &key, &value);
            count += 1;
        }
        count
    }

    /// The same for records. Those that do not decode are reported.
    fn each<T: Record>(&mut self, family: u8, mut visit: impl FnMut(&mut Self, &[u8], T)) -> u64 {
        self.each_raw(family, |r, key, value| {
            if let Some(record) = r.decode(family, key, value) {
                visit(r, key, record);
            }
        })
    }

    fn count<T: Record>(&mut self, family: u8) -> u64 {
        self.each(family, |_, _, _: T| {})
    }

    /// Only for a family whose size has a small limit.
    fn all<T: Record>(&mut self, family: u8) -> Vec<(Vec<u8>, T)> {
        let mut found = Vec::new();
        self.each(family, |_, key, record| found.push((key.to_vec(), record)));
        found
    }
}

/// The sort key of two numbers.
fn pair(high: u64, low: u64) -> u128 {
    (u128::from(high) << 64) | u128::from(low)
}

/// Big-endian number at the start (or wherever `at` says) of a key; zero when the key is too short, which the caller complains about.
fn number(key: &[u8], at: usize) -> u64 {
    key.get(at..at + 8).and_then(|b| b.try_into().ok()).map_or(0, u64::from_be_bytes)
}

/// Lets `initialise` look without writing; notes whether it wanted to.
struct Header<'a>(&'a dyn KvRead, bool);

impl KvRead for Header<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, crate::StateError> {
        self.0.get(key)
    }
    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) -> Result<(), crate::StateError> {
        self.0.scan(from, to, visit)
    }
}

impl crate::Kv for Header<'_> {
    fn put(&mut self, _: &[u8], _: Bytes) {
        self.1 = true;
    }
    fn delete(&mut self, _: &[u8]) {
        self.1 = true;
    }
}
