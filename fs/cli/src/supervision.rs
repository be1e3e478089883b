//! Divides a command with `--supervise` into the supervisor and the process that serves.

use crate::args::{Restart, SuperviseFlags};
use crate::background::{self, Parent};
use anyhow::Context;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::supervision::{self, Supervisor};
use std::sync::Arc;

/// Returns only in the process that serves, with its supervisor and with the caller that waits for `--background`.
/// The process must not have started a thread.
pub fn split(flags: &SuperviseFlags, background: bool) -> anyhow::Result<(Option<Arc<Supervisor>>, Option<Parent>)> {
    if let Some(supervisor) = Supervisor::connect(crate::args::config_text())? {
        crate::notify::route_through(&supervisor);
        if supervisor.history.has_served {
            crate::foreground::silence();
        }
        return Ok((Some(supervisor), background.then(Parent::of_supervisor).transpose()?));
    }
    let mut parent = background.then(background::fork).transpose()?;
    if !flags.supervise {
        return Ok((None, parent));
    }
    let announce = |state: &str| {
        if let Some(Err(error)) = parent.take_if(|_| state == "READY=1").map(Parent::release) {
            tracing::warn!("{error:#}");
            // The supervisor passes the signal on.
            let _ = nix::sys::signal::raise(nix::sys::signal::SIGTERM);
        }
        crate::notify::send(state);
    };
    let status = supervision::supervise(flags.restart_timeout, announce);
    std::process::exit(status.inspect_err(|why| _ = background.then(|| tracing::error!("{why:#}")))?)
}

/// Tells the supervisor that this process could take over, and exits.
pub fn pass_trial() -> anyhow::Result<()> {
    Supervisor::connect(crate::args::config_text())?;
    anyhow::bail!("the supervisor expected this process to serve")
}

pub async fn restart(args: Restart) -> anyhow::Result<()> {
    let socket = match (args.pid, args.path) {
        (Some(pid), _) => supervision::socket_of(pid),
        (None, path) => {
            let path = path.context("name a mount or a data directory")?;
            let status = Client::by_data(&path).await?.status().await?;
            let socket = status["supervisor"]["socket"].as_str().map(String::from);
            socket.with_context(|| format!("the process behind {} has no supervisor; start it with --supervise", path.display()))?
        }
    };
    println!("restarted: process {} serves now", supervision::request_restart(&socket)?);
    Ok(())
}
