//! Request and reply messaging between cluster nodes and their clients.
//!
//! Protocols see only [`Network`], [`Channel`] and [`Handler`]. A request may be lost, delivered twice, reordered, or delivered long after
//! its caller gave up. Every protocol must be safe under all four.

mod api;
mod appended;
mod dispatch;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod pki;
mod release;
pub mod seal;
#[cfg(feature = "testing")]
pub mod sim;
mod thread_numbers;
pub mod tls;
pub mod token;
mod version;

pub use api::{
    Access, Authorizer, Channel, Error, Handler, IsQueued, MESSAGE_BYTES_MAX, Message, Network, Occupant, Peer, SIBLINGS_MAX, Service,
    Target,
};
pub use appended::Appended;
pub use release::{Caller, Protocol, Release};
pub use thread_numbers::ThreadNumbers;
pub use version::Version;
