//! What a restore changes, for the operator.

use holdfast_objstore_proto::meta::{Limits, Name};
use std::collections::BTreeMap;

/// The changes that a plan lists by path, at most.
const LISTED_MAX: usize = 1000;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreCounts {
    pub restored: u64,
    pub removed: u64,
    pub unchanged: u64,
    /// Names that someone changed during the restore.
    pub skipped: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreAction {
    Create,
    Replace,
    Remove,
}

/// Paths start at the bucket's root and have no leading slash.
#[derive(Debug, Clone, Default)]
pub struct RestorePlan {
    pub counts: RestoreCounts,
    /// The part of `counts.restored` that takes the place of another file.
    pub replaced: u64,
    /// The first thousand.
    pub changes: Vec<(RestoreAction, Name)>,
    /// Directories that come back and get their quotas again.
    pub quotas: Vec<(Name, Limits)>,
    /// Directories that are removed with their quotas.
    pub ended_quotas: Vec<(Name, Limits)>,
    pub warnings: Vec<String>,
    /// For each S3 ACL that returns: the first object that gets it, and the number of them.
    acls: BTreeMap<String, (Name, u64)>,
}

impl RestorePlan {
    pub(super) fn add_acl(&mut self, path: &Name, acl: String) {
        self.acls.entry(acl).or_insert_with(|| (path.clone(), 0)).1 += 1;
    }

    /// Sets the warnings: the given ones, and one for each ACL that returns.
    pub(super) fn warn(&mut self, warnings: Vec<String>) {
        let about_acl = |(acl, (first, count)): (&String, &(Name, u64))| {
            let others = if *count > 1 { format!(" and {} more", count - 1) } else { String::new() };
            format!("the restore brings back the ACL {acl} of {}{others}", String::from_utf8_lossy(first))
        };
        self.warnings = warnings.into_iter().chain(self.acls.iter().map(about_acl)).collect();
    }

    pub(super) fn add(&mut self, action: RestoreAction, path: &Name) {
        self.counts.removed += u64::from(action == RestoreAction::Remove);
        self.counts.restored += u64::from(action != RestoreAction::Remove);
        self.replaced += u64::from(action == RestoreAction::Replace);
        if self.changes.len() < LISTED_MAX {
            self.changes.push((action, path.clone()));
        }
    }
}
