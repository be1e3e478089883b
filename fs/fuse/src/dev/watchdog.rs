//! A thread that lets killed programs exit while their requests wait for frozen devices or an absent leader.
//!
//! FUSE_INTERRUPT comes once per request, for the first signal, and does not name it. The watchdog therefore asks /proc.
//! A signal that the program handles has no effect here, so an outage never gives it an error.
//! The thread also applies [`Filesystem::request_timeout`].

use super::inflight::InFlight;
use crate::filesystem::{Filesystem, WriteProgress};
use crate::footprint::Effect;
use holdfast_objstore_base::real::parse_mounts;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

pub(super) const INTERVAL: Duration = Duration::from_millis(250);
/// kubelet calls stat(2) on a pod's `subPath` before it unmounts it, and goes on after EIO. In an outage it gets that after 5 s.
const HOST_LOOKS: u32 = 20;
/// While the cluster answers, the call usually waits for the lease of a dead client, and succeeds afterwards. It then gets two minutes.
const HOST_LOOKS_MAX: u32 = 24 * HOST_LOOKS;

/// A program that exits or unmounts cannot be killed. It waits for its data only until nothing has been stored for this long.
pub(super) const STALLED: Duration = Duration::from_secs(5);

/// The thread ends after `requests` is dropped.
pub(super) fn spawn(requests: &Arc<InFlight>, filesystem: &Arc<dyn Filesystem>, host_point: Option<PathBuf>) -> io::Result<()> {
    let requests = Arc::downgrade(requests);
    let (timeout, progress) = (filesystem.request_timeout(), filesystem.write_progress());
    let exit_patience = if filesystem.commits_at_close() { STALLED } else { Duration::ZERO };
    let filesystem = Arc::downgrade(filesystem);
    std::thread::Builder::new()
        .name("fuse-watchdog".into())
        .spawn(move || watch(&requests, &filesystem, &Limits { timeout, exit_patience, progress }, host_point.as_deref()))
        .map(drop)
}

struct Limits {
    timeout: Option<Duration>,
    /// How long the close of an exiting program waits without progress.
    exit_patience: Duration,
    progress: WriteProgress,
}

fn watch(requests: &Weak<InFlight>, filesystem: &Weak<dyn Filesystem>, limits: &Limits, host_point: Option<&Path>) {
    // The loop's turn at which a request was last seen unread.
    let mut unread_at = None;
    let (mut progress, mut idle) = (0, Duration::ZERO);
    // The exiting threads that have used up their patience since the last progress. They close their files one by one.
    let mut impatient = BTreeSet::new();

    loop {
        std::thread::sleep(INTERVAL);
        let Some(requests) = requests.upgrade() else { return };
        let turns = requests.turns();
        if requests.fd.is_readable() && unread_at.replace(turns) == Some(turns) {
            requests.read_backlog();
        }

        let before = std::mem::replace(&mut progress, (limits.progress)());
        idle = if before == progress { idle + INTERVAL } else { Duration::ZERO };
        if idle.is_zero() {
            impatient.clear();
        }

        for (unique, thread, effect, looks) in requests.slow_requests() {
            let stalled = idle.min(INTERVAL * looks);
            if effect != Effect::Lock && limits.timeout.is_some_and(|timeout| stalled >= timeout) {
                tracing::warn!("a request has waited for the outage timeout and fails; written data is kept");
                requests.abandon(unique, libc::EIO);
                continue;
            }
            if let Some(point) = host_point
                && effect == Effect::Stat
                && looks.is_multiple_of(HOST_LOOKS)
                && (looks >= HOST_LOOKS_MAX || filesystem.upgrade().is_some_and(|filesystem| filesystem.is_cut_off()))
                && is_outside_containers(thread, point)
            {
                requests.abandon(unique, libc::EIO);
                continue;
            }
            let counts_exit = effect == Effect::Close && (stalled >= limits.exit_patience || impatient.contains(&thread));
            if is_caller_ending(thread, counts_exit) {
                if counts_exit && !limits.exit_patience.is_zero() {
                    impatient.insert(thread);
                }
                requests.abandon(unique, libc::EINTR);
            }
        }
    }
}

/// A container has the volume only at a path of its own.
fn is_outside_containers(thread: u32, point: &Path) -> bool {
    let table = std::fs::read(format!("/proc/{thread}/mountinfo")).unwrap_or_default();
    let is_own = Path::new(&format!("/proc/self/task/{thread}")).exists();
    !is_own && parse_mounts(&String::from_utf8_lossy(&table)).iter().any(|mount| mount.at == point)
}

/// Whether the thread was killed, or with `counts_exit` closes its files because it exits.
pub(super) fn is_caller_ending(thread: u32, counts_exit: bool) -> bool {
    // Unlike `stat`, this file does not block while the thread executes a program from this mount.
    let Ok(status) = std::fs::read(format!("/proc/{thread}/task/{thread}/status")) else { return false };
    let status = String::from_utf8_lossy(&status);
    // An exiting thread has given up its memory before it closes its files.
    is_killed(&status) || (counts_exit && !status.contains("\nVmSize:"))
}

/// The kernel turns every fatal signal that dumps no core into a pending SIGKILL.
fn is_killed(status: &str) -> bool {
    let masks = status.lines().filter_map(|line| line.strip_prefix("SigPnd:").or_else(|| line.strip_prefix("ShdPnd:")));
    masks.filter_map(|mask| u128::from_str_radix(mask.trim(), 16).ok()).any(|mask| mask & (1 << (libc::SIGKILL - 1)) != 0)
}
