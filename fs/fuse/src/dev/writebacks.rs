//! Completes an invalidation on kernels that write back copies of their pages.
//!
//! Such a kernel marks a page as clean once its WRITE is queued. An invalidation then drops the page without waiting for that request.
//! A recall would give up the delegation before the stores had arrived, and another mount would read or overwrite the old page.

use super::Pauser;
use crate::filesystem::KernelInfo;
use crate::op::NodeId;
use std::time::Duration;

/// Linux 6.16 removed the copies without a flag. Every kernel with this protocol version is newer.
const MINOR_WITHOUT_COPIES: u32 = 45;
/// The wait is rare, so it polls instead of adding a signal to every reply.
const POLL: Duration = Duration::from_micros(500);

/// The default waits for nothing.
#[derive(Clone, Default)]
pub(crate) struct Writebacks(Option<Pauser>);

impl Writebacks {
    pub fn of(served: &Pauser, kernel: &KernelInfo) -> Self {
        Self((kernel.minor < MINOR_WITHOUT_COPIES).then(|| served.clone()))
    }

    /// Blocks until the filesystem has taken the pages of `node` that the kernel has queued. A serving thread must not call it.
    pub fn wait(&self, node: NodeId) {
        let Some(served) = &self.0 else { return };
        while served.requests().is_some_and(|requests| requests.may_have_writeback(node)) {
            std::thread::sleep(POLL);
        }
    }
}
