//! `--supervise`: a small parent keeps the descriptors of the mounts, and starts the process that serves them.
//!
//! The parent is never replaced, so it may be of an older release than its child. It treats a mount's description as opaque text.
//! `docs/design/kernel.md` describes the protocol.

mod channel;
mod link;
mod memory;
mod parent;
mod program;
mod request;
mod signals;

pub use channel::{History, is_message};
pub use link::{Kept, Supervisor, is_child, is_trial};
pub(crate) use memory::SharedMemory;
pub use parent::supervise;
pub use request::{is_listening, request_restart, socket_of};

/// The sd_notify(3) state that asks for another two minutes.
pub const EXTEND_TIMEOUT: &str = "EXTEND_TIMEOUT_USEC=120000000";

/// Names the child's end of the channel.
const CHANNEL_VARIABLE: &str = "HOLDFAST_SUPERVISOR_FD";
/// Whether the child only checks that it could take over: `1` or `0`.
const TRIAL_VARIABLE: &str = "HOLDFAST_SUPERVISOR_TRIAL";
/// Replaces the contents of the file that `--config` names. A mistake in that file must not keep the proven binary from starting.
pub const CONFIG_VARIABLE: &str = "HOLDFAST_SUPERVISOR_CONFIG";
