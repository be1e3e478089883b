//! The metadata state machine: commands in, replies out, over an ordered key-value state.
//!
//! What always holds: `apply` is deterministic: no clock, no randomness, no I/O of its own, no iteration over hashed
//! containers; the same commands in the same order make the same bytes. A command that fails leaves nothing behind but
//! its reply (and, for a Publish or Truncate, its number).
//! What it leaves out: durability, ordering, sessions' connections. `meta/log` and `meta/server` add them.
//!
//! A change passes the folders in this order: `sessions` admits it, `commands` decides it, `files` makes it, `tracking` and `storage`
//! account for it, and `state` stores it. `settings` holds the configuration. `read` and `check` change nothing.

mod commands;
mod files;
mod sessions;
mod settings;
mod state;
mod storage;
mod tracking;

pub mod check;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod read;

#[cfg(test)]
mod tests;

pub use commands::{bucket, replication};
pub use files::rules;
pub use read::rights;
pub use sessions::lease;
pub use settings::{disks, topology};
pub use state::{dump, kv, limits};
pub use storage::hold;
pub use tracking::{callers, events, finished, quota, snapshot};

pub use check::check;
pub use commands::apply::{apply, apply_with};
pub use sessions::incarnation::{incarnation, is_unconfirmed, raise_incarnation};
pub use sessions::session::{FENCED_EPOCH, SERVICE_EPOCH, SERVICE_SESSION, leased_sessions, lingering_mark, stored_reply};
pub use sessions::touch::{Touch, TouchKind, touches};
pub use sessions::trace::{Traversal, traced};
pub use settings::access_keys::{
    access_key, access_key_in_row, access_keys, access_keys_for, key_last_used, key_policy, key_rows, key_validities, key_validity,
    whole_key,
};
pub use settings::cluster::{cluster_map, cluster_secrets};
pub use settings::codes::{AutomaticCodes, AutomaticHome, automatic_codes, automatic_home, changeable_home_code};
pub use settings::outage::outage_policy;
pub use settings::repair_share::repair_share;
pub use settings::s3_settings::{gateway_xattrs, s3_settings};
pub use settings::topology::topology;
pub use state::initialise::{initialise, initialise_at};
#[cfg(feature = "testing")]
pub use state::kv::MemKv;
pub use state::kv::{Kv, KvRead, StateError, scan_changed};
pub use state::level::format_level;
pub use state::recovered::recovered_value;
pub use state::row_key::RowKey;
pub use state::tx::Effects;
pub use storage::reencoding::{is_reencoding, pending_reencodings, target_code};
pub use storage::repack::{Repacking, repacking};
pub use storage::scans::{balance, compaction_cursor, scrubs, span_summaries};
