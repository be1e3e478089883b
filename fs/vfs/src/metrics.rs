//! Every metric of the crate. Counters only grow; tests assert their differences.

use holdfast_objstore_base::load::LoadMeter;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::{Registry, Unit};

macro_rules! metrics {
    ($($(#[doc = $doc:literal])* $name:ident $(: $unit:ident)?),* $(,)?) => {
        /// Counters of one mount.
        #[derive(Default)]
        pub struct Metrics {
            $($(#[doc = $doc])* pub $name: Counter,)*
            pub buckets: LoadMeter<bytes::Bytes>,
        }
        impl Metrics {
            /// Registers every counter under its field's name.
            pub fn register(&self, registry: &mut Registry) {
                $(metrics!(@reg registry, self, $name, concat!($($doc),*) $(, $unit)?);)*
                self.buckets.register(registry.sub_registry_with_prefix("vfs"));
            }
        }
    };
    (@reg $r:ident, $s:ident, $name:ident, $doc:expr) => { $r.register(stringify!($name), $doc, $s.$name.clone()) };
    (@reg $r:ident, $s:ident, $name:ident, $doc:expr, $unit:ident) => {
        $r.register_with_unit(stringify!($name), $doc, Unit::$unit, $s.$name.clone())
    };
}

metrics! {
    /// Operations begun.
    vfs_ops,
    /// Bytes read by callers.
    vfs_read: Bytes,
    /// Reads that were committed as the access time of their file.
    vfs_read_notes,
    /// Commits of access times.
    vfs_read_note_commits,
    /// Bytes written by callers.
    vfs_written: Bytes,
    /// Bytes copied on the write path.
    vfs_copied: Bytes,
    /// Stripes written to the object cluster.
    vfs_stripes_written,
    /// Direct writes that joined the stripe of a concurrent write.
    vfs_writes_batched,
    /// Large direct writes that were answered before the devices had them.
    vfs_writes_behind,
    /// Writes delayed because compaction was behind.
    vfs_writes_throttled,
    /// Bytes sent in Publish commands instead of stripes.
    vfs_inline: Bytes,
    /// Flush calls made to the object cluster.
    vfs_flushes,
    /// Publish commands.
    vfs_publishes,
    /// Extents published.
    vfs_extents_published,
    /// Map reads from metadata.
    vfs_map_reads,
    /// Pages of extent maps that were requested in the background.
    vfs_map_pages,
    /// Stripe records in those pages.
    vfs_map_page_records,
    /// Reads that were repeated because their data had moved.
    vfs_stale_reads,
    /// Bytes asked to be read ahead.
    vfs_prefetched: Bytes,
    /// Reads that fell into what was read ahead.
    vfs_readahead_hits,
    /// Reads that the mount answered from memory, for descriptors without the page cache.
vfs_block_hits,
/// Names, listings, maps and write delegations that the mount fetched before a program asked for them.
vfs_guesses,
/// Those that a program then used.
vfs_guesses_used,
/// Recalls answered.
    vfs_recalls,
    /// Idle write delegations that became read delegations.
    vfs_downgrades,
    /// Delegations that were downgraded or returned because another mount expected to need them.
    vfs_hinted,
    /// Times the kernel was made to fetch attributes that another client had changed.
    vfs_kernel_refreshes,
    /// Writes that waited for the budget.
    vfs_budget_waits,
    /// Writes and closes that waited because the devices were about half a second behind.
    vfs_backlog_waits,
    /// Writes that waited because one inode had too much unwritten or unpublished.
    vfs_inode_waits,
    /// Write errors recorded for handles.
    vfs_write_errors,
    /// Rounds of publishing because a stripe found no free space.
    vfs_room_publishes,
    /// Rounds of publishing so that a fast writer reuses the space that it overwrote.
    vfs_overwrite_publishes,
    /// Stripes superseded before they were published, and deleted.
    vfs_stripes_superseded,
    /// Unpublished stripes whose grace period and deletion have ended.
    vfs_stripes_deleted,
    /// Evictions of the session.
    vfs_evictions,
    /// Changes and closed files queued under write delegations.
    vfs_queued,
    /// Byte ranges claimed in files that other mounts write too.
    vfs_claimed_ranges,
    /// Names claimed in directories that other mounts change too.
    vfs_claimed_names,
    /// Batches of queued changes submitted.
    vfs_batches,
}

impl Metrics {
    /// Grows while dirty data and queued changes are being stored.
    pub fn write_progress(&self) -> u64 {
        self.vfs_stripes_written.get() + self.vfs_extents_published.get() + self.vfs_batches.get()
    }
}
