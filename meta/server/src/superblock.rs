//! What a folder of the metadata service says of itself: `meta.super`, drawn in `docs/dev/formats/state.md`.
//!
//! ```text
//!  0  8  magic "HFSTMETA"
//!  8  4  version, little-endian (1)
//! 12  4  condition, little-endian: 1 being formatted, 2 ready, 3 ready and from before (restored from an image, or with a log that may not
//!        be the newest), not yet confirmed, 4 being rebuilt from a snapshot in the pool, 5 as 3, and 6 as 2, with an incarnation to raise,
//!        7 ready, in place of a replica that was lost, and not yet allowed to vote
//! 16 16  cluster id
//! 32 28  zero
//! 60  4  CRC-32C of bytes 0 to 59, little-endian
//! ```
//! Valid: 64 bytes, magic, checksum. The reader looks at the version before anything that follows it, and refuses a newer one.
//!
//! What always holds: it is `ready` only when everything in the folder is there durably.
//! What it leaves out: making the rest (`format`), and who uses the folder (the caller's lock file).

use crate::twin::COPY;
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_base::disk::{Disk, DiskError};
use std::path::{Path, PathBuf};

const NAME: &str = "meta.super";
/// States that are not used any more, by number.
const GIVEN_UP: &str = "state.redb.before.";
/// Marks metadata that was refused as stale. The daemon writes it.
pub const STALE: &str = "stale";
const MAGIC: &[u8; 8] = b"HFSTMETA";
const VERSION: u32 = 1;
/// What is higher was never written by any program, but is rot.
const VERSION_MAX: u32 = 1 << 16;
const LEN: usize = 64;
const FORMATTING: u32 = 1;
const READY: u32 = 2;
const RESTORED: u32 = 3;
const REBUILDING: u32 = 4;
const RESTORED_TO_RAISE: u32 = 5;
const READY_TO_RAISE: u32 = 6;
/// Releases before 0.4.0 refuse it, so none of them can vote with the incomplete log.
const REJOINING: u32 = 7;

/// The cluster a folder belongs to.
pub type ClusterId = [u8; 16];

/// What is in a folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// Nothing, or no folder: it may be formatted.
    Nothing,
    /// Of this cluster, whole.
    Ready(ClusterId),
    /// Formatting began and did not end.
    HalfFormatted(ClusterId),
    /// Of this cluster; its state is being rebuilt from a snapshot, which did not end.
    HalfRebuilt(ClusterId),
    /// Written by a newer program.
    Newer { version: u32 },
    /// Other files (one of them is named), without a superblock.
    Foreign(String),
    /// The superblock cannot be what this program wrote.
    Damaged(String),
}

impl Found {
    /// What is wrong with a folder that should be ready, to be said behind its name.
    pub fn fault(&self) -> String {
        match self {
            Found::Nothing => "holds no metadata".into(),
            Found::Ready(_) => "holds the metadata of another cluster".into(),
            Found::HalfFormatted(_) => "was only half formatted: remove it and start afresh".into(),
            Found::HalfRebuilt(_) => "was only half rebuilt from its snapshot".into(),
            Found::Newer { version } => format!("was written by a newer program (version {version})"),
            Found::Foreign(name) => format!("holds foreign files ('{name}')"),
            Found::Damaged(why) => format!("has a damaged superblock: {why}"),
        }
    }
}

fn encode(cluster: ClusterId, condition: u32) -> [u8; LEN] {
    let mut b = [0; LEN];
    b[..8].copy_from_slice(MAGIC);
    b[8..12].copy_from_slice(&VERSION.to_le_bytes());
    b[12..16].copy_from_slice(&condition.to_le_bytes());
    b[16..32].copy_from_slice(&cluster);
    let crc = crc32c(&b[..60]);
    b[60..].copy_from_slice(&crc.to_le_bytes());
    b
}

fn word(b: &[u8; LEN], at: usize) -> u32 {
    u32::from_le_bytes(b[at..at + 4].try_into().expect("four bytes"))
}

fn decode(bytes: &[u8]) -> Found {
    let damaged = |why: &str| Found::Damaged(why.to_owned());
    if bytes.len() < 12 || &bytes[..8] != MAGIC {
        return damaged("it does not begin as one");
    }
    let version = u32::from_le_bytes(bytes[8..12].try_into().expect("four bytes"));
    if version > VERSION_MAX {
        return damaged("no version has such a number");
    }
    // Of every version that is as long: else rot would pass for a newer program.
    let rotten = <&[u8; LEN]>::try_from(bytes).is_ok_and(|b| word(b, 60) != crc32c(&b[..60]));
    if version > VERSION && !rotten {
        return Found::Newer { version };
    }
    let Ok(b) = <&[u8; LEN]>::try_from(bytes) else { return damaged("wrong length") };
    if word(b, 60) != crc32c(&b[..60]) {
        return damaged("wrong checksum");
    }
    let cluster = b[16..32].try_into().expect("16 bytes");
    match (version, word(b, 12)) {
        (VERSION, FORMATTING) => Found::HalfFormatted(cluster),
        (VERSION, READY | RESTORED | REJOINING | READY_TO_RAISE | RESTORED_TO_RAISE) => Found::Ready(cluster),
        (VERSION, REBUILDING) => Found::HalfRebuilt(cluster),
        _ => damaged("unknown version or condition"),
    }
}

