//! Measures the disk below an OSD with direct I/O in scratch space, and keeps the last figures.
//!
//! The requests pass neither the log nor the scheduler, so the figures are the disk's and not Holdfast's.
//! Nothing in the storage system depends on them. Only `holdfast bench ceiling` reads them.

mod record;
mod scratch;
mod steps;

pub use record::{NodeTimes, Speeds};
pub use steps::durable_write_time;
pub(crate) use {record::FILE, scratch::Scratch, steps::Steps};

use holdfast_objstore_base::disk::DiskError;

/// Why a disk was not measured. Each completes a sentence that names the disk.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    #[error("it has too little free space")]
    NoSpace,
    #[error("another measurement is running")]
    Busy,
    #[error("it is out of service or stopping")]
    Stopped,
    #[error(transparent)]
    Io(#[from] DiskError),
}
