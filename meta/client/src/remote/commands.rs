//! Numbers a session's commands. A command keeps its number through every resend, which makes it exactly-once.

use super::wire::Sequence;
use holdfast_meta_core::limits::REPLIES_MAX;
use holdfast_objstore_proto::meta::Command;
use holdfast_objstore_proto::meta::WriteMode;
use holdfast_objstore_proto::{InodeId, StripeMeta};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Commands {
    last: u64,
    /// With the inodes that each one changes.
    unanswered: BTreeMap<u64, Option<[InodeId; 2]>>,
    /// Those for which [`may_outdate_cache`] holds.
    outdating: BTreeSet<u64>,
    /// The new stripes of those that have any.
    stripes: BTreeMap<u64, Vec<Arc<StripeMeta>>>,
}

impl Commands {
    fn acked(&self) -> u64 {
        self.unanswered.first_key_value().map_or(self.last, |(seq, _)| seq - 1)
    }

    /// The command's number, or `None` while the leader's reply table has no room for it.
    pub fn number(&mut self, command: &Command) -> Option<u64> {
        // Half of the table is kept for answering recalls. Otherwise two mounts with full windows could wait for each other.
        let answers_recall = matches!(
            command,
            Command::Publish(_) | Command::Write(WriteMode::Claimed, _) | Command::Batch(_) | Command::GrantStripes { .. }
        );
        if self.last - self.acked() >= if answers_recall { REPLIES_MAX } else { REPLIES_MAX / 2 } {
            return None;
        }
        self.last += 1;
        self.unanswered.insert(self.last, changed_inodes(command));
        if may_outdate_cache(command) {
            self.outdating.insert(self.last);
        }
        let stripes = Vec::from_iter(command.publishes().flat_map(|publish| publish.stripes.iter().cloned()));
        if !stripes.is_empty() {
            self.stripes.insert(self.last, stripes);
        }
        Some(self.last)
    }

    pub fn sequence(&self, seq: u64) -> Sequence {
        Sequence { seq, acked: self.acked(), after: self.unanswered.range(..seq).next_back().map_or(0, |(seq, _)| *seq) }
    }

    /// The command was answered or abandoned.
    pub fn finish(&mut self, seq: u64) {
        self.unanswered.remove(&seq);
        self.outdating.remove(&seq);
        self.stripes.remove(&seq);
    }

    /// The new stripes of the unanswered commands with numbers above `seq`.
    pub fn stripes_after(&self, seq: u64) -> Vec<Arc<StripeMeta>> {
        self.stripes.range(seq.saturating_add(1)..).flat_map(|(_, stripes)| stripes.iter().cloned()).collect()
    }

    /// Whether a cached inode may lack the result of an unanswered command. Only the leader knows the victim of an unlink or a rename.
    pub fn may_have_outdated_cache(&self) -> bool {
        !self.outdating.is_empty()
    }

    pub fn changing(&self) -> BTreeSet<InodeId> {
        self.unanswered.values().flatten().flatten().copied().collect()
    }
}

/// False for the commands that change no inode, or only commit what the mount has cached or does not cache.
pub(super) fn may_outdate_cache(command: &Command) -> bool {
    use Command as C;
    !matches!(
        command,
        C::Batch(_)
            | C::Publish(_)
            | C::Write(..)
            | C::NoteReads { .. }
            | C::GrantStripes { .. }
            | C::GrantInodes { .. }
            | C::DiscardStripes { .. }
    )
}

fn changed_inodes(command: &Command) -> Option<[InodeId; 2]> {
    match command {
        Command::Create { dir, .. } | Command::Unlink { dir, .. } | Command::Rmdir { dir, .. } => Some([*dir; 2]),
        Command::Link { dir, ino, .. } => Some([*dir, *ino]),
        Command::Rename { from_dir, to_dir, .. } | Command::RenameWithWhiteout { from_dir, to_dir, .. } => Some([*from_dir, *to_dir]),
        Command::SetAttr { ino, .. } | Command::SetAttrAs { ino, .. } | Command::Truncate { ino, .. } => Some([*ino; 2]),
        Command::SetXattr(change) => Some([change.ino; 2]),
        Command::ChangeRange(change) => Some([change.ino; 2]),
        Command::Publish(publish) | Command::Write(_, publish) => Some([publish.ino; 2]),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_command_fills_the_window_but_leaves_room_for_flushes() {
        let (mut commands, ordinary) = (Commands::default(), Command::GrantInodes { count: 1 });
        assert_eq!(commands.number(&ordinary), Some(1));
        while let Some(seq) = commands.number(&ordinary) {
            commands.finish(seq);
        }
        let seq = commands.number(&Command::GrantStripes { count: 1 }).unwrap();
        assert_eq!(commands.sequence(seq), Sequence { seq: REPLIES_MAX / 2 + 1, acked: 0, after: 1 });
        commands.finish(1);
        assert_eq!(commands.sequence(seq), Sequence { seq, acked: seq - 1, after: 0 });
    }
}
