//! Reports a mount that has stopped after a loss, and carries out `--after-loss`.

use super::Mount;
use crate::frontends::Backend;
use crate::settings::{AfterLoss, LossOptions};
use crate::supervision::{self, Supervisor};
use holdfast_fs_node::{Condition, Verdict};
use holdfast_fs_vfs::{Cause, Loss};
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_base::told::Told;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// The log line of a stop contains this. The CSI mounter, which can be of an older release, looks for it.
pub const NOTICE: &str = holdfast_objstore_proto::sentences::MOUNT_STOPPED;
/// Programs get this long to fail on the stopped mount. The pause doubles after each refused restart.
const REMOUNT_PAUSE: Duration = Duration::from_secs(5);
const REMOUNT_PAUSE_MAX: Duration = Duration::from_secs(60);
/// The JSON has the others.
const PATHS_SHOWN: usize = 10;

pub(crate) struct Recovery {
    pub options: LossOptions,
    /// Why the first mount has failed.
    failure: Told<Option<String>>,
}

impl Recovery {
    pub fn new(options: LossOptions) -> Arc<Self> {
        Arc::new(Self { options, failure: Told::new(None) })
    }

    pub fn mount_failed(&self, supervisor: Option<&Supervisor>, why: String) {
        tracing::error!("{why}");
        let is_first = self.failure.tell(|failure| failure.replace(why).is_none());
        if let Some(supervisor) = supervisor.filter(|_| is_first && self.options.after_loss == AfterLoss::Remount) {
            let socket = supervisor.history.socket.clone();
            if let Err(error) = std::thread::Builder::new().name("remount".into()).spawn(move || restart_until_replaced(&socket)) {
                tracing::error!("cannot mount afresh: {error}");
            }
        }
    }

    /// Completes when the process must exit, with the reason. Cancel-safe.
    pub async fn exit_due(&self) -> String {
        self.failure.until(|failure| failure.clone().filter(|_| self.options.after_loss == AfterLoss::Exit)).await
    }
}

/// A success ends this process. The supervisor logs each refusal.
fn restart_until_replaced(socket: &str) {
    let mut pause = REMOUNT_PAUSE;
    loop {
        std::thread::sleep(pause);
        let _ = supervision::request_restart(socket);
        pause = REMOUNT_PAUSE_MAX.min(2 * pause);
    }
}

/// Runs until dropped.
pub(super) async fn watch(mount: Mount, backend: Backend) -> Infallible {
    let loss = mount.vfs.stopped().await;
    backend.recovery.mount_failed(backend.supervisor.as_deref(), describe(&mount, &loss));
    std::future::pending().await
}

pub(crate) fn describe(mount: &Mount, loss: &Loss) -> String {
    let point = mount.point.display();
    let remedy =
        if mount.pauser.is_some() { format!("run `holdfast admin restart {}`", shell_word(&mount.point)) } else { "mount it again".into() };
    format!("{point} {NOTICE} in {}; stop its programs, then {remedy}", summary(loss))
}

pub(super) fn describe_replaced(mount: &Mount, loss: &Loss) -> String {
    format!("{} was mounted afresh after a loss in {}", mount.point.display(), summary(loss))
}

fn summary(loss: &Loss) -> String {
    let paths = loss.paths();
    let cause = if loss.cause == Cause::Crash { "a crash" } else { "an eviction" };
    let shown = Vec::from_iter(paths.iter().take(PATHS_SHOWN).map(|path| format!("{path:?}"))).join(", ");
    let among = if paths.is_empty() { String::new() } else { format!(", among them {shown}") };
    format!("{cause} (locks: {}; files and directories with unsynced changes: {}{among})", loss.locks, loss.inodes)
}

/// Adds `stopped_mounts` and their conditions to a complete status, and takes them out of `mounts`.
pub(crate) fn add_status(document: &mut Value, mounts: &[Mount]) {
    let stopped = Vec::from_iter(mounts.iter().filter_map(|mount| Some((mount, mount.vfs.loss()?))));
    let entries = stopped.iter().map(|(mount, loss)| {
        let cause = if loss.cause == Cause::Crash { "crash" } else { "eviction" };
        json!({ "mount": mount.point.display().to_string(), "cause": cause, "inodes": loss.inodes, "locks": loss.locks, "paths": loss.paths() })
    });
    document["stopped_mounts"] = entries.collect();
    if stopped.is_empty() {
        return;
    }
    document["mounts"] = mounts.iter().filter(|mount| !mount.vfs.is_stopped()).map(|mount| mount.point.display().to_string()).collect();
    if document["health"] == "unknown" {
        document["health"] = "degraded".into();
    }
    let mut verdict = serde_json::from_value::<Verdict>(document.clone()).unwrap_or_default().completed();
    verdict.add("", stopped.iter().map(|(mount, loss)| Condition::MountStopped(describe(mount, loss))));
    crate::node::status::merge(document, json!(verdict));
}
