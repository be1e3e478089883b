//! Brings a mount to a point at which another process can continue it.

use super::inflight::InFlight;
use crate::op::NodeId;
use crate::writebacks::{Progress, Requests};
use bytes::Bytes;
use std::sync::{Arc, OnceLock, Weak};

/// How a loop begins, and how it can be stopped.
#[derive(Default)]
pub(crate) struct Restart {
    pub pauser: Pauser,
    /// From the previous process's [`Pauser::seal`].
    pub waits: Vec<Bytes>,
    /// Set after a crash.
    pub stand_in: Option<super::StandIn>,
}

#[derive(Clone, Default)]
pub struct Pauser(Arc<OnceLock<Weak<InFlight>>>);

impl Pauser {
    pub(super) fn attach(&self, requests: &Arc<InFlight>) {
        self.0.get_or_init(|| Arc::downgrade(requests));
    }

    fn requests(&self) -> Option<Arc<InFlight>> {
        self.0.get()?.upgrade()
    }

    /// While the mount is paused, new requests stay in the kernel.
    pub fn set_paused(&self, is_paused: bool) {
        self.requests().iter().for_each(|requests| requests.set_paused(is_paused));
    }

    /// Whether the mount has ended, or is paused with nothing unanswered except waits for locks.
    pub fn is_idle(&self) -> bool {
        self.0.get().is_some() && self.requests().is_none_or(|requests| requests.is_paused() && requests.is_idle())
    }

    /// This process answers nothing from now on. Returns the waits for locks.
    pub fn seal(&self) -> Vec<Bytes> {
        self.requests().map_or_else(Vec::new, |requests| requests.seal())
    }
}

impl Requests for Pauser {
    fn progress(&self, node: NodeId) -> Progress {
        self.requests().map_or(Progress::Done, |requests| requests.writeback_progress(node))
    }
}
