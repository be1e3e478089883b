//! The steps of `holdfast up --supervise` that pass its mounts from one process to the next.

use super::{Outcome, Process};
use crate::admin::{server, socket};
use crate::frontends::mount::added::ServeAdmin;
use crate::frontends::mount::restart::{self, Inherited};
use std::time::Duration;
use tokio::time::timeout;

/// Storage that is not closed by then is recovered by the next process, as after a crash. The programs wait meanwhile.
const CLOSE_MAX: Duration = Duration::from_secs(5);
/// S3 requests get this long to finish before a restart. The mounts serve meanwhile.
const GATEWAY_DRAIN_MAX: Duration = Duration::from_secs(60);

/// Between two attempts of a successor to reach its backends after a crash. It holds the requests of its mounts, so it does not exit.
/// The supervisor ends it at `--restart-timeout`.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl Process {
    pub(super) async fn resume_mounts(&mut self, inherited: Vec<Inherited>) -> Outcome {
        if inherited.is_empty() {
            return Ok(());
        }
        let serve_admin = || -> ServeAdmin {
            let control = self.control.clone();
            Box::new(|point| Box::pin(server::serve_mount(point, control)))
        };
        let (stopped, inherited): (Vec<_>, Vec<_>) = inherited.into_iter().partition(|mount| mount.is_replaced);
        self.mount = self.control.mounts.resume(inherited, serve_admin).await?;
        for mount in stopped {
            if let Some(first) = self.control.mounts.replace(mount, serve_admin).await? {
                self.mount = Some(first);
            }
        }
        self.keep_orphans(false);
        Ok(())
    }

    fn keep_orphans(&self, keep: bool) {
        let mode = &self.data.node.mode;
        mode.leading().into_iter().filter(|_| mode.member().is_none()).for_each(|leading| leading.service.keep_orphans(keep));
    }

    /// Like [`Self::ended`], but it also completes once the mounts are handed over.
    pub(super) async fn serve_until_restart(&mut self) -> Outcome {
        let Some(supervisor) = self.control.mounts.backend.supervisor.clone() else { return self.ended().await };
        supervisor.ready();
        loop {
            tokio::select! {
                outcome = self.ended() => return outcome,
                () = supervisor.restart_requested() => {}
            }
            match self.hand_over().await {
                Ok(()) => {
                    supervisor.handed_over();
                    return Ok(());
                }
                Err(why) => {
                    supervisor.refuse(&why);
                    self.s3.start(&self.control).await?;
                }
            }
        }
    }

    async fn hand_over(&mut self) -> Outcome {
        if !self.control.mounts.list().is_empty() {
            restart::check_backends(&self.control.mounts.backend).await?;
        }
        // An S3 request can need a recall, which a paused mount may not finish.
        let _ = timeout(GATEWAY_DRAIN_MAX, self.s3.stop(&self.data.node)).await;
        let mounts = self.control.mounts.clone();
        let still = mounts.hold_still().await;
        restart::seal(mounts.list(), &mounts.backend).await?;
        std::mem::forget(still);
        self.has_handed_over = true;
        Ok(())
    }

    /// Closes the storage and exits. The mounts stay with the supervisor, also if `outcome` says that this process failed to start.
    pub(super) async fn leave_mounts(mut self, outcome: Outcome) -> ! {
        if let Err(why) = &outcome {
            tracing::error!("{why:#}");
            let mounts = self.control.mounts.clone();
            if restart::seal(mounts.list(), &mounts.backend).await.is_err() {
                // The next process treats this as a crash.
                std::process::exit(1);
            }
        }
        self.keep_orphans(true);
        self.tasks.abort_all();
        let home = self.data.node.storage.layout.home().to_path_buf();
        if let Ok(Err(why)) = timeout(CLOSE_MAX, self.data.stop()).await {
            tracing::warn!("closing the storage: {why:#}");
        }
        socket::remove(&home);
        std::process::exit(outcome.is_err().into())
    }
}
