//! A networked cluster: the shipped nodes and clients over a faulty network. TLS is not simulated.
//!
//! The random search uses it as one of its layouts, and scripted tests drive it directly.

mod host;
mod ledger;
mod wires;
mod world;

pub use crate::{Broken, Bug, stuck};
pub use host::CLUSTER;
pub use ledger::Ledger;
pub use wires::{ParityFault, Traffic, Wires};
pub use world::{HostCopy, Mounted, World, simulate};