pub(crate) fn path(dir: &Path) -> PathBuf {
    dir.join(NAME)
}

/// Looks at a folder without changing it.
pub fn inspect(disk: &dyn Disk, dir: &Path) -> Result<Found, DiskError> {
    if let Some(bytes) = disk.read_small(&dir.join(NAME))? {
        return Ok(decode(&bytes));
    }
    if !disk.exists(dir) {
        return Ok(Found::Nothing);
    }
    Ok(match disk.list(dir)?.into_iter().next() {
        None => Found::Nothing,
        Some(name) => Found::Foreign(name),
    })
}

/// Gives the state's file the first free name of `state.redb.before.N`: another one is to take its place, or the folder has lost its state.
pub fn set_state_aside(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    let path = state_path(dir);
    let free = (0u32..).map(|n| dir.join(format!("{GIVEN_UP}{n}"))).find(|p| !disk.exists(p));
    disk.rename(&path, &free.expect("numbers do not end"))?;
    disk.sync_dir(dir)
}

/// Where the durable state lies in a folder.
pub fn state_path(dir: &Path) -> PathBuf {
    dir.join("state.redb")
}

/// Where the log lies in a folder.
pub(crate) fn wal_path(dir: &Path) -> PathBuf {
    dir.join("wal")
}

/// Says that formatting a folder has begun; first in it.
pub(crate) fn write_begun(disk: &dyn Disk, dir: &Path, cluster: ClusterId) -> Result<(), DiskError> {
    disk.write_small(&dir.join(NAME), &encode(cluster, FORMATTING), 0o600)
}

/// Says that all of it is there; last in it.
pub(crate) fn write_ready(disk: &dyn Disk, dir: &Path, cluster: ClusterId) -> Result<(), DiskError> {
    disk.write_small(&dir.join(NAME), &encode(cluster, READY), 0o600)
}

/// Says that all of it is there, from an image: until an operator confirms, what the state does not know must not be deleted.
pub(crate) fn write_restored(disk: &dyn Disk, dir: &Path, cluster: ClusterId) -> Result<(), DiskError> {
    disk.write_small(&dir.join(NAME), &encode(cluster, RESTORED), 0o600)
}

/// Says that the state is being rebuilt from a snapshot; what the folder held of it is void.
pub(crate) fn write_rebuilding(disk: &dyn Disk, dir: &Path, cluster: ClusterId) -> Result<(), DiskError> {
    disk.write_small(&dir.join(NAME), &encode(cluster, REBUILDING), 0o600)
}

/// Says that the state is whole in a folder that it was moved to while the service runs. `restored`: no operator has confirmed it yet.
pub(crate) fn write_moved(disk: &dyn Disk, dir: &Path, cluster: ClusterId, restored: bool) -> Result<(), DiskError> {
    if restored { write_restored(disk, dir, cluster) } else { write_ready(disk, dir, cluster) }
}

/// Whether a folder lacks the state: its device was made anew, or the state is being rebuilt there. Never when there is a state that
/// cannot be used for another reason.
pub fn is_lost(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
    Ok(match inspect(disk, dir)? {
        Found::Nothing | Found::HalfRebuilt(_) => true,
        Found::Ready(_) | Found::Foreign(_) => !disk.exists(&state_path(dir)) && only_log(disk, dir)?,
        Found::HalfFormatted(_) | Found::Newer { .. } | Found::Damaged(_) => false,
    })
}

/// The state that was given up last, if one is still there.
pub fn given_up(disk: &dyn Disk, dir: &Path) -> Option<PathBuf> {
    let number = |name: &String| name.strip_prefix(GIVEN_UP)?.parse::<u32>().ok();
    let newest = disk.list(dir).ok()?.iter().filter_map(number).max()?;
    Some(dir.join(format!("{GIVEN_UP}{newest}")))
}

/// Whether there is a file with a state in a folder.
pub fn has_state(disk: &dyn Disk, dir: &Path) -> bool {
    disk.exists(&state_path(dir))
}

/// Whether a folder holds nothing but a copy of the log, what says of itself what it is, and states that were given up.
fn only_log(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
    let known = [NAME, "ballast.", GIVEN_UP, COPY, STALE];
    Ok(disk.list(dir)?.iter().all(|name| name == "wal" || known.iter().any(|known| name.starts_with(known))))
}

