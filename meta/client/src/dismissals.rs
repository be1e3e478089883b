//! The mounts that an operator has evicted from a bucket. Their closed files must not return by themselves.
//!
//! A mount that is cut off does not learn why its session has ended. The record is therefore a hidden attribute of the bucket's root,
//! which the leader commits before the eviction. Needs format level 10.

use bytes::Bytes;
use holdfast_objstore_proto::meta::{SetXattr, Xattrs};
use holdfast_objstore_proto::{InodeId, SessionId};

const ATTRIBUTE: &[u8] = b"holdfast.dismissed";
/// Beyond this, the lowest id stands for all sessions up to it.
const LISTED_MAX: usize = 256;

/// Stored as little-endian words: `through`, and then `listed`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Dismissals {
    through: u64,
    /// Ascending.
    listed: Vec<u64>,
}

impl Dismissals {
    /// `xattrs` are those of a bucket's root.
    pub fn of(xattrs: &Xattrs) -> Self {
        let value = xattrs.get(ATTRIBUTE).map_or(&[][..], |value| &value[..]);
        let mut words = value.as_chunks::<8>().0.iter().map(|word| u64::from_le_bytes(*word));

        Self { through: words.next().unwrap_or(0), listed: words.collect() }
    }

    pub fn contains(&self, session: SessionId) -> bool {
        session.0 <= self.through || self.listed.contains(&session.0)
    }

    /// The change that adds `session`.
    pub fn adding(mut self, root: InodeId, session: SessionId) -> SetXattr {
        if !self.contains(session) {
            self.listed.push(session.0);
            self.listed.sort_unstable();
        }
        if self.listed.len() > LISTED_MAX {
            self.through = self.listed.remove(0);
        }

        let words = [self.through].into_iter().chain(self.listed);
        SetXattr::new(root, ATTRIBUTE, Some(Bytes::from_iter(words.flat_map(u64::to_le_bytes))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_bounded_and_forgets_no_session() {
        let dismissed = || (1..=2 * LISTED_MAX as u64).map(|number| SessionId(2 * number));
        let mut xattrs = Xattrs::default();
        for session in dismissed() {
            let change = Dismissals::of(&xattrs).adding(InodeId(1), session);
            assert!(change.is_hidden());
            xattrs = xattrs.changed(&change).unwrap();
        }

        let record = Dismissals::of(&xattrs);
        assert_eq!(record.listed.len(), LISTED_MAX);
        assert!(dismissed().all(|session| record.contains(session)));
        assert!(!record.contains(SessionId(4 * LISTED_MAX as u64 - 1)));
    }
}
