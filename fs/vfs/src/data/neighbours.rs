//! Read-ahead across files, for programs that read a whole tree.
//!
//! Files that were created together have nearby inode numbers, and a listing returns them in that order. When first reads move up
//! through those numbers, the mount fetches the start of the next files. It considers only files that it holds under a delegation,
//! so reading ahead never recalls one from another client.

use crate::data::Reader;
use crate::inode::Inode;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Kind;
use smallvec::SmallVec;
use std::sync::Arc;

/// Inode numbers beyond the current file that are read ahead. The object cache runs 32 fetches at once, and streams need some of them.
const WINDOW: u64 = 24;
/// Files are asked for in groups of this size, so that their device reads share a system call.
const GROUP: usize = 8;
/// Ascending first reads that make a pattern.
const STREAK_MIN: u32 = 2;
/// Bytes that are fetched of each file. A longer file starts a stream of its own.
const START_BYTES: u64 = 128 << 10;

#[derive(Default)]
pub(crate) struct Neighbours {
    last: u64,
    streak: u32,
    /// Bit `n`: inode `last + n` has been asked for.
    asked: u64,
}

impl Neighbours {
    /// Notes a read at the start of `ino`. Returns the files to fetch, of those that `candidate` finds.
    fn first_read<T>(&mut self, ino: u64, candidate: impl Fn(u64) -> Option<T>) -> SmallVec<[T; GROUP]> {
        match ino.checked_sub(std::mem::replace(&mut self.last, ino)) {
            Some(0) => return SmallVec::new(),
            Some(step @ ..=WINDOW) => (self.streak, self.asked) = (self.streak.saturating_add(1), self.asked >> step),
            _ => (self.streak, self.asked) = (0, 0),
        }
        if self.streak < STREAK_MIN {
            return SmallVec::new();
        }
        let unasked = (1..=WINDOW).filter(|n| self.asked >> n & 1 == 0);
        let found: SmallVec<[(u64, T); GROUP]> = unasked.filter_map(|n| Some((n, candidate(ino.checked_add(n)?)?))).collect();
        let is_urgent = found.first().is_some_and(|(n, _)| *n <= GROUP as u64);
        if !is_urgent && found.len() < GROUP {
            return SmallVec::new();
        }
        self.asked = found.iter().fold(self.asked, |asked, (n, _)| asked | 1 << n);
        found.into_iter().map(|(_, file)| file).collect()
    }
}

impl Reader {
    /// Call it for each read at the start of a file.
    pub(super) fn read_neighbours_ahead(&self, ino: InodeId) {
        let candidate = |ino| self.tables.cached_inode(InodeId(ino)).filter(|inode| inode.kind == Kind::File);
        let files = self.neighbours.lock().first_read(ino.0, candidate);
        let Some(me) = self.me.upgrade().filter(|_| !files.is_empty()) else { return };
        let fetch = async move { futures::future::join_all(files.iter().map(|file| me.prefetch_start(file))).await };
        drop(self.tables.runtime.spawn(fetch));
    }

    async fn prefetch_start(&self, file: &Arc<Inode>) {
        let is_at_rest = {
            let st = file.state.lock();
            st.lease.may_cache() && !st.namespace.is_being_created() && st.is_clean()
        };
        if is_at_rest {
            self.prefetch(file, 0..START_BYTES).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ascending_reader_gets_each_known_file_once_before_it_reads_it() {
        let mut neighbours = Neighbours::default();
        let is_file = |ino: &u64| !ino.is_multiple_of(7) && *ino < 1200;
        let (mut asked, mut groups) = (Vec::new(), 0);
        for (count, ino) in (1000..1200).filter(is_file).enumerate() {
            assert!(count < 3 || asked.contains(&ino), "inode {ino}");
            let files = neighbours.first_read(ino, |ino| Some(ino).filter(is_file));
            groups += usize::from(!files.is_empty());
            asked.extend(files);
        }
        assert_eq!(asked, Vec::from_iter((1004..1200).filter(is_file)));
        assert!(groups <= asked.len() / GROUP + 1, "{groups} groups");
    }

    #[test]
    fn scattered_and_repeated_reads_ask_for_nothing() {
        let mut neighbours = Neighbours::default();
        for ino in (0..500).map(|n| n * 7919 % 1000).chain([40, 40, 40, 40, 39, 38, 37]) {
            assert!(neighbours.first_read(ino, Some).is_empty(), "inode {ino}");
        }
    }
}
