//! Detects walks, and keeps the budget of all guesses. Pure: no I/O.
//!
//! A *miss* is a request that a program waits for. A miss and a used guess add to the credit of their kind, and every guess takes from it.
//! A walk therefore soon guesses whole directories, and a program that picks files at random wastes at most [`MISS_CREDIT`] guesses per miss.
//!
//! A program that changes a few files in each of many directories uses few of its guesses, so their regions have a credit of their own.
//!
//! One listing brings many entries, so listings have a stricter rule. The unused ones have at most a tenth as many entries as the used ones.

use holdfast_meta_client::PREFETCH_MAX;
use holdfast_objstore_proto::InodeId;
use std::collections::VecDeque;

const MISS_CREDIT: usize = 4;
const USE_CREDIT: usize = 2;
const CREDIT_MAX: usize = 2 * PREFETCH_MAX;
/// Nothing is guessed for others with less. It takes four misses.
const GROUP_MIN: usize = 16;
/// A new mount asks for the map together with this many lookups.
const FIRST_MAPS: usize = 8;
/// A walk ends after this long without a miss or a used guess. Only its credits stay.
const IDLE_NS: u64 = 3_000_000_000;

/// A habit gains two for each file that needs a map or an upgrade, and loses one for each file that the walk passes.
/// It thus forms while more than half of the files need one.
const HABIT_MIN: usize = 8;
const HABIT_MAX: usize = 32;

/// Hints begin after this many misses of inodes that a guess was refused.
const CALLBACKS_MIN: u32 = 2;
/// Misses in a row that each guess, although their own inode is refused. That is enough to begin hints and to collect.
const FAILURES_MAX: u32 = 6;
/// After those, only one miss in this many guesses.
const RETRY_EVERY: u32 = 16;

/// Opens for writing are guessed after this many of consecutive files.
const OPENS_MIN: usize = 8;
/// If the mount dies, each guessed open reports a possible loss. There are therefore few.
const OPENS_AHEAD: usize = 16;

/// Regions are guessed after this many misses of the write delegations of directories.
const SCATTERED_MIN: usize = 8;
/// What each needed write delegation adds to their credit. They keep up with a program that changes one entry in this many.
const REGION_CREDIT: usize = 16;

/// Listing ahead begins when the program has entered this many subdirectories of listed directories.
const DIRECTORIES_MIN: usize = 4;
/// Used entries for each entry that may be listed ahead.
const ENTRIES_PER_GUESS: usize = 10;
/// The habit of following the names gains one for each directory that a lookup enters in their order, and loses one for each other.
const BY_NAME_MIN: usize = 2;
const BY_NAME_MAX: usize = 8;
/// Directories whose subdirectories are remembered. It exceeds the depth of most trees.
const PARENTS_MAX: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Want {
    /// A directory entry, its attributes and its read delegation.
    Name,
    /// The map of a file's start.
    Map,
    Write,
}

/// A file that a program needs, and its successor in the listing.
#[derive(Clone, Copy)]
pub(crate) struct Position {
    pub ino: InodeId,
    pub next: Option<InodeId>,
}

/// What may go with a miss.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Plan {
    pub count: usize,
    pub sends_hints: bool,
    /// The program follows the inode numbers, and not the listing.
    pub is_by_number: bool,
}

/// The state of one [`Want`] in the current walk.
#[derive(Default)]
struct Track {
    last: Option<Position>,
    is_by_number: bool,
    habit: usize,
    /// The files that the last guess did not get, in its order.
    refused: VecDeque<InodeId>,
    /// Misses of such files.
    callbacks: u32,
    /// Misses since a guess has last got the inode of its miss.
    failures: u32,
}

/// The consecutive files that a program has opened for writing.
#[derive(Default)]
struct Opens {
    last: Option<Position>,
    length: usize,
    is_by_number: bool,
    /// Guesses in a row that did not get the file of their miss.
    failures: u32,
}

/// The changes of the current walk, if they are spread over many directories.
#[derive(Default)]
struct Scattered {
    directories: usize,
    credit: usize,
}

/// The listings of the current walk. Each count is in entries, and a directory counts as one entry itself.
#[derive(Default)]
struct Listings {
    /// The directories whose subdirectories come next, the nearest first.
    parents: VecDeque<InodeId>,
    directories: usize,
    /// In the directories that the program has entered, without those directories themselves.
    entered: usize,
    /// Guessed and not entered.
    unused: usize,
    /// The part of `unused` that the program is still expected to enter.
    ahead: usize,
    by_name: usize,
}

pub(crate) struct Walk {
    /// By [`Want`].
    credits: [usize; 3],
    tracks: [Track; 3],
    opens: Opens,
    scattered: Scattered,
    /// The directory whose entries the walk is changing.
    changing: Option<InodeId>,
    listings: Listings,
    active_ns: u64,
}

