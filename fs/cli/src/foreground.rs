//! What `up` and `mount` share: the `ready` line, waiting for a signal, and the shutdown.

use crate::notify;
use crate::signals::Signals;
use holdfast_fs_daemon::for_terminal;
use holdfast_fs_daemon::frontends::mount::Stopping;
use holdfast_fs_daemon::process::Foreground;
use std::convert::Infallible;
use std::io::Write;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const REMINDER_INTERVAL: Duration = Duration::from_secs(10);

impl Foreground for Signals {
    fn take_signals() -> std::io::Result<Self> {
        Signals::take()
    }

    fn say(&self, line: &str) {
        say(line);
    }

    fn report_wait(why: &str) {
        notify::status(why);
    }

    fn protect_mount_point(point: &std::path::Path) {
        crate::mount_point::protect(point);
    }

    async fn signalled(&mut self) {
        self.any().await;
    }

    async fn serve(&mut self, ended: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
        say("ready");
        notify::send("READY=1");
        notify::status("");
        tokio::select! {
                () = self.any() => Ok(()),
                outcome = ended => outcome,
        }
    }

    async fn stop(
        &mut self,
        outcome: anyhow::Result<()>,
        mounts: &[PathBuf],
        stopping: Stopping,
        drain: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        notify::send("STOPPING=1");
        match &outcome {
            Ok(()) => tracing::info!("stopping: draining pending writes"),
            Err(why) => tracing::error!("stopping: {why:#}"),
        }

        // The drain owns the mounts, which must outlive an interrupt.
        let mut drain = std::pin::pin!(drain);
        let drained = tokio::select! {
                drained = &mut drain => drained,
                () = self.interrupt() => match end_at_once(mounts, &stopping).await {},
                never = report_waits_for_space(|| stopping.awaits_space()) => match never {},
        };
        match (outcome, drained) {
            (Err(why), Err(e)) => anyhow::bail!("{why:#}; {e:#}"),
            (outcome, drained) => outcome.and(drained),
        }
    }
}

/// systemd would otherwise kill the process at `TimeoutStopSec`, with the only copy of the data.
async fn report_waits_for_space(awaits_space: impl Fn() -> bool) -> Infallible {
    loop {
        tokio::time::sleep(REMINDER_INTERVAL).await;

        if awaits_space() {
            let why = "the stop waits for space for accepted writes; delete files or add a disk. Killing this process loses those writes";
            tracing::warn!("{why}");
            notify::status(why);
            notify::extend_timeout();
        }
    }
}

/// Whoever interrupts twice does not want to wait: threads that still drain are left behind.
async fn end_at_once(mounts: &[PathBuf], stopping: &Stopping) -> Infallible {
    eprintln!("holdfast: interrupted again before everything was drained; writes that were not synced may be lost");
    for point in mounts {
        let _ = holdfast_fs_fuse::abort(point);
    }

    stopping.save_closed_files().await;
    std::process::exit(1)
}

static IS_SILENT: AtomicBool = AtomicBool::new(false);

/// For a process that replaces another. The caller has had the startup lines, and may have stopped reading.
pub fn silence() {
    IS_SILENT.store(true, Ordering::Relaxed);
}

/// A line for whoever started the process; scripts wait for `ready`.
pub fn say(line: &str) {
    if IS_SILENT.load(Ordering::Relaxed) {
        return;
    }
    let mut out = std::io::stdout().lock();
    // Nobody may be reading.
    let _ = writeln!(out, "{}{}", crate::log::startup_prefix(line), for_terminal(line)).and_then(|()| out.flush());
}
