//! Request and reply messaging between cluster nodes and their clients.
//!
//! Protocols see only [`Network`], [`Channel`] and [`Handler`]. A request may be lost, delivered twice, reordered, or delivered long after
//! its caller gave up. Every protocol must be safe under all four.

mod api;

pub use api::{Channel, Error, Handler, MESSAGE_BYTES_MAX, Message, Network, Peer, Service, Target};
