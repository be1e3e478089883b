//! The I/O settings of each kind of device. An OSD's class selects one table, and may change while it runs.
//!
//! No setting affects what is stored. The size of segments also follows the class, but is fixed at formatting.

use holdfast_objstore_base::units::BLOCK;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const MIB_BLOCKS: u32 = (1 << 20) / BLOCK as u32;

pub(crate) struct Tuning {
    pub queue: QueueLimits,
    /// A stream of appends reserves its whole segment at once, because each reservation can lie elsewhere on the disk.
    pub reserves_whole_segments: bool,
    /// Even a small log creates a full batch of segment files, which share one journal commit.
    pub creates_full_batches: bool,
    /// Blocks ahead of small records are zeroed. That makes their flushes cheaper, but costs seeks.
    pub zeroes_ahead: bool,
    /// A put that is flushed next may be written and flushed in one call. That saves CPU time, but such calls share fewer journal commits.
    pub writes_puts_through: bool,
    /// The buffers of large reads are faulted in on another thread.
    pub prefaults_reads: bool,
    /// The bytes of a checkpoint that are written at once. A hard disk seeks to the slot and back for each piece.
    pub checkpoint_piece_bytes: usize,
    /// Large records count less towards the next checkpoint. The time of a recovery follows their number more than their size.
    pub spaces_checkpoints: bool,
    pub scrub: ScrubLimits,
}

/// How much work the scheduler gives the device.
pub(crate) struct QueueLimits {
    pub small_bytes_max: u64,
    /// The device completes one window in this time.
    pub time: Duration,
    /// The same while no small requests arrive. Fewer transfers are then cut, which saves calls and copies.
    pub time_without_small: Duration,
    pub window_bytes_min: u64,
    pub seeks: bool,
}

/// Each read of a block device is submitted by its own kernel worker, so two that start together can swap.
#[derive(Clone, Copy)]
pub(crate) struct ScrubLimits {
    /// A read takes whole records until it has this length.
    pub run_blocks: u32,
    pub runs_in_flight: usize,
    /// The head start of a read over the next one, for each of its blocks.
    pub lead_per_block: Duration,
    /// A step starts no further read beyond these two limits, or once a client uses the OSD.
    pub step_time: Duration,
    pub step_blocks: u32,
}

static HARD_DISK: Tuning = Tuning {
    // A small transfer takes less than half a seek, so the drive gains most by reordering many of them.
    // The window has three full shards at the usual rate, and never fewer than two, which covers a late completion.
    queue: QueueLimits {
        small_bytes_max: 764 << 10,
        time: Duration::from_millis(65),
        time_without_small: Duration::from_millis(65),
        window_bytes_min: 8 << 20,
        seeks: true,
    },
    reserves_whole_segments: true,
    creates_full_batches: true,
    zeroes_ahead: false,
    writes_puts_through: false,
    prefaults_reads: true,
    checkpoint_piece_bytes: 4 << 20,
    spaces_checkpoints: true,
    // The disk reads one run while the other is verified. It idles between steps, so they take half of a call's first timeout.
    // The lead allows 512 MB/s, twice the rate of a fast disk.
    scrub: ScrubLimits {
        run_blocks: 8 * MIB_BLOCKS,
        runs_in_flight: 2,
        lead_per_block: Duration::from_micros(8),
        step_time: Duration::from_secs(2),
        step_blocks: 512 * MIB_BLOCKS,
    },
};

static OTHER_DEVICE: Tuning = Tuning {
    // A small transfer is the kernel's usual read-ahead with a record header. The window outlasts the coding of a stripe on the same thread.
    queue: QueueLimits {
        small_bytes_max: 136 << 10,
        time: Duration::from_millis(40),
        time_without_small: Duration::from_millis(160),
        window_bytes_min: 768 << 10,
        seeks: false,
    },
    reserves_whole_segments: false,
    creates_full_batches: false,
    zeroes_ahead: true,
    writes_puts_through: true,
    prefaults_reads: false,
    checkpoint_piece_bytes: crate::log::PIECE_BYTES,
    spaces_checkpoints: false,
    // Such a read ends too soon for a lead, so only one runs at a time. The order still matters, because a virtual disk may hide a hard disk.
    scrub: ScrubLimits {
        run_blocks: MIB_BLOCKS,
        runs_in_flight: 1,
        lead_per_block: Duration::ZERO,
        step_time: Duration::from_millis(400),
        step_blocks: 128 * MIB_BLOCKS,
    },
};

/// Whether a device counts as a hard disk now. An OSD and its log share it.
#[derive(Debug, Clone, Default)]
pub struct DeviceKind(Arc<AtomicBool>);

impl DeviceKind {
    pub(crate) fn new(is_hard_disk: bool) -> DeviceKind {
        DeviceKind(Arc::new(is_hard_disk.into()))
    }

    pub(crate) fn is_hard_disk(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns whether that is a change.
    pub(crate) fn set_hard_disk(&self, is_hard_disk: bool) -> bool {
        self.0.swap(is_hard_disk, Ordering::Relaxed) != is_hard_disk
    }

    pub(crate) fn tuning(&self) -> &'static Tuning {
        if self.is_hard_disk() { &HARD_DISK } else { &OTHER_DEVICE }
    }
}
