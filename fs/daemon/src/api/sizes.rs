//! Turns a page of `holdfast du` into the message that the API and the command show.

use super::{SizeRow, SizesPage, SkippedDirectory, raw};
use holdfast_objstore_proto::meta::{Name, SizeGroup, SizePage, SizeSum, SkipReason};

impl SizesPage {
    pub fn of(page: SizePage, next: Option<Vec<u8>>) -> Self {
        Self { rows: page.sums.into_iter().map(row).collect(), skipped: page.skipped.into_iter().map(skipped).collect(), next }
    }
}

fn row((group, SizeSum { bytes, files, version_bytes, versions }): (SizeGroup, SizeSum)) -> SizeRow {
    SizeRow {
        path: String::from_utf8_lossy(&group.path).into(),
        raw_path: raw(&group.path),
        uid: group.uid,
        inode: group.shared.map(|ino| ino.0),
        bytes,
        files,
        version_bytes,
        versions,
    }
}

fn skipped((path, reason): (Name, SkipReason)) -> SkippedDirectory {
    let reason = match reason {
        SkipReason::Unlistable => "unlistable",
        SkipReason::TooDeep => "too deep",
    };
    SkippedDirectory { path: String::from_utf8_lossy(&path).into(), raw_path: raw(&path), reason: reason.into() }
}
