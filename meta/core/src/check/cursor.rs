//! Reads one family in key order, a page at a time, so that several families can be merged.

use super::Report;
use crate::state::record::Record;
use std::collections::VecDeque;
use std::ops::ControlFlow;

const PAGE_BYTES: usize = if cfg!(test) { 1 << 10 } else { 64 << 10 };
/// Above every key that a command can write, and small enough to sort.
const KEY_BYTES_MAX: usize = 8 << 10;

/// A key without its family byte, and its value.
pub(super) type Row = (Vec<u8>, Vec<u8>);

/// Its owner must read it to the end.
pub(super) struct Cursor {
    family: u8,
    page: VecDeque<Row>,
    next_page: Option<Vec<u8>>,
}

impl Cursor {
    pub fn new(family: u8) -> Self {
        Self { family, page: VecDeque::new(), next_page: Some(vec![family]) }
    }

    fn fill(&mut self, r: &mut Report) {
        let Some(from) = self.next_page.take().filter(|_| !r.is_over()) else { return };
        r.is_read[usize::from(self.family)] = true;
        let (kv, mut bytes) = (r.kv, 0);
        let scanned = kv.scan(&from, &[self.family + 1], &mut |key, value| {
            if key.first() != Some(&self.family) || key < &from[..] || key.len() > KEY_BYTES_MAX {
                r.say(format!("a key of family {:02x} is out of order or too long", self.family));
            } else if bytes >= PAGE_BYTES && key > &from[..] {
                self.next_page = Some(key.to_vec());
                return ControlFlow::Break(());
            } else {
                bytes += key.len() + value.len();
                self.page.push_back((key[1..].to_vec(), value.to_vec()));
            }
            ControlFlow::Continue(())
        });
        r.ok(scanned);
    }

    /// The next row, if `wanted` accepts its key.
    pub fn next_if(&mut self, r: &mut Report, wanted: impl FnOnce(&[u8]) -> bool) -> Option<Row> {
        if self.page.is_empty() {
            self.fill(r);
        }
        if wanted(&self.page.front()?.0) { self.page.pop_front() } else { None }
    }

    /// The next row whose key begins with `owner`. Owners must be asked for in order, and rows that are skipped have none.
    pub fn row_of(&mut self, r: &mut Report, owner: &[u8]) -> Option<Row> {
        self.reject_while(r, |key| key < owner);
        self.next_if(r, |key| key.starts_with(owner))
    }

    /// Like [`Cursor::row_of`], for the rows that decode.
    pub fn record_of<T: Record>(&mut self, r: &mut Report, owner: &[u8]) -> Option<(Vec<u8>, T)> {
        loop {
            let (key, value) = self.row_of(r, owner)?;
            if let Some(record) = r.decode(self.family, &key, &value) {
                return Some((key, record));
            }
        }
    }

    /// The remaining rows have no owner.
    pub fn finish(mut self, r: &mut Report) {
        self.reject_while(r, |_| true);
    }

    fn reject_while(&mut self, r: &mut Report, is_stray: impl Fn(&[u8]) -> bool) {
        while let Some((key, _)) = self.next_if(r, &is_stray) {
            r.say(format!("key {:02x} {key:02x?} belongs to a file, directory or object that does not exist", self.family));
        }
    }
}
