//! Signals that end the process in order: Ctrl-C, SIGTERM, and the end of the terminal it was started from.
//!
//! What always holds: from the moment they are taken none ends the process half way through something; it is heard of when somebody asks.

use tokio::signal::unix::{Signal, SignalKind, signal};

pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` where whoever started the process wants it to outlive the terminal (nohup).
    hangup: Option<Signal>,
}

impl Signals {
    /// Must run within a runtime.
    pub fn take() -> std::io::Result<Self> {
        let hangup = (!is_ignored(libc::SIGHUP)).then(|| signal(SignalKind::hangup())).transpose()?;
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())?, hangup })
    }

    /// Any of them.
    pub async fn any(&mut self) {
        let hangup = async {
            match &mut self.hangup {
                Some(s) => drop(s.recv().await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            () = hangup => {}
        }
    }

    /// Ctrl-C alone.
    pub async fn interrupt(&mut self) {
        self.interrupt.recv().await;
    }
}

/// Lets SIGPIPE end the process only if its standard output or standard error has no reader.
/// A vectored write to a closed connection raises the same signal. That write returns EPIPE, so the command can retry or report it.
pub fn exit_on_closed_output() {
    extern "C" fn handle(signal: libc::c_int) {
        let mut outputs = [libc::STDOUT_FILENO, libc::STDERR_FILENO].map(|fd| libc::pollfd { fd, events: 0, revents: 0 });
        // SAFETY: these calls are async-signal-safe, and `poll` gets the array's length. The interrupted code keeps its errno.
        unsafe {
            let errno = *libc::__errno_location();
            libc::poll(outputs.as_mut_ptr(), outputs.len() as libc::nfds_t, 0);
            if outputs.iter().any(|output| output.revents & (libc::POLLERR | libc::POLLHUP) != 0) {
                libc::signal(signal, libc::SIG_DFL);
                libc::raise(signal);
            }
            *libc::__errno_location() = errno;
        }
    }
    // SAFETY: the handler has the required signature and shares no state.
    unsafe { libc::signal(libc::SIGPIPE, handle as extern "C" fn(libc::c_int) as libc::sighandler_t) };
}

fn is_ignored(signal: libc::c_int) -> bool {
    let mut now = std::mem::MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: without a new action the call only fills in the one in force; zeroes are a valid one.
    unsafe { libc::sigaction(signal, std::ptr::null(), now.as_mut_ptr()) == 0 && now.assume_init().sa_sigaction == libc::SIG_IGN }
}