/// The condition of a folder that is whole.
fn condition(disk: &dyn Disk, dir: &Path) -> Result<Option<u32>, DiskError> {
    let Some(bytes) = disk.read_small(&dir.join(NAME))? else { return Ok(None) };
    let whole = <&[u8; LEN]>::try_from(&bytes[..]).ok().filter(|b| matches!(decode(&b[..]), Found::Ready(_)));
    Ok(whole.map(|b| word(b, 12)))
}

/// Whether the state is one from before (it was restored from an image, or a log was taken that may not be the newest), and no operator has
/// confirmed it yet.
pub fn is_restored(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
    Ok(condition(disk, dir)?.is_some_and(|c| matches!(c, RESTORED | RESTORED_TO_RAISE)))
}

/// Completes a replica that replaces a lost one.
pub(crate) fn write_rejoining(disk: &dyn Disk, dir: &Path, cluster: ClusterId) -> Result<(), DiskError> {
    disk.write_small(&dir.join(NAME), &encode(cluster, REJOINING), 0o600)
}

/// Whether the replica replaces a lost one and has not caught up yet.
pub fn is_rejoining(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
    Ok(condition(disk, dir)? == Some(REJOINING))
}

/// Whether the incarnation is to be raised before anybody is served.
pub(crate) fn is_to_raise(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
    Ok(condition(disk, dir)?.is_some_and(|c| matches!(c, READY_TO_RAISE | RESTORED_TO_RAISE)))
}

/// Says that the log lacks commands that were answered, or may: the incarnation is to be raised, and where it may be more than the last
/// moment (`before`), an operator is to confirm.
pub fn write_to_raise(disk: &dyn Disk, dir: &Path, cluster: ClusterId, before: bool) -> Result<(), DiskError> {
    let restored = before || is_restored(disk, dir)?;
    disk.write_small(&dir.join(NAME), &encode(cluster, if restored { RESTORED_TO_RAISE } else { READY_TO_RAISE }), 0o600)
}

/// Says that the incarnation has been raised.
pub(crate) fn write_raised(disk: &dyn Disk, dir: &Path, cluster: ClusterId) -> Result<(), DiskError> {
    let restored = is_restored(disk, dir)?;
    disk.write_small(&dir.join(NAME), &encode(cluster, if restored { RESTORED } else { READY }), 0o600)
}

/// An operator confirms what was restored: from now on what the state does not know may be deleted.
pub fn confirm(disk: &dyn Disk, dir: &Path, cluster: ClusterId) -> Result<(), DiskError> {
    write_ready(disk, dir, cluster)
}

/// Samples for fuzzing.
#[cfg(feature = "fuzzing")]
pub(crate) fn samples() -> Vec<Vec<u8>> {
    [FORMATTING, READY, REJOINING, RESTORED, REBUILDING, RESTORED_TO_RAISE, READY_TO_RAISE]
        .map(|condition| encode([7; 16], condition).to_vec())
        .to_vec()
}

/// The bytes as they are, and with a right checksum.
#[cfg(feature = "fuzzing")]
pub(crate) fn fuzz(bytes: &[u8]) {
    let mut sealed = bytes.to_vec();
    sealed.resize(LEN, 0);
    let crc = crc32c(&sealed[..60]);
    sealed[60..].copy_from_slice(&crc.to_le_bytes());
    for b in [bytes, &sealed] {
        match decode(b) {
            Found::Ready(id) => assert_eq!(decode(&encode(id, READY)), Found::Ready(id)),
            Found::HalfFormatted(id) => assert_eq!(decode(&encode(id, FORMATTING)), Found::HalfFormatted(id)),
            Found::HalfRebuilt(id) => assert_eq!(decode(&encode(id, REBUILDING)), Found::HalfRebuilt(id)),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_superblock_says_what_the_folder_is() {
        let id = [7; 16];
        assert_eq!(decode(&encode(id, READY)), Found::Ready(id));
        assert_eq!(decode(&encode(id, RESTORED)), Found::Ready(id));
        assert_eq!(decode(&encode(id, FORMATTING)), Found::HalfFormatted(id));
        let mut newer = encode(id, READY);
        newer[8] = 9;
        assert_eq!(decode(&newer[..40]), Found::Newer { version: 9 });
        for at in 0..LEN {
            for bit in 0..8 {
                let mut b = encode(id, READY);
                b[at] ^= 1 << bit;
                assert!(!matches!(decode(&b), Found::Ready(_) | Found::HalfFormatted(_)), "byte {at} bit {bit}");
            }
        }
        for len in 0..LEN {
            assert!(matches!(decode(&encode(id, READY)[..len]), Found::Damaged(_)));
        }
    }
}
