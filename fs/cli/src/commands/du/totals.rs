//! Adds up the pages of `holdfast du`. Like du(1), it remembers each file with several names, so that it counts once.

use holdfast_fs_daemon::api;
use holdfast_objstore_proto::meta::SizeSum;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};

/// A directory with everything below it, for one owner or for all.
pub struct Row {
    /// From the command's path.
    pub path: Vec<u8>,
    pub uid: Option<u32>,
    pub sum: SizeSum,
}

#[derive(Default)]
pub struct Totals {
    sums: BTreeMap<(Vec<u8>, Option<u32>), SizeSum>,
    counted: HashSet<u64>,
    pub skipped: Vec<api::SkippedDirectory>,
}

impl Totals {
    /// Returns the start of the next page.
    pub fn include(&mut self, page: api::SizesPage) -> Option<Vec<u8>> {
        for row in page.rows {
            if row.inode.is_some_and(|inode| !self.counted.insert(inode)) {
                continue;
            }

            let sum = SizeSum { bytes: row.bytes, files: row.files, version_bytes: row.version_bytes, versions: row.versions };
            let path = row.raw_path.unwrap_or(row.path.into_bytes());
            for end in (0..=path.len()).filter(|end| *end == 0 || path.get(*end).is_none_or(|byte| *byte == b'/')) {
                self.sums.entry((path[..end].to_vec(), row.uid)).or_default().include(sum);
            }
        }

        self.skipped.extend(page.skipped);
        page.next
    }

    /// The largest come first. By owner, that is within each directory.
    pub fn rows(&self, by_owner: bool) -> Vec<Row> {
        let mut rows = Vec::from_iter(self.sums.iter().map(|((path, uid), sum)| Row { path: path.clone(), uid: *uid, sum: *sum }));
        if rows.is_empty() && !by_owner {
            rows.push(Row { path: Vec::new(), uid: None, sum: SizeSum::default() });
        }

        let size = |row: &Row| Reverse(row.sum.bytes.saturating_add(row.sum.version_bytes));
        rows.sort_by_cached_key(|row| (by_owner.then(|| row.path.clone()), size(row)));
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_counts_once_and_for_every_directory_above_it() {
        let row =
            |path: &str, bytes: u64, inode: Option<u64>| api::SizeRow { path: path.into(), bytes, files: 1, inode, ..Default::default() };
        let mut totals = Totals::default();
        for rows in [vec![row("a/b", 1, None), row("c", 10, Some(7))], vec![row("", 100, None), row("a", 10, Some(7))]] {
            totals.include(api::SizesPage { rows, ..Default::default() });
        }

        let rows = totals.rows(false);
        let found = Vec::from_iter(rows.iter().map(|row| (str::from_utf8(&row.path).unwrap(), row.sum.bytes, row.sum.files)));
        assert_eq!(found, [("", 111, 3), ("c", 10, 1), ("a", 1, 1), ("a/b", 1, 1)]);
    }
}
