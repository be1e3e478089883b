//! Tells systemd (or whoever set NOTIFY_SOCKET) that the cluster is ready or stopping, or what it waits for; see sd_notify(3).

use holdfast_fs_daemon::for_terminal;
use holdfast_fs_daemon::supervision::{EXTEND_TIMEOUT, Supervisor};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Arc, OnceLock};

/// systemd drops a message of more than 4 KiB.
const STATUS_BYTES_MAX: usize = 2000;

/// systemd hears only the main process of a unit, so a supervisor passes on the status of its child.
static SUPERVISOR: OnceLock<Arc<Supervisor>> = OnceLock::new();

pub fn route_through(supervisor: &Arc<Supervisor>) {
    SUPERVISOR.get_or_init(|| supervisor.clone());
}

/// Sets the line that `systemctl status` shows. An empty text removes it.
pub fn status(text: &str) {
    let mut line = for_terminal(text).replace(char::is_control, " ");
    line.truncate(line.floor_char_boundary(STATUS_BYTES_MAX));

    match SUPERVISOR.get() {
        Some(supervisor) => supervisor.report_status(line),
        None => send(&format!("STATUS={line}")),
    }
}

/// Asks for another two minutes before the service manager ends the current step.
pub fn extend_timeout() {
    match SUPERVISOR.get() {
        Some(supervisor) => supervisor.extend_timeout(),
        None => send(EXTEND_TIMEOUT),
    }
}

pub fn failure(error: &anyhow::Error) {
    status(&format!("{error:#}"));
}

/// Sends `state`, for example `READY=1`. Without NOTIFY_SOCKET it does nothing.
pub fn send(state: &str) {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let bytes = name.as_encoded_bytes();
    let address = match bytes.strip_prefix(b"@") {
        Some(abstract_name) => SocketAddr::from_abstract_name(abstract_name),
        None => SocketAddr::from_pathname(&name),
    };
    let sent = address.and_then(|a| UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &a));
    if let Err(e) = sent {
        tracing::warn!("NOTIFY_SOCKET is set but cannot be reached: {e}");
    }
}
