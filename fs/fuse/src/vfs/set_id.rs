//! Marks the requests that must clear set-ID bits, on kernels without HANDLE_KILLPRIV_V2 (Linux 5.11).
//!
//! Such a kernel clears the bits itself, but only those in its cached mode. It would miss bits that another mount has set since the open.

use crate::filesystem::{Context, KernelInfo};
use crate::flags;
use crate::op::Op;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Default)]
pub(super) struct SetIdMarker {
    is_needed: AtomicBool,
}

impl SetIdMarker {
    pub fn set_kernel(&self, kernel: &KernelInfo) {
        self.is_needed.store(kernel.flags & flags::HANDLE_KILLPRIV_V2 == 0, Ordering::Relaxed);
    }

    /// Requests carry no capabilities, so only root keeps the bits.
    pub fn mark(&self, caller: Context, op: &mut Op) {
        if caller.uid == 0 || !self.is_needed.load(Ordering::Relaxed) {
            return;
        }
        match op {
            Op::Write(write) => write.kill_suidgid |= !write.cached,
            Op::Setattr(setattr) => setattr.kill_suidgid |= setattr.size.is_some(),
            _ => {}
        }
    }
}
