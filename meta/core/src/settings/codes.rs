//! The codes that nobody chose: the default code, and the code of `home`.
//!
//! One row says which of them follow the layout. Without it, both count as chosen. An empty `home` takes any code. One with data is
//! re-encoded, and then has the row of a changed code although nobody chose it.

use crate::commands::bucket;
use crate::state::fail::{Done, invalid, split};
use crate::state::keys;
use crate::state::record::{encode, load};
use crate::state::tx::Tx;
use crate::storage::reencoding;
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::{CodeChange, HOME, Reply};
use holdfast_objstore_proto::{BucketId, Code};
use serde::{Deserialize, Serialize};

/// Which codes follow the layout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutomaticCodes {
    pub default: bool,
    pub home: bool,
}

pub fn automatic_codes(kv: &(impl KvRead + ?Sized)) -> Result<AutomaticCodes, StateError> {
    Ok(load(kv, &[keys::AUTOMATIC_CODES])?.unwrap_or_default())
}

/// The bucket `home`, while nobody has chosen its code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AutomaticHome {
    pub id: BucketId,
    pub code: Code,
    /// [`CodeChange::Follow`] has changed its code before.
    pub has_followed: bool,
}

pub fn automatic_home(kv: &dyn KvRead) -> Result<Option<AutomaticHome>, StateError> {
    if !automatic_codes(kv)?.home {
        return Ok(None);
    }
    let Ok((id, _)) = split(bucket::by_name(kv, HOME))? else { return Ok(None) };
    Ok(crate::target_code(kv, id)?.map(|(code, has_followed)| AutomaticHome { id, code, has_followed }))
}

/// The code of `home`, if nobody chose it and the bucket is empty.
pub fn changeable_home_code(kv: &dyn KvRead) -> Result<Option<Code>, StateError> {
    if !automatic_codes(kv)?.home {
        return Ok(None);
    }
    let Ok((id, home)) = split(bucket::by_name(kv, HOME))? else { return Ok(None) };
    Ok((split(bucket::is_empty(kv, id, &home))? == Ok(true)).then_some(home.code))
}

pub(crate) fn change(tx: &mut Tx, index: u64, change: CodeChange) -> Done<Reply> {
    if format_level(tx)? < FormatLevel::V3 {
        return invalid("codes can change only at format level 3: run holdfast admin upgrade");
    }

    match change {
        CodeChange::Begin(code) if tx.get(&[keys::CLUSTER_MAP])?.is_none() => {
            // The `home` of a single process may have been created again with a chosen code.
            let home = split(bucket::by_name(tx, HOME))?.ok().map(|(id, _)| id);
            // Or it may have been given one.
            let home = home.map_or(Ok(None), |id| crate::target_code(tx, id))?.is_none_or(|target| target == (code, false));
            let home = home || has_followed(tx)?;
            edit(tx, |codes| *codes = AutomaticCodes { default: true, home })?;
        }
        CodeChange::DefaultChosen => edit(tx, |codes| codes.default = false)?,
        CodeChange::Follow(_) if format_level(tx)? < FormatLevel::V10 => {
            return invalid("the data of home follows the layout only at format level 10: run holdfast admin upgrade");
        }
        CodeChange::Follow(code) => follow(tx, index, code)?,
        // The row of a changed code has a copy of the code.
        CodeChange::Home(code) if changeable_home_code(tx)?.is_some() && has_followed(tx)? => follow(tx, index, code)?,
        CodeChange::Home(code) if changeable_home_code(tx)?.is_some() => {
            bucket::check_code(tx, code)?;
            let (id, mut home) = bucket::by_name(tx, HOME)?;
            home.code = code;
            tx.put(keys::bucket(id), encode(&home));
        }
        CodeChange::Bucket(id, code) => reencoding::begin(tx, index, id, code)?,
        CodeChange::Reencoded(id, pending) => reencoding::finish(tx, id, pending)?,
        CodeChange::Begin(_) | CodeChange::Home(_) => {}
    }
    Ok(Reply::Done)
}

fn has_followed(tx: &Tx) -> Result<bool, StateError> {
    Ok(format_level(tx)? >= FormatLevel::V10 && automatic_home(tx)?.is_some_and(|home| home.has_followed))
}

fn follow(tx: &mut Tx, index: u64, code: Code) -> Done<()> {
    if let Some(home) = automatic_home(tx)? {
        reencoding::begin(tx, index, home.id, code)?;
        edit(tx, |codes| codes.home = true)?;
    }
    Ok(())
}

/// The bucket was deleted or given a code. If it is `home`, that name no longer follows the layout.
pub(crate) fn stop_following(tx: &mut Tx, name: &[u8]) -> Result<(), StateError> {
    if name == HOME { edit(tx, |codes| codes.home = false) } else { Ok(()) }
}

/// Writes the row only if it changes, so a cluster below level 3 never has one.
fn edit(tx: &mut Tx, edit: impl FnOnce(&mut AutomaticCodes)) -> Result<(), StateError> {
    let before = automatic_codes(tx)?;
    let mut after = before;
    edit(&mut after);
    if after != before {
        tx.put(vec![keys::AUTOMATIC_CODES], encode(&after));
    }
    Ok(())
}