impl Default for Walk {
    fn default() -> Self {
        Self {
            credits: [0, FIRST_MAPS, 0],
            tracks: Default::default(),
            opens: Opens::default(),
            scattered: Scattered::default(),
            changing: None,
            listings: Listings::default(),
            active_ns: 0,
        }
    }
}

impl Walk {
    /// Call it before each miss or use.
    pub fn advance(&mut self, now_ns: u64) {
        if now_ns.saturating_sub(self.active_ns) > IDLE_NS {
            *self = Self { credits: self.credits, ..Self::default() };
        }
        self.active_ns = now_ns;
    }

    pub fn credit(&self, want: Want) -> usize {
        self.credits[want as usize]
    }

    pub fn earn(&mut self, want: Want, amount: usize) {
        self.credits[want as usize] = CREDIT_MAX.min(self.credit(want) + amount);
    }

    pub fn spend(&mut self, want: Want) {
        self.credits[want as usize] = self.credit(want).saturating_sub(1);
    }

    /// A miss that says nothing about the order of files. Returns how many guesses may go with it.
    pub fn miss(&mut self, want: Want) -> usize {
        self.earn(want, MISS_CREDIT);
        Some(self.credit(want)).filter(|credit| *credit >= GROUP_MIN).unwrap_or(0)
    }

    pub fn miss_at(&mut self, want: Want, position: Position) -> Plan {
        // A program that polls one file is no walk.
        if self.tracks[want as usize].last.is_some_and(|last| last.ino == position.ino) {
            return Plan::default();
        }
        let count = self.miss(want);
        self.move_to(want, position);

        let track = &mut self.tracks[want as usize];
        if let Some(skipped) = track.refused.iter().position(|ino| *ino == position.ino) {
            track.refused.drain(..=skipped);
            // The skipped files may be the work of their holder, from which a hint would take them.
            track.callbacks = if skipped > 0 && want == Want::Write { 0 } else { track.callbacks.saturating_add(1) };
        }

        let is_due = track.failures < FAILURES_MAX || track.failures.is_multiple_of(RETRY_EVERY);
        if !is_due {
            track.failures += 1;
        }
        Plan { count: if is_due { count } else { 0 }, sends_hints: track.callbacks >= CALLBACKS_MIN, is_by_number: track.is_by_number }
    }

    /// A program has used a guess. A directory has no position.
    pub fn used(&mut self, want: Want, position: Option<Position>) {
        self.earn(want, USE_CREDIT);
        if let Some(position) = position {
            self.move_to(want, position);
        }
    }

    fn move_to(&mut self, want: Want, position: Position) {
        let track = &mut self.tracks[want as usize];
        if let Some(last) = track.last.replace(position) {
            let follows_numbers = last.ino.0.wrapping_add(1) == position.ino.0;
            let follows_listing = last.next == Some(position.ino);
            if follows_numbers != follows_listing {
                track.is_by_number = follows_numbers;
            }
        }

        match want {
            Want::Name => self.pass_files(1),
            Want::Map | Want::Write => track.habit = HABIT_MAX.min(track.habit + 2),
        }
    }

    fn pass_files(&mut self, count: usize) {
        for track in &mut self.tracks {
            track.habit = track.habit.saturating_sub(count.min(HABIT_MAX / 2));
        }
    }

    /// Records the answer to the guess of a miss. `refused` leaves out the inode of that miss.
    pub fn answered(&mut self, want: Want, has_own: bool, refused: VecDeque<InodeId>) {
        let track = &mut self.tracks[want as usize];
        track.refused = refused;
        track.failures = if has_own { 0 } else { track.failures + 1 };
    }

    /// Whether the walk needs this for most of its files.
    pub fn has_habit(&self, want: Want) -> bool {
        self.tracks[want as usize].habit >= HABIT_MIN
    }

    pub fn sends_hints(&self, want: Want) -> bool {
        self.tracks[want as usize].callbacks >= CALLBACKS_MIN
    }

    /// The next guesses are entries of `dir`, which the mount is changing.
    pub fn change_entries_of(&mut self, dir: InodeId) {
        self.changing = Some(dir);
    }

    /// That directory, while the walk goes on changing files.
    pub fn changing(&self, now_ns: u64) -> Option<InodeId> {
        self.changing.filter(|_| now_ns.saturating_sub(self.active_ns) <= IDLE_NS && self.has_habit(Want::Write))
    }

    // ---- regions ----

    /// A program needs a write delegation that was a miss or a guess.
    pub fn earn_region(&mut self) {
        self.scattered.credit = CREDIT_MAX.min(self.scattered.credit + REGION_CREDIT);
    }

    /// The write delegation of a directory is a miss. Returns how many inodes of its region may go with it.
    pub fn miss_directory(&mut self) -> usize {
        self.scattered.directories += 1;
        let is_due = self.scattered.directories >= SCATTERED_MIN && !self.sends_hints(Want::Write);
        if is_due { self.scattered.credit.min(PREFETCH_MAX - 1) } else { 0 }
    }

