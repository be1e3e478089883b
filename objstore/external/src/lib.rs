//! File data on any S3 store, as immutable, checksummed objects below one prefix.
//!
//! Requests, TLS and checksums run on the store's own threads. The metadata decides what may be deleted: see `Collector` in `fs/node`.

mod body;
mod bucket;
mod cipher;
mod connect;
mod format;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod history;
mod identity;
mod location;
mod metrics;
mod pacing;
mod progress;
mod recovery;
mod retry;
mod socket;
mod store;
mod transport;
mod uploads;
mod window;

pub use cipher::WrappingKey;
pub use connect::{Config, KeySource, Keys};
pub use identity::Refusal;
pub use location::{Location, parse_endpoint};
pub use metrics::Metrics;
pub use retry::Outage;
pub use store::S3Store;
