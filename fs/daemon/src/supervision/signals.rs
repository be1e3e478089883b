//! The supervisor's signals, as a descriptor.

use nix::sys::signal::{self, SigHandler, SigSet};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use std::io;

pub(super) struct Signals(pub SignalFd);

pub(super) struct Signal {
    pub number: signal::Signal,
    /// The terminal has sent it to the child too. A second interrupt would end the child at once.
    pub reached_child: bool,
}

impl Signals {
    /// The process must have one thread.
    pub fn take() -> io::Result<Self> {
        let mut set = signal::SIGINT | signal::SIGTERM;
        // SAFETY: none of these calls installs a handler, and the program has installed none.
        unsafe {
            // While it is ignored, the kernel keeps no exit status.
            signal::signal(signal::SIGCHLD, SigHandler::SigDfl)?;
            let is_under_nohup = matches!(signal::signal(signal::SIGHUP, SigHandler::SigIgn)?, SigHandler::SigIgn);
            if !is_under_nohup {
                signal::signal(signal::SIGHUP, SigHandler::SigDfl)?;
                set.add(signal::SIGHUP);
            }
        }
        set.thread_block()?;
        Ok(Self(SignalFd::with_flags(&set, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?))
    }

    pub fn next(&mut self) -> Option<Signal> {
        let info = self.0.read_signal().ok()??;
        let number = signal::Signal::try_from(info.ssi_signo as i32).ok()?;
        Some(Signal { number, reached_child: number == signal::SIGINT && info.ssi_code == libc::SI_KERNEL })
    }
}

/// For a child, between fork and exec.
pub(super) fn unblock_all() -> nix::Result<()> {
    SigSet::empty().thread_set_mask()
}
