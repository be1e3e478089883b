//! Plans where the copies of a round of cleaning will lie. Pure: no I/O.
//!
//! A record never spans two segments, so a segment ends with an unused rest. Copying in the old order would only move those rests.

/// The end of the log after some records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct End {
    /// The segments that the records have begun.
    pub opened: u32,
    /// The free bytes of the last segment.
    pub rest: u64,
}

impl End {
    /// `room` is the payload of a segment.
    pub fn after(mut self, sizes: impl Iterator<Item = u64>, room: u64) -> End {
        for bytes in sizes {
            if bytes > self.rest {
                self = End { opened: self.opened + 1, rest: room };
            }
            self.rest = self.rest.saturating_sub(bytes);
        }
        self
    }
}

/// Keeps the order, except that later records go first if they fit into the rest that the next one would leave.
/// `rest` is that of the active segment.
pub(super) fn fill_rests<T>(mut records: Vec<T>, size: impl Fn(&T) -> u64, mut rest: u64, room: u64) -> Vec<T> {
    let mut ordered = Vec::with_capacity(records.len());

    while !records.is_empty() {
        ordered.extend(records.extract_if(.., |record| {
            let left = rest.checked_sub(size(record).min(room));
            rest = left.unwrap_or(rest);
            left.is_some()
        }));
        rest = room;
    }
    ordered
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOM: u64 = 12;

    #[test]
    fn small_records_fill_the_rests_that_large_ones_leave() {
        let sizes = vec![4, 4, 1, 4, 4, 1, 4, 4, 3, 3];
        let start = End { opened: 0, rest: 1 };
        assert_eq!(start.after(sizes.iter().copied(), ROOM), End { opened: 4, rest: 9 });

        let ordered = fill_rests(sizes, |bytes| *bytes, start.rest, ROOM);
        assert_eq!(ordered, [1, 4, 4, 4, 4, 1, 4, 3, 4, 3]);
        assert_eq!(start.after(ordered.into_iter(), ROOM), End { opened: 3, rest: 5 });
    }

    #[test]
    fn records_of_one_size_keep_their_order() {
        let records = Vec::from_iter(0..10);
        assert_eq!(fill_rests(records.clone(), |_| 5, 7, ROOM), records);
    }
}
