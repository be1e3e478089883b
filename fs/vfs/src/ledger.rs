//! The facts that a mount's next process needs, in memory that outlives this one. `docs/dev/formats/sessions.md` has the format.
//!
//! Each fact is a record that lives as long as its [`Note`]. Writing one takes no system call.
//! The process can be killed between any two stores, so a record becomes visible with one last store of its header.

pub(crate) mod record;

use holdfast_objstore_proto::SessionId;
use parking_lot::Mutex;
pub use record::{Record, Unusable};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The version that this release writes.
pub const VERSION: u64 = 1;
/// The versions that it reads.
pub const READABLE: &[u64] = &[VERSION];
const VERSION_AT: usize = 0;
/// Not zero once a record has found no room.
const OVERFLOW_AT: usize = 1;
const SUCCESSOR_AT: usize = 2;
const FIRST_RECORD_AT: usize = 3;
/// A slot has 2^class words.
const CLASSES: usize = 12;

/// Zeroed words that stay at their address.
pub trait Memory: Send + Sync + 'static {
    fn words(&self) -> &[AtomicU64];
}

impl Memory for Vec<AtomicU64> {
    fn words(&self) -> &[AtomicU64] {
        self
    }
}

/// The default one records nothing.
#[derive(Clone, Default)]
pub struct Ledger(Option<Arc<Book>>);

struct Book {
    memory: Arc<dyn Memory>,
    slots: Mutex<Slots>,
    is_frozen: AtomicBool,
}

struct Slots {
    end: usize,
    free: [Vec<u32>; CLASSES],
}

/// The first word of a slot. The tag of a free slot is 0.
///
/// A tag whose low byte is 0 marks an optional record, which a reader may skip.
#[derive(Clone, Copy)]
struct Header {
    class: u8,
    tag: u16,
    fields: u8,
    name_bytes: u16,
}

impl Header {
    fn free(class: u8) -> Self {
        Self { class, tag: 0, fields: 0, name_bytes: 0 }
    }

    fn to_word(self) -> u64 {
        let [low, high] = self.tag.to_le_bytes().map(u64::from);
        u64::from(self.class) | low << 8 | u64::from(self.fields) << 16 | u64::from(self.name_bytes) << 24 | high << 40
    }

    fn from_word(word: u64) -> Self {
        let tag = u16::from_le_bytes([(word >> 8) as u8, (word >> 40) as u8]);
        Self { class: word as u8, tag, fields: (word >> 16) as u8, name_bytes: (word >> 24) as u16 }
    }

    fn words(self) -> usize {
        1 + usize::from(self.fields) + usize::from(self.name_bytes).div_ceil(8)
    }
}

impl std::fmt::Debug for Ledger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Ledger").field(&self.is_kept()).finish()
    }
}

impl Ledger {
    pub fn new(memory: Arc<dyn Memory>) -> Self {
        memory.words()[VERSION_AT].store(VERSION, Ordering::Release);
        let slots = Mutex::new(Slots { end: FIRST_RECORD_AT, free: Default::default() });
        Self(Some(Arc::new(Book { memory, slots, is_frozen: AtomicBool::new(false) })))
    }

    pub fn is_kept(&self) -> bool {
        self.0.is_some()
    }

    /// `record` is called only if the ledger is kept.
    pub fn note(&self, record: impl FnOnce() -> Record) -> Note {
        Note(self.0.as_ref().and_then(|book| Some((book.clone(), book.write(&record())?))))
    }

    pub fn is_frozen(&self) -> bool {
        self.0.as_ref().is_some_and(|book| book.words().is_none())
    }

    /// Ignores all later changes, so that the rest of this process can end in any order.
    pub fn freeze(&self) {
        self.0.iter().for_each(|book| book.is_frozen.store(true, Ordering::SeqCst));
    }
}

impl Book {
    /// `None` once the ledger is frozen.
    fn words(&self) -> Option<&[AtomicU64]> {
        (!self.is_frozen.load(Ordering::SeqCst)).then(|| self.memory.words())
    }

    fn write(&self, record: &Record) -> Option<u32> {
        let (words, (tag, fields, name)) = (self.words()?, record.encode());
        let mut header = Header { class: 0, tag, fields: fields.len() as u8, name_bytes: name.len() as u16 };
        header.class = header.words().next_power_of_two().ilog2() as u8;
        let Some(at) = self.allocate(words, header.class) else {
            words[OVERFLOW_AT].store(1, Ordering::Release);
            return None;
        };
        let name = name.chunks(8).map(|bytes| bytes.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)));
        fields.into_iter().chain(name).zip(&words[at + 1..]).for_each(|(value, word)| word.store(value, Ordering::Relaxed));
        words[at].store(header.to_word(), Ordering::Release);
        Some(at as u32)
    }

    fn allocate(&self, words: &[AtomicU64], class: u8) -> Option<usize> {
        let mut slots = self.slots.lock();
        if let Some(at) = slots.free.get_mut(usize::from(class))?.pop() {
            return Some(at as usize);
        }
        let (at, end) = (slots.end, slots.end + (1 << class));
        (end <= words.len() && u32::try_from(end).is_ok()).then(|| {
            // A reader stops at the first header that is zero.
            words[at].store(Header::free(class).to_word(), Ordering::Release);
            slots.end = end;
            at
        })
    }
}

