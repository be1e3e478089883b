//! Applies a batch. Each step is a transaction of its own, and the log entry makes all of them durable together.

use crate::commands::apply::attempt;
use crate::files::dir;
use crate::state::keys;
use crate::state::limits::REAP_ORPHANS_MAX;
use crate::state::record::{Inode, load};
use crate::state::tx::{Ctx, Effects, Tx};
use crate::{Kv, StateError, format_level};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::caller::Callers;
use holdfast_objstore_proto::meta::{BATCH_STEPS_MAX, Change, Command, MetaError, Outcome, Reply, Step};

/// The returned transaction is empty, except for the effects of the steps.
pub(crate) fn apply<'a>(kv: &'a mut dyn Kv, ctx: Ctx, steps: &[Step], callers: Option<&Callers>) -> Result<(Reply, Tx<'a>), StateError> {
    if steps.len() > BATCH_STEPS_MAX {
        return Ok((Reply::Error(MetaError::Invalid(format!("a batch has at most {BATCH_STEPS_MAX} steps"))), Tx::new(kv)));
    }

    let (mut outcomes, mut all) = (Vec::with_capacity(steps.len()), Effects::default());
    let mut unpublished = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        if step.change.replacement().is_some_and(|file| unpublished.contains(&file)) {
            outcomes.push(Outcome::Failed(MetaError::PublishRefused("the data of a replacement is not committed".into())));
            break;
        }

        // A Publish carries its own timestamps, and the age of its stripes follows the leader's clock.
        let is_publish = matches!(step.change, Change::Publish(_));
        let subject = step.change.subject();
        let shared_dir = match step.change.dir_time() {
            Some(time) => load::<Inode>(&*kv, &keys::inode(subject))?.map(|before| (before, time)),
            None => None,
        };

        let caller = callers.and_then(|callers| callers.at(index));
        let (reply, mut tx) = attempt(kv, if is_publish { ctx } else { Ctx { now: step.at, ..ctx } }, &step.change.clone().into(), caller)?;
        let has_failed = matches!(reply, Reply::Error(_));
        if let Some((before, time)) = shared_dir.filter(|_| !has_failed)
            && let Some(mut after) = load::<Inode>(&tx, &keys::inode(subject))?
        {
            (after.mtime, after.ctime) = if time > before.ctime { (time, time) } else { (before.mtime, before.ctime) };
            dir::put(&mut tx, subject, &after);
        }

        commit_into(tx, &mut all)?;
        if has_failed && is_publish {
            unpublished.push(subject);
        }

        outcomes.push(match reply {
            Reply::Attr(attr) if is_publish => Outcome::Published { mapped: attr.mapped, change: attr.change },
            Reply::Attr(attr) if matches!(step.change, Change::CreateUnnamed { .. }) => Outcome::Orphaned(attr.ino),
            Reply::Unlinked { ino, nlink: 0 } | Reply::Renamed { replaced: Some((ino, 0)), .. } => Outcome::Orphaned(ino),
            Reply::Error(error) => Outcome::Failed(error),
            _ => Outcome::Done,
        });
        if has_failed && step.change.is_essential() {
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
        let (reply, tx) = attempt(kv, ctx, &Command::ReapOrphan { ino, chunks_max }, None)?;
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
    all.event_logs.extend(effects.event_logs);
    all.freed.extend(effects.freed);
    all.sparse |= effects.sparse;
    all.has_tree_work |= effects.has_tree_work;
    all.has_retired |= effects.has_retired;
    all.published.extend(effects.published);
    Ok(())
}
