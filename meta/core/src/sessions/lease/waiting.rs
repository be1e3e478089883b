//! Waiting names: the queued changes of a directory whose holder cannot commit them now.
//!
//! The holder has stopped caching the directory, and has reported those names. It keeps its hold, so that it can commit them later.
//! Requests for other names pass that hold. Meanwhile, nobody gets a delegation or a claim.
//! A later report has no new name, so a request that has passed cannot conflict with a later commit.

use super::{Answer, Hold, Row, Using};
use holdfast_objstore_proto::meta::{Attr, Kind, Name, TimeNs};
use holdfast_objstore_proto::{InodeId, SessionId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Names in one report. It exceeds what a mount's queue can change.
pub const WAITING_NAMES_MAX: usize = 1 << 15;

/// Each changed name with its new entry, or `None` if it is removed.
pub type NameChanges = BTreeMap<Name, Option<(InodeId, Kind)>>;

/// A holder's report.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WaitingNames {
    pub dir: InodeId,
    /// The hold with this stamp or an older one is ending.
    pub stamp: u64,
    /// Rises with each report of a session.
    pub number: u64,
    pub names: NameChanges,
    /// The directory's times after these changes.
    pub mtime: TimeNs,
    pub ctime: TimeNs,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Waiting {
    pub report: Arc<WaitingNames>,
    /// The committed directory's count of changes for which `size` and `links` hold.
    counted_at: Option<u64>,
    /// What the names add to the committed size and link count.
    size: i64,
    links: i32,
}

impl Waiting {
    pub fn apply_to(&self, dir: &mut Attr) {
        dir.size = dir.size.saturating_add_signed(self.size);
        dir.nlink = dir.nlink.saturating_add_signed(self.links);
        if self.report.ctime > dir.ctime {
            (dir.mtime, dir.ctime) = (self.report.mtime, self.report.ctime);
        }
    }
}

impl Row {
    pub fn has_waiting_names(&self) -> bool {
        self.all_waiting().next().is_some()
    }

    pub(super) fn all_waiting(&self) -> impl Iterator<Item = &Waiting> {
        self.shares.iter().flat_map(|shares| shares.waiting.values())
    }

    pub fn waiting_names_of(&self, session: SessionId) -> Option<&WaitingNames> {
        Some(&self.shares.as_ref()?.waiting.get(&session)?.report)
    }

    /// Those of all holders. No name has two.
    pub fn waiting_names(&self) -> NameChanges {
        self.all_waiting().flat_map(|waiting| waiting.report.names.clone()).collect()
    }

    /// False if the report is outdated. Another client may then have changed one of its names.
    pub fn accept_waiting_names(&mut self, session: SessionId, report: Arc<WaitingNames>) -> bool {
        let is_holder = self.hold(session).is_some_and(|hold| hold.using != Using::Read && hold.stamp <= report.stamp);
        let is_current = match self.waiting_names_of(session) {
            Some(earlier) => earlier.number <= report.number && report.names.keys().all(|name| earlier.names.contains_key(name)),
            None => report.names.keys().all(|name| self.excludes_others(session, name)),
        };

        if is_holder && is_current {
            self.shares_mut().waiting.insert(session, Waiting { report, counted_at: None, size: 0, links: 0 });
        }
        is_holder && is_current
    }

    /// Decides a request in a directory with waiting names. It waits for the holders that have not reported, and for the reports that it `meets`.
    pub fn pass_waiting_names(&mut self, meets: impl Fn(&NameChanges) -> bool) -> Answer {
        let is_in_the_way = |hold: &Hold| self.waiting_names_of(hold.session).is_none_or(|report| meets(&report.names));
        let holds = Vec::from_iter(self.holds.iter().copied().filter(is_in_the_way));

        if holds.is_empty() { Answer::Through } else { self.recall(&holds) }
    }

    /// Compares the waiting names with the committed directory, whose count of changes is `change`.
    pub fn count_waiting_names<E>(&mut self, change: u64, mut committed: impl FnMut(&Name) -> Result<Option<Kind>, E>) -> Result<(), E> {
        let all = self.shares.iter_mut().flat_map(|shares| Arc::make_mut(shares).waiting.values_mut());
        for waiting in all.filter(|waiting| waiting.counted_at != Some(change)) {
            let (mut size, mut links) = (0, 0);
            for (name, entry) in &waiting.report.names {
                let (old, new) = (committed(name)?, entry.map(|(_, kind)| kind));
                size += i64::from(new.is_some()) - i64::from(old.is_some());
                links += i32::from(new == Some(Kind::Dir)) - i32::from(old == Some(Kind::Dir));
            }
            (waiting.counted_at, waiting.size, waiting.links) = (Some(change), size, links);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::{Ask, Asker, Claim};

    const HOLDER: SessionId = SessionId(1);
    const OTHER: SessionId = SessionId(2);

    fn report(number: u64, names: &[&'static str]) -> Arc<WaitingNames> {
        let names = names.iter().map(|name| (Name::from(*name), Some((InodeId(9), Kind::File)))).collect();
        Arc::new(WaitingNames { dir: InodeId(1), stamp: 5, number, names, mtime: 0, ctime: 0 })
    }

    fn claim(name: &'static str) -> Claim {
        Claim::Name { name: name.into(), ino: InodeId(9), is_dir: false, next: None }
    }

    #[test]
    fn only_requests_for_waiting_names_wait_and_nothing_is_granted() {
        let mut row = Row::default();
        assert!(row.insert(Hold { called: true, ..Hold::new(HOLDER, Using::Write, 5) }));
        assert!(!row.accept_waiting_names(OTHER, report(1, &["new"])));
        assert!(row.accept_waiting_names(HOLDER, report(1, &["new"])));

        assert_eq!(row.pass_waiting_names(|names| names.contains_key(&b"old"[..])), Answer::Through);
        assert_eq!(row.pass_waiting_names(|names| names.contains_key(&b"new"[..])), Answer::Wait);
        let asker = Asker { session: OTHER, caching: true };
        assert_eq!(row.ask(asker, Ask::Delegate, Some(6)), Answer::Through);
        assert_eq!(row.ask(asker, Ask::Change, Some(6)), Answer::Wait);
        assert_eq!(row.claim(OTHER, &claim("other"), Some(6), 0), Answer::Through);

        row.remove(HOLDER);
        assert_eq!(row, Row::default());
    }

    #[test]
    fn a_report_is_refused_if_it_is_late_or_has_a_name_that_others_could_change() {
        let mut row = Row::default();
        for name in ["a", "b"] {
            assert_eq!(row.claim(HOLDER, &claim(name), Some(5), 0), Answer::Granted { stamp: 5 });
        }

        assert!(!row.accept_waiting_names(HOLDER, report(1, &["a", "unclaimed"])));
        assert!(row.accept_waiting_names(HOLDER, report(2, &["a", "b"])));
        assert!(row.accept_waiting_names(HOLDER, report(4, &["a"])));
        assert!(!row.accept_waiting_names(HOLDER, report(3, &["a"])));
        assert!(!row.accept_waiting_names(HOLDER, report(5, &["a", "b"])));
    }
}
