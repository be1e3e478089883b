//! An image of the metadata state: one durable commit, as a run of bytes that leaves the device.
//!
//! What always holds: an image is of one moment, the newest checkpoint at its making; a reader notices every change, loss or
//! exchange of its pieces, and that its end is missing.
//! What it leaves out: where it is kept (a backup's file is its caller's).
//! The bytes are drawn in `docs/dev/formats/state.md`.

mod cache;
mod check;
mod dump;
mod export;
mod format;
mod live;
mod rebuild;
mod recover;
mod restore;
mod root;
mod roots;
mod scratch;
mod snapshot;
pub(crate) mod stored;
pub(crate) mod stream;

pub use cache::restore_cache;
pub use check::{changes_in_database, check_database, check_folder};
pub use dump::{dump, looks_like_one};
pub use export::Export;
pub use format::{Head, Reader};
#[cfg(feature = "fuzzing")]
pub(crate) use format::{fuzz, samples};
pub use holdfast_meta_core::hold::BackupHold;
pub use holdfast_meta_core::read::{Changes, Unreadable};
pub(crate) use live::Live;
pub use rebuild::{Lost, Rebuild, Rebuilt};
pub use recover::{Recovered, recover_group};
pub use restore::incarnation_at;
pub use restore::{Newest, RestoreError, Restored, newest, restore};
pub(crate) use root::ROOT_BYTES_MAX;
pub use root::{Piece, Root};
#[cfg(feature = "fuzzing")]
pub(crate) use root::{fuzz as fuzz_root, samples as root_samples};
pub use roots::{ROOT_FILE, read_roots, roots_needed};
pub(crate) use snapshot::Parts;
pub use stored::{ImageId, RecoveryRoot, RecoveryStore};