/// Keeps one record in the ledger.
#[derive(Default)]
pub struct Note(Option<(Arc<Book>, u32)>);

impl std::fmt::Debug for Note {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Note").field(&self.is_kept()).finish()
    }
}

impl Note {
    pub fn is_kept(&self) -> bool {
        self.0.is_some()
    }

    fn first_field(&self) -> Option<&AtomicU64> {
        let (book, at) = self.0.as_ref()?;
        Some(&book.words()?[*at as usize + 1])
    }

    /// Changes the record's first field.
    pub fn set(&self, value: u64) {
        self.first_field().into_iter().for_each(|field| field.store(value, Ordering::Release));
    }

    pub fn update(&self, change: impl Fn(u64) -> u64) {
        if let Some(field) = self.first_field() {
            let _ = field.try_update(Ordering::AcqRel, Ordering::Acquire, |old| Some(change(old)));
        }
    }
}

impl Drop for Note {
    fn drop(&mut self) {
        let Some((book, at)) = &self.0 else { return };
        let Some(word) = book.words().map(|words| &words[*at as usize]) else { return };
        let class = Header::from_word(word.load(Ordering::Relaxed)).class;
        word.store(Header::free(class).to_word(), Ordering::Release);
        book.slots.lock().free[usize::from(class)].push(*at);
    }
}

/// Leaves the session that is about to take over in a ledger that [`read`] has accepted. Returns that of an earlier attempt.
pub fn note_successor(words: &[AtomicU64], session: SessionId) -> Option<SessionId> {
    Some(words.get(SUCCESSOR_AT)?.swap(session.0, Ordering::AcqRel)).filter(|earlier| *earlier != 0).map(SessionId)
}

/// The records that an ended process has left, in no particular order.
pub fn read(words: &[AtomicU64]) -> Result<Vec<Record>, Unusable> {
    let word = |at: usize| words.get(at).map_or(0, |word| word.load(Ordering::Acquire));
    if !READABLE.contains(&word(VERSION_AT)) {
        return Err(Unusable::Version(word(VERSION_AT)));
    }
    if word(OVERFLOW_AT) != 0 {
        return Err(Unusable::Overflow);
    }

    let (mut records, mut at) = (Vec::new(), FIRST_RECORD_AT);
    while word(at) != 0 {
        let header = Header::from_word(word(at));
        if usize::from(header.class) >= CLASSES || header.words() > 1 << header.class {
            return Err(Unusable::Damaged);
        }

        if header.tag != 0 {
            let name_at = at + 1 + usize::from(header.fields);
            let fields: smallvec::SmallVec<u64, 8> = (at + 1..name_at).map(word).collect();
            let name = (name_at..).flat_map(|at| word(at).to_le_bytes()).take(header.name_bytes.into()).collect();
            match Record::decode(header.tag, &fields, name) {
                Some(record) => records.push(record),
                None if header.tag as u8 == 0 => {}
                None => return Err(Unusable::Damaged),
            }
        }
        at += 1 << header.class;
    }

    Ok(records)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::InodeId;

    fn memory(words: usize) -> Arc<Vec<AtomicU64>> {
        Arc::new((0..words).map(|_| AtomicU64::new(0)).collect())
    }

    #[test]
    fn every_record_reads_back_until_its_note_is_dropped() {
        let memory = memory(1024);
        let ledger = Ledger::new(memory.clone());
        // The memory holds a few rounds at most, so slots must be reused.
        for _ in 0..100 {
            let notes: Vec<_> = Record::samples().into_iter().map(|record| ledger.note(|| record)).collect();
            let found = read(&memory).unwrap();
            assert!(found.len() == notes.len() && Record::samples().iter().all(|record| found.contains(record)), "{found:?}");
        }
        assert_eq!(read(&memory), Ok(Vec::new()));
    }

    #[test]
    fn a_frozen_ledger_keeps_its_last_state() {
        let memory = memory(64);
        let ledger = Ledger::new(memory.clone());
        let note = ledger.note(|| Record::Errors { state: 2, ino: InodeId(7) });
        note.set(5);
        ledger.freeze();
        note.set(9);
        drop((note, ledger.note(|| Record::Sealed)));
        assert_eq!(read(&memory), Ok(vec![Record::Errors { state: 5, ino: InodeId(7) }]));
    }

    #[test]
    fn an_incomplete_or_newer_ledger_is_refused() {
        let memory = memory(8);
        let ledger = Ledger::new(memory.clone());
        let _notes: Vec<_> = (0..4).map(|ino| ledger.note(|| Record::Unsynced { updated_ns: 0, ino: InodeId(ino) })).collect();
        assert_eq!(read(&memory), Err(Unusable::Overflow));
        memory[VERSION_AT].store(VERSION + 1, Ordering::Relaxed);
        assert_eq!(read(&memory), Err(Unusable::Version(VERSION + 1)));
    }
}
