//! `--supervise`, and `holdfast admin restart`.

use clap::Args;
use holdfast_fs_daemon::settings::{AfterLoss, LossOptions};
use holdfast_fs_fuse::OnLoss;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Args)]
#[command(next_help_heading = "Restarts")]
pub struct SuperviseFlags {
    /// Keep the mounts in a small parent process. Programs on them then survive `holdfast admin restart` and a crash that loses nothing
    #[arg(long)]
    pub supervise: bool,
    /// With --supervise: end the mounts if no process has served them for this long, from 3s to 24h
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = super::outage_timeout)]
    pub restart_timeout: Duration,
    /// What a mount does when a crash or an eviction has lost unsynced changes or locks: `stop` fails every call until it is mounted afresh,
    /// and `continue` reports EIO on the affected files [default: stop after a crash, continue after an eviction]
    #[arg(long, value_name = "ACTION")]
    pub on_loss: Option<OnLoss>,
    /// What the process does when a mount has stopped: `wait` for `holdfast admin restart`, `remount` with that command after 5 s,
    /// or `exit` with status 1
    #[arg(long, value_name = "ACTION", default_value = "wait", overrides_with = "after_loss")]
    pub after_loss: AfterLoss,
}

impl SuperviseFlags {
    pub fn loss(&self) -> anyhow::Result<LossOptions> {
        anyhow::ensure!(self.supervise || self.after_loss != AfterLoss::Remount, "--after-loss remount needs --supervise");
        Ok(LossOptions { on_loss: self.on_loss, after_loss: self.after_loss })
    }
}

#[derive(Args)]
pub struct Restart {
    /// A mount point, any path on the mount, or a data directory
    #[arg(required_unless_present = "pid", value_name = "MOUNT|DATA_DIR")]
    pub path: Option<PathBuf>,
    /// The process that was started with --supervise, such as $MAINPID in a systemd unit
    #[arg(long, conflicts_with = "path")]
    pub pid: Option<u32>,
}
