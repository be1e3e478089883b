//! What follows the changes of files: versions, events, quotas and snapshots, each with its own rows and commands.

pub mod callers;
pub mod events;
pub mod finished;
pub mod quota;
pub mod snapshot;
pub(crate) mod usage;
pub(crate) mod versions;
