//! The doors over the machine: direct I/O through io_uring or in place, flush domains, the machine's clock.
//!
//! What always holds: a request that is alone on its thread is served by the blocking call at once; with more in hand its
//! thread's ring serves them (see [`ring`]). Without io_uring, worker threads take the place of the ring. Buffers live in the
//! ring's slot table until the kernel is done with them, whoever drops the future. A failed flush poisons its domain.
//! What it leaves out: retries, caching, anything about what the bytes mean.

mod clock;
pub mod device;
mod disk;
mod domain;
pub mod drive;
mod file;
pub mod fscrypt;
mod lanes;
mod mounts;
mod open_files;
mod pool;
pub mod probe;
pub mod ring;
mod rotation;
pub mod runtime;
mod split;
mod sys;
pub mod tcp;
pub(crate) mod volume;
mod warmth;

pub use clock::{RealClock, random_bytes};
pub use disk::RealDisk;
pub use domain::buffers_direct_io;
pub use mounts::{MountLine, mount_options, mount_over, mounts, parse_mounts};
pub use open_files::OpenFiles;
pub use rotation::is_hard_disk;
pub use volume::{BYTES_MIN as DEVICE_BYTES_MIN, DeviceError, dump as dump_volume};
