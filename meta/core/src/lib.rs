//! The metadata state machine: commands in, replies out, over an ordered key-value state.
//!
//! What always holds: `apply` is deterministic: no clock, no randomness, no I/O of its own, no iteration over hashed
//! containers; the same commands in the same order make the same bytes. A command that fails leaves nothing behind but
//! its reply (and, for a Publish or Truncate, its number).
//! What it leaves out: durability, ordering, sessions' connections. `meta/log` and `meta/server` add them.

mod access_keys;
mod apply;
mod batch;
mod chunk;
mod clock;
mod cluster;
mod codes;
mod dir;
mod fail;
mod ids;
mod incarnation;
mod initialise;
mod keys;
mod level;
mod map;
mod namespace;
mod object;
mod orphan;
mod outage;
mod packs;
mod paths;
mod publish;
mod range;
mod record;
mod recovered;
mod reencoding;
mod relocate;
mod repack;
mod repair_share;
mod row_key;
mod s3_settings;
mod scans;
mod session;
mod sharded;
mod stripes;
mod trace;
mod truncate;
mod tx;
mod upload;
mod usage;
mod versions;
mod worn;
mod xattr;

pub mod bucket;
pub mod check;
pub mod disks;
pub mod dump;
pub mod events;
pub mod finished;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod hold;
pub mod kv;
pub mod lease;
pub mod limits;
pub mod quota;
pub mod read;
pub mod replication;
pub mod rights;
pub mod rules;
pub mod snapshot;
pub mod topology;
mod touch;

#[cfg(test)]
mod tests;

pub use access_keys::{access_key, access_key_in_row, access_keys, access_keys_for, key_policy, key_rows};
pub use apply::{apply, apply_with};
pub use check::check;
pub use cluster::{cluster_map, cluster_secrets};
pub use codes::{AutomaticCodes, automatic_codes, changeable_home_code};
pub use incarnation::{incarnation, is_unconfirmed, raise_incarnation};
pub use initialise::{initialise, initialise_at};
#[cfg(feature = "testing")]
pub use kv::MemKv;
pub use kv::{Kv, KvRead, StateError, scan_changed};
pub use level::format_level;
pub use outage::outage_policy;
pub use recovered::recovered_value;
pub use reencoding::{is_reencoding, pending_reencodings, target_code};
pub use repack::{Repacking, repacking};
pub use repair_share::repair_share;
pub use row_key::RowKey;
pub use s3_settings::{gateway_xattrs, s3_settings};
pub use scans::{balance, compaction_cursor, scrubs, span_summaries};
pub use session::{SERVICE_EPOCH, SERVICE_SESSION, leased_sessions, stored_reply};
pub use topology::topology;
pub use touch::{Touch, TouchKind, touches};
pub use trace::{Traversal, traced};
pub use tx::Effects;
