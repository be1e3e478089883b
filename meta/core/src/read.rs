//! Reads of committed state.
//!
//! All answer `Err(StateError)` only when the state cannot be trusted; what a client may be told is in the inner result.

mod admin;
mod ages;
mod births;
mod changes;
mod compaction;
mod deletions;
mod history;
mod implicit_directories;
mod keeping;
mod lifecycle;
mod list;
mod map_page;
mod names;
mod objects;
mod owners;
mod packs;
mod paths;
mod ranges;
mod restore;
pub mod rights;
mod sizes;
mod tree_versions;
mod unreadable;
mod uses;
mod version_copy;
mod versions;
mod worn;
mod writes;

pub use crate::files::xattr::xattrs;
pub use crate::state::record::Stats;
pub use crate::tracking::versions::tree::{adds_versions, keeps_tree_versions, separations};
pub use crate::tracking::versions::trusted_time::{CLOCK_REPORT_NS, Jump, TrustedTime, for_expiry, trusted_time};
pub use admin::{
    Orphans, SessionInfo, is_orphan, missing, orphans, retired, sessions, stats, stripe, stripe_bucket, stripe_keeper, stripes,
    stripes_live, stripes_with_buckets,
};
pub use ages::{arrivals, correct_change_times};
pub use births::{Births, survey_births};
pub use changes::{Changes, changes_since};
pub use compaction::{ChunkId, CompactionPlan, code_of, fragmented_chunks, plan_compaction};
pub use deletions::{Deletions, survey_deletions};
pub use history::{HistoryQuery, history, next_sequence, path_of_directory, plan_purge};
pub use implicit_directories::{Mounts, directories_in_use, is_leftover_directory, keep_used_directories};
pub use keeping::{Keeping, OldVersions, XATTR_KEEP_VERSIONS, keeping, noncurrent_rules, old_versions, replaced_rule};
pub use lifecycle::{due_files, due_passes, plan_expiry};
pub(crate) use list::entries_from;
pub use list::list;
pub use map_page::map_page;
pub use names::{
    Staged, StagedBytes, extents, getattr, inode_of_key, is_directory_row, lookup, map_part, next_chunk, parent, readdir, readlink,
};
pub use objects::{bucket, buckets, resolve, upload_parts, uploads};
pub use owners::{InodeOwner, bucket_by_id, inode_owner, stripe_grant};
pub use packs::{
    Gathered, PackBounds, Place, costly_to_copy, gather_intact, gather_small, gather_small_unheld, gather_sparse, gather_staged,
    gather_staged_from, gather_thin, separate_clones, small_buckets, staged,
};
pub use paths::PathSearch;
pub use ranges::{closed_ranges, held_in, incarnation};
pub use restore::plan_restore;
pub use sizes::{shown_root, sizes};
pub use unreadable::{LostRanges, Unreadable, unreadable};
pub use uses::{StripeUse, next_stripe, stripe_uses};
pub use version_copy::{CopiedVersion, check_copy_target, version_to_copy};
pub(crate) use versions::Keys;
pub use versions::{list_versions, protection, version};
pub use worn::{
    Cursor, Life, Segments, Victims, Worn, WornBounds, WornRun, gather_worn, gather_worn_in, listed_files, listed_lives, lives,
    shared_bytes,
};
pub use writes::rows_of_writes;
