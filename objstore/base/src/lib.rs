//! Vocabulary of Holdfast and its doors to the world.
//!
//! What it is: units, checksums, aligned buffers, byte budgets, metrics, and the traits through which every other crate
//! reaches files and clocks. `real` is the only code in the product that opens a file or reads a clock;
//! `sim` is the same doors over memory, with crashes.
//! What always holds: every door future is `Send` and finds its thread's ring by itself; buffers handed to a door are
//! owned by it until it completes, so a dropped future never leaves the kernel with a dangling pointer.
//! What it leaves out: anything about stripes, files or metadata.

pub mod backlog;
pub mod budget;
pub mod buf;
pub mod checksum;
pub mod clock;
pub mod date;
pub mod detach;
pub mod disk;
pub mod drain;
pub mod dump;
pub mod exec;
pub mod expiry;
pub mod failpoint;
pub mod fair;
mod flush;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod latency;
pub mod level;
pub mod load;
pub mod metrics;
pub mod origin;
pub mod real;
pub mod request;
pub mod rng;
#[cfg(feature = "testing")]
pub mod sim;
pub mod spin;
pub mod text;
pub mod tls;
pub mod told;
pub mod units;
pub mod worker;

/// A boxed, sendable future: the return type of every object-safe async door.
pub type BoxFuture<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;
