//! Applies a batch. Each step is a transaction of its own, and the log entry makes all of them durable together.

use crate::apply::{Ctx, attempt};
use crate::limits::REAP_ORPHANS_MAX;
use crate::record::{Inode, load};
use crate::tx::{Effects, Tx};
use crate::{Kv, StateError, dir, format_level, keys};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{BATCH_STEPS_MAX, Change, Command, MetaError, Outcome, Reply, Step};

/// The returned transaction is empty, except for the effects of the steps.
pub(crate) fn apply<'a>(kv: &'a mut dyn Kv, ctx: Ctx, steps: &[Step]) -> Result<(Reply, Tx<'a>), StateError> {
    if steps.len() > BATCH_STEPS_MAX {
        return Ok((Reply::Error(MetaError::Invalid(format!("a batch has at most {BATCH_STEPS_MAX} steps"))), Tx::new(kv)));
    }
    let (mut outcomes, mut all) = (Vec::with_capacity(steps.len()), Effects::default());
    for step in steps {
        // A Publish carries its own timestamps, and the age of its stripes follows the leader's clock.
        let is_publish = matches!(step.change, Change::Publish(_));
        let shared_dir = match step.change {
            Change::CreateClaimed { dir, dir_time, .. } => load::<Inode>(&*kv, &keys::inode(dir))?.map(|before| (dir, before, dir_time)),
            _ => None,
        };
        let (reply, mut tx) = attempt(kv, if is_publish { ctx } else { Ctx { now: step.at, ..ctx } }, &step.change.clone().into())?;
        if let (Some((ino, before, time)), Reply::Attr(_)) = (shared_dir, &reply)
            && let Some(mut after) = load::<Inode>(&tx, &keys::inode(ino))?
        {
            (after.mtime, after.ctime) = if time > before.ctime { (time, time) } else { (before.mtime, before.ctime) };
            dir::put(&mut tx, ino, &after);
        }
        commit_into(tx, &mut all)?;
        let stop = matches!(reply, Reply::Error(_)) && step.change.changes_names();
        outcomes.push(match reply {
            Reply::Attr(attr) if is_publish => Outcome::Published { mapped: attr.mapped, change: attr.change },
            Reply::Unlinked { ino, nlink: 0 } | Reply::Renamed { replaced: Some((ino, 0)), .. } => Outcome::Orphaned(ino),
            Reply::Error(error) => Outcome::Failed(error),
            _ => Outcome::Done,
        });
        if stop {
            break;
        }
    }
    let mut tx = Tx::new(kv);
    tx.effects = all;
    Ok((Reply::Batch(outcomes), tx))
}

/// Applies `ReapOrphans` in the same way.
pub(crate) fn reap<'a>(kv: &'a mut dyn Kv, ctx: Ctx, inos: &[InodeId], chunks_max: u32) -> Result<(Reply, Tx<'a>), StateError> {
    if format_level(&*kv)? < FormatLevel::V3 {
        return Ok((Reply::Error(MetaError::NeedsUpgrade), Tx::new(kv)));
    }
    if inos.len() > REAP_ORPHANS_MAX {
        return Ok((Reply::Error(MetaError::Invalid(format!("a command frees at most {REAP_ORPHANS_MAX} orphans"))), Tx::new(kv)));
    }
    let (mut done, mut all) = (true, Effects::default());
    for &ino in inos {
        let (reply, tx) = attempt(kv, ctx, &Command::ReapOrphan { ino, chunks_max })?;
        commit_into(tx, &mut all)?;
        done &= reply == Reply::Reaped { done: true };
    }
    let mut tx = Tx::new(kv);
    tx.effects = all;
    Ok((Reply::Reaped { done }, tx))
}

fn commit_into(tx: Tx, all: &mut Effects) -> Result<(), StateError> {
    let effects = tx.commit()?;
    all.staged.extend(effects.staged);
    all.freed.extend(effects.freed);
    all.sparse |= effects.sparse;
    all.published.extend(effects.published);
    Ok(())
}
