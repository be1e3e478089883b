//! What `status` says about data that is not in its bucket's code.

use holdfast_fs_node::{Background, Condition};
use holdfast_objstore_repair::Obstacle;

pub(super) fn conditions(leading: &Background) -> Vec<Condition> {
    // The hold of a recovery root ends by itself with the next root.
    let holds = leading.service.holds().unwrap_or_default();
    let holds = Vec::from_iter(holds.iter().filter(|hold| !hold.is_for_recovery()).map(|hold| hold.id));
    let in_former_code = leading.repair.holds_with_former_code().into_iter().filter(|hold| holds.contains(hold));
    let mut found = Vec::from_iter(in_former_code.map(Condition::HeldInFormerCode));
    let buckets = leading.service.pending_reencodings().map_or(0, |pending| pending.len());
    if buckets > 0 {
        found.push(Condition::Reencoding(buckets, state(leading, holds.first().copied())));
    }
    found
}

fn state(leading: &Background, newest_hold: Option<u64>) -> String {
    match (leading.repair.reencoding_obstacle(), newest_hold) {
        (None, _) if leading.service.repack_status().is_ok_and(|repacking| repacking.is_paused) => {
            "is in progress, but large stripes may wait for `holdfast admin repack --resume`".into()
        }
        (None, Some(hold)) if leading.repair.awaits_splits() => {
            format!("is in progress, but large stripes may wait for free space or for the end of backup hold {hold}")
        }
        (None, _) => "is in progress".into(),
        (Some(Obstacle::Space), _) => "waits for 5 % of free space, with some on every OSD that the new code needs".into(),
        (Some(Obstacle::Osds(code)), _) => format!("waits for the {} OSDs that the code {code} needs", code.n()),
        (Some(Obstacle::Unconfirmed), _) => "waits for `holdfast meta confirm`".into(),
    }
}
