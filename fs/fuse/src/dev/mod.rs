//! The default binding: our own loop on `/dev/fuse`.
//!
//! One future runs on the data thread, and one on each helper thread. Each reads requests, calls the filesystem and writes the replies.
//! What always holds: exactly one thread waits on the device (`relay`; two cost 25–35 % at depth one); requests that are there together
//! are all read before the first is handled, so that `base::exec::policy` knows whether one is alone; an answer that is ready is written at
//! once, without a task; no request is read twice, and each is answered once.
//! What it leaves out: deadlines (the filesystem's), and FUSE over io_uring, whose gain `colocate` has on every kernel.

mod batch;
mod carried;
mod colocate;
mod fd;
mod inflight;
pub(crate) mod init;
mod pause;
mod pending;
mod recv;
mod relay;
mod serve;
mod stand_in;
#[cfg(test)]
mod tests;
mod watchdog;

pub(crate) use fd::DevFd;
pub(crate) use inflight::discard;
pub(crate) use init::{Agreed, InitError, negotiate};
pub use pause::Pauser;
pub(crate) use pause::Restart;
pub(crate) use serve::Loop;
pub use serve::LoopError;
pub(crate) use stand_in::StandIn;
