//! Reads of a part of a chunk's map.

use super::world::World;
use crate::{KvRead, StateError, read};
use bytes::Bytes;
use std::cell::RefCell;
use std::ops::ControlFlow;

/// Notes the length of each row.
struct Rows<'a>(&'a dyn KvRead, RefCell<Vec<usize>>);

impl KvRead for Rows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.0.get(key).inspect(|row| self.1.borrow_mut().push(row.as_ref().map_or(0, Bytes::len)))
    }

    fn scan(&self, _: &[u8], _: &[u8], _: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) -> Result<(), StateError> {
        panic!("a miss needs no scan")
    }
}

#[test]
fn the_rows_and_bytes_of_a_miss_grow_with_neither_the_file_nor_the_fragments_of_its_chunk() {
    let cost = |chunks: u64, fragments: u32| {
        let mut w = World::new();
        w.checked = false;
        let f = w.file(w.tree.root, "f");
        for chunk in 0..chunks {
            w.write(f, chunk << 22, 4 << 20);
            w.scatter(f, chunk << 22, fragments, 4096, 8192);
        }
        let rows = Rows(&w.kv, RefCell::default());
        let (_, range, extents) = read::map_part(&rows, f, 0, 8192..12288, &|_| None).unwrap().unwrap();
        assert_eq!((range, extents.len(), extents[0].stripe_offset), (8192..12288, 1, 4096));
        let rows = rows.1.into_inner();
        (rows.len(), rows.iter().sum::<usize>())
    };
    let (small, large) = (cost(1, 40), cost(100, 512));
    assert_eq!((small.0, large.0), (4, 4));
    // Only the numbers in the rows get longer.
    assert!(large.1 <= small.1 + 16 && large.1 < 512, "{small:?} {large:?}");
}

#[test]
fn a_part_has_the_bytes_of_the_whole_map_in_every_form_of_chunk() {
    for fragments in [1, 20, 300] {
        let mut w = World::new();
        let f = w.file(w.tree.root, "f");
        w.write(f, 100_000, 500_000);
        w.scatter(f, 0, fragments, 700, 3000);
        let whole = w.extents(f);
        for start in (0..1_000_000).step_by(31_013) {
            let (_, range, part) = read::map_part(&w.kv, f, 0, start..start + 9000, &|_| None).unwrap().unwrap();
            assert!(range.start <= start.into() && range.end >= u64::from(start + 9000));
            for at in range.step_by(499).take(300) {
                let [found, expected] = [&part, &whole].map(|map| {
                    let extent = map.iter().find(|e| (e.offset..e.offset + u64::from(e.len)).contains(&at));
                    extent.map(|e| (e.stripe.id, u64::from(e.stripe_offset) + at - e.offset))
                });
                assert_eq!(found, expected);
            }
        }
    }
}
