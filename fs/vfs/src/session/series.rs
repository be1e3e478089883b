//! Numbered names that a mount creates in sequence under a share.
//!
//! The kernel looks a name up before it creates it. The claim of one name reserves the next, so that this lookup needs no request.

use bytes::Bytes;
use holdfast_objstore_proto::InodeId;
use std::collections::HashMap;

/// Series of one mount in one directory. More of them empty the table.
const SERIES_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct Series(HashMap<Bytes, Next>);

#[derive(PartialEq)]
enum Next {
    /// By the create of this inode.
    Asked(InodeId),
    Reserved,
}

impl Series {
    /// Call it before the claim is sent. Returns the name to reserve, if `name` follows one that this mount `has_created`.
    pub fn begin_claim(&mut self, name: &[u8], ino: InodeId, has_created: impl Fn(&[u8]) -> bool) -> Option<Bytes> {
        self.0.remove(name);
        let next = successor(name, has_created)?;
        if self.0.len() >= SERIES_MAX {
            self.0.clear();
        }
        self.0.insert(next.clone(), Next::Asked(ino));
        Some(next)
    }

    /// Replies arrive in any order, so a reservation counts only if no claim of that name has begun or ended since the request.
    pub fn end_claim(&mut self, name: &[u8], ino: InodeId, reserved: Option<&Bytes>) {
        self.0.remove(name);
        if let Some(next) = reserved.and_then(|name| self.0.get_mut(name)).filter(|next| **next == Next::Asked(ino)) {
            *next = Next::Reserved;
        }
    }

    pub fn is_reserved(&self, name: &[u8]) -> bool {
        self.0.get(name) == Some(&Next::Reserved)
    }
}

fn successor(name: &[u8], has_created: impl Fn(&[u8]) -> bool) -> Option<Bytes> {
    let mut start = name.len();
    name.chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()).rev().find_map(|run| {
        start -= run.len();
        let (number, width): (u64, _) = (str::from_utf8(run).ok()?.parse().ok()?, run.len());
        let numbered = |number: u64| [&name[..start], format!("{number:0width$}").as_bytes(), &name[start + width..]].concat();
        let (before, after) = (number.checked_sub(1)?, number.checked_add(1)?);
        has_created(&numbered(before)).then(|| numbered(after).into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_that_has_grown_by_one_grows_again() {
        for (earlier, name, expected) in [
            ("frame0098.mp4", "frame0099.mp4", Some("frame0100.mp4")),
            ("3.8", "3.9", Some("3.10")),
            ("step4-rank7", "step5-rank7", Some("step6-rank7")),
            ("2", "4", None),
            ("a", "b", None),
            ("18446744073709551614", "18446744073709551615", None),
        ] {
            assert_eq!(successor(name.as_bytes(), |name| name == earlier.as_bytes()), expected.map(Bytes::from));
        }
    }

    #[test]
    fn a_late_reply_does_not_hide_a_name_that_was_claimed_meanwhile() {
        for is_overtaken in [false, true] {
            let mut series = Series::default();
            let next = series.begin_claim(b"1", InodeId(1), |_| true);
            if is_overtaken {
                series.end_claim(b"2", InodeId(2), None);
            }
            series.end_claim(b"1", InodeId(1), next.as_ref());
            assert_eq!(series.is_reserved(b"2"), !is_overtaken);
        }
    }
}
