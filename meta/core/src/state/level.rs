//! The cluster's format level, stored in the header row: `"HFMS"`, then the level as a big-endian u32.
//!
//! Only a logged command changes the level. Replay therefore applies every command at the level that it first ran at.

use crate::state::fail::{Done, broken};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::tx::Tx;
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::{MetaError, Reply};

const MAGIC: [u8; 4] = *b"HFMS";

pub(crate) fn header(level: FormatLevel) -> Bytes {
    [MAGIC, level.0.to_be_bytes()].concat().into()
}

/// The format level, at the cost of one point read. Fails if this build cannot read that level.
pub fn format_level(kv: &(impl KvRead + ?Sized)) -> Result<FormatLevel, StateError> {
    let header = kv.get(&keys::header())?.ok_or_else(|| broken("it has no header"))?;
    let (magic, level) = header.split_at_checked(4).ok_or_else(|| broken("its header is cut short"))?;
    if magic != MAGIC {
        return Err(broken("its header is not that of a metadata state"));
    }
    let level = FormatLevel(u32::from_be_bytes(level.try_into().map_err(|_| broken("its header has another length"))?));
    readable(level)
}

pub(crate) fn require_level_3(kv: &(impl KvRead + ?Sized)) -> Done<()> {
    if format_level(kv)? < FormatLevel::V3 { Err(MetaError::NeedsUpgrade.into()) } else { Ok(()) }
}

pub(crate) fn has_level_4(kv: &(impl KvRead + ?Sized)) -> Result<bool, StateError> {
    Ok(format_level(kv)? >= FormatLevel::V4)
}

pub(crate) fn has_undelete(kv: &(impl KvRead + ?Sized)) -> Result<bool, StateError> {
    Ok(format_level(kv)?.has(Feature::Undelete))
}

fn readable(level: FormatLevel) -> Result<FormatLevel, StateError> {
    if !(FormatLevel::V1..=FormatLevel::NEWEST).contains(&level) {
        return Err(broken(format!("its format is version {level}, this program reads versions 1 to {}", FormatLevel::NEWEST)));
    }
    Ok(level)
}

/// Applies `RaiseFormatLevel`. An unknown level stops the replica, because it could not apply the following commands correctly.
pub(crate) fn raise(tx: &mut Tx, level: FormatLevel) -> Done<Reply> {
    let former = format_level(tx)?;
    if level > former {
        if level.has(Feature::TreeHistory) && !former.has(Feature::TreeHistory) {
            crate::files::paths::begin_pass(tx)?;
        }
        tx.put(keys::header(), header(readable(level)?));
        crate::storage::repack::list_again(tx)?;
    }
    Ok(Reply::Done)
}
