//! Keeps the process of a `fuseblk` mount running while the machine suspends.
//!
//! systemd freezes `user.slice`, and the kernel then syncs all filesystems. A mount that was started from a shell would never answer.

use std::process::{Command, Stdio};
use std::time::Duration;

/// systemd answers when it has queued the job, and gets 5 s to run it.
const LOOKS: u32 = 500;
const PAUSE: Duration = Duration::from_millis(10);

#[derive(Debug, PartialEq, Eq)]
enum Membership {
    Outside,
    /// A login session or a terminal, which may lose a process.
    Scope,
    /// A service, whose manager must go on seeing its processes.
    Service,
}

/// Moves this process and its supervisor into a scope of `system.slice`, if they are in `user.slice`.
pub(super) fn leave(supervisor: Option<u32>) -> Result<(), String> {
    let moved = match own_membership() {
        Membership::Outside => return Ok(()),
        Membership::Service => Err("it belongs to a service".into()),
        Membership::Scope => start_scope(supervisor).and_then(|()| await_move()),
    };
    moved.map_err(|why| format!("a suspend would freeze the process, which cannot leave user.slice: {why}"))
}

fn own_membership() -> Membership {
    membership(&String::from_utf8_lossy(&std::fs::read("/proc/self/cgroup").unwrap_or_default()))
}

/// systemd freezes only through the unified hierarchy.
fn membership(cgroups: &str) -> Membership {
    match cgroups.lines().find_map(|line| line.strip_prefix("0::/")) {
        Some(path) if path.split('/').next() != Some("user.slice") => Membership::Outside,
        Some(path) if path.ends_with(".scope") => Membership::Scope,
        Some(_) => Membership::Service,
        None => Membership::Outside,
    }
}

fn start_scope(supervisor: Option<u32>) -> Result<(), String> {
    // In another PID namespace, systemd would take the numbers for those of other processes.
    let own = std::process::id();
    let has_own_numbers = std::fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == own.to_string().as_str());
    if !has_own_numbers || !std::fs::read("/proc/1/comm").is_ok_and(|name| name == b"systemd\n") {
        return Err("systemd is not its process 1".into());
    }

    let processes = Vec::from_iter(supervisor.into_iter().chain([own]).map(|pid| pid.to_string()));
    let mut call = Command::new("busctl");
    call.args(["call", "--quiet", "--timeout=5", "org.freedesktop.systemd1", "/org/freedesktop/systemd1"]);
    call.args(["org.freedesktop.systemd1.Manager", "StartTransientUnit", "ssa(sv)a(sa(sv))"]);
    call.args([format!("holdfast-{own}.scope").as_str(), "fail", "6"]);
    call.args(["PIDs", "au", &processes.len().to_string()]).args(&processes);
    call.args(["Description", "s", "Holdfast mount", "Slice", "s", "system.slice", "CollectMode", "s", "inactive-or-failed"]);
    // As the unit holdfast-mount@, it drains before the network and a node on this machine stop.
    call.args(["After", "as", "4", "network.target", "network-online.target", "holdfast.service", "holdfast-node.service"]);
    call.args(["TimeoutStopUSec", "t", "120000000", "0"]);

    let output = call.stdin(Stdio::null()).output().map_err(|e| format!("cannot run busctl: {e}"))?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).trim().into()) }
}

fn await_move() -> Result<(), String> {
    for _ in 0..LOOKS {
        if own_membership() == Membership::Outside {
            return Ok(());
        }
        std::thread::sleep(PAUSE);
    }
    Err("systemd has not moved it".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_scope_of_the_user_slice_is_left() {
        for (cgroups, expected) in [
            ("0::/user.slice/user-1000.slice/session-3.scope\n", Membership::Scope),
            ("1:cpu:/\n0::/user.slice/user-1000.slice/user@1000.service/app.slice/vte-spawn-1.scope\n", Membership::Scope),
            ("0::/user.slice/user-0.slice/user@0.service/app.slice/files.service\n", Membership::Service),
            ("0::/system.slice/holdfast.service\n", Membership::Outside),
            ("1:name=systemd:/user.slice/user-0.slice/session-1.scope\n", Membership::Outside),
            ("0::/\n", Membership::Outside),
        ] {
            assert_eq!(membership(cgroups), expected, "{cgroups}");
        }
    }
}