    /// Records the answer to a guess of `count` inodes. If other clients hold the directory of its miss, they may hold the others too.
    pub fn region_answered(&mut self, count: usize, has_own: bool) {
        self.scattered.credit = self.scattered.credit.saturating_sub(count);
        if !has_own {
            self.scattered = Scattered::default();
        }
    }

    // ---- opens for writing ----

    /// A program opens this file for writing. Returns what may go with its request.
    pub fn open_at(&mut self, position: Position) -> Plan {
        let opens = &mut self.opens;
        if let Some(last) = opens.last.replace(position).filter(|last| last.ino != position.ino) {
            let follows_numbers = last.ino.0.wrapping_add(1) == position.ino.0;
            let follows_listing = last.next == Some(position.ino);
            opens.length = if follows_numbers || follows_listing { opens.length + 1 } else { 0 };
            if follows_numbers != follows_listing {
                opens.is_by_number = follows_numbers;
            }
        }

        let count = if opens.length >= OPENS_MIN { OPENS_AHEAD } else { 0 };
        Plan { count, sends_hints: true, is_by_number: opens.is_by_number }
    }

    /// Records the answer to a guess of opens. The first one may only send hints. If their holder ignores them, the run begins again.
    pub fn opens_answered(&mut self, has_own: bool) {
        let opens = &mut self.opens;
        opens.failures = if has_own { 0 } else { opens.failures + 1 };
        if opens.failures > CALLBACKS_MIN {
            opens.length = 0;
        }
    }

    // ---- listings ----

    /// The program has entered a directory of `parent` whose listing was a miss.
    pub fn entered_unlisted(&mut self, parent: InodeId, entries: usize) {
        let listings = &mut self.listings;
        listings.directories += usize::from(listings.parents.contains(&parent));
        listings.entered += entries - 1;
        // The miss suggests that as many guessed entries were the wrong ones.
        listings.ahead = listings.ahead.saturating_sub(entries);
        self.pass_files(entries - 1);
    }

    /// The program has entered a directory whose listing was a guess.
    pub fn entered_listed(&mut self, entries: usize) {
        self.listings.entered += entries - 1;
        self.return_listing_room(entries);
        self.pass_files(entries - 1);
    }

    pub fn listed_ahead(&mut self, entries: usize) {
        self.listings.unused += entries;
        self.listings.ahead += entries;
    }

    /// The entries to list ahead now, or 0. It waits until a request is as large as what is still ahead, so that there are few requests.
    pub fn listing_allowance(&self, ahead_max: usize) -> usize {
        let room = self.listing_room(ahead_max);
        let is_due = self.listings.by_name < BY_NAME_MIN && room >= self.listings.ahead.min(PREFETCH_MAX);
        if is_due { room } else { 0 }
    }

    /// The entries that may go with the miss of a directory, if the program follows the names. Otherwise 0.
    pub fn allowance_by_name(&self, ahead_max: usize) -> usize {
        if self.listings.by_name >= BY_NAME_MIN { self.listing_room(ahead_max) } else { 0 }
    }

    fn listing_room(&self, ahead_max: usize) -> usize {
        let Listings { directories, entered, unused, ahead, .. } = self.listings;
        let room = (entered / ENTRIES_PER_GUESS).saturating_sub(unused).min(ahead_max.saturating_sub(ahead));
        if directories >= DIRECTORIES_MIN { room.min(PREFETCH_MAX) } else { 0 }
    }

    /// Undoes [`Self::listed_ahead`].
    pub fn return_listing_room(&mut self, entries: usize) {
        self.listings.unused = self.listings.unused.saturating_sub(entries);
        self.listings.ahead = self.listings.ahead.saturating_sub(entries);
    }

    /// A lookup has entered a directory that was not listed.
    pub fn note_order_of_lookups(&mut self, is_by_name: bool) {
        let habit = &mut self.listings.by_name;
        *habit = if is_by_name { BY_NAME_MAX.min(*habit + 1) } else { habit.saturating_sub(1) };
    }

    /// A program that reads directories usually follows their listings.
    pub fn note_read_directory(&mut self) {
        self.listings.by_name = 0;
    }

    /// The subdirectories of `dir` come next.
    pub fn push_parent(&mut self, dir: InodeId) {
        let parents = &mut self.listings.parents;
        parents.retain(|parent| *parent != dir);
        parents.truncate(PARENTS_MAX - 1);
        parents.push_front(dir);
    }

    pub fn next_parent(&self) -> Option<InodeId> {
        self.listings.parents.front().copied()
    }

    pub fn drop_parent(&mut self, dir: InodeId) {
        self.listings.parents.retain(|parent| *parent != dir);
    }
}
