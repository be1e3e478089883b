//! One random search in which every feature meets every other.
//!
//! A seed yields a [`Plan`]: settings, and a list of steps from one table of actions. A run executes the steps, keeps a reference
//! state of every bucket, and judges what it sees by the properties in `properties`.

mod actions;
mod campaign;
mod commands;
mod excuses;
mod feature;
pub(crate) mod files;
mod generate;
mod growth;
pub mod joining;
mod kernel;
mod metrics;
mod model;
mod mounts;
mod operator;
mod plan;
mod process;
mod properties;
mod run;
mod shrink;
mod site;
mod sources;

pub use campaign::{Campaign, Outcome, on_deep_stack};
pub use plan::Plan;
pub use run::{Report, run};
pub use shrink::shrink;

/// The directories of a bucket that belong to the search: the reference state's files, ballast, and files that no model tracks.
pub(crate) const OWN_DIRECTORIES: [&str; 5] = ["m", "ballast", "misc", "attic", "spare"];
