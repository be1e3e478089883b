//! The arguments of `holdfast admin`.

use super::{DataDir, Restart};
use clap::Subcommand;
use std::path::PathBuf;

#[derive(Subcommand)]
pub enum Admin {
    /// Wait until everything written to a mount is on stable storage. Unlike `sync -f`, this covers open files on every mount
    #[command(after_help = "Example:\n  holdfast admin sync ./mnt")]
    Sync {
        /// The mount point, or any path on the mount
        mount: PathBuf,
    },
    /// Replace the process behind a mount with the binary that is installed now. Programs on the mount see only a pause
    ///
    /// A mount that has stopped after a loss is mounted afresh.
    #[command(after_help = "Example:\n  holdfast admin restart ./mnt")]
    Restart(Restart),
    /// Empty the in-memory read cache. The disk cache, the OSDs' caches and the kernel's page cache are not affected
    #[command(after_help = "Example:\n  holdfast admin drop-caches --data ./data")]
    DropCaches {
        #[command(flatten)]
        data: DataDir,
    },
    /// Copy small stripes into large ones now, or pause that background work
    #[command(
        after_help = "Example:\n  holdfast admin repack --data ./data\n\nWithout a flag, it repacks at full speed and waits for the end. Interrupting the command leaves the work running."
    )]
    Repack {
        /// Stop repacking until --resume, also across restarts
        #[arg(long, conflicts_with = "resume")]
        pause: bool,
        /// Continue in the background
        #[arg(long)]
        resume: bool,
        #[command(flatten)]
        data: DataDir,
    },
    /// List files and objects with damage beyond repair
    #[command(
        after_help = "Example:\n  holdfast admin unreadable --data ./data\n\nOnly damage already found is listed, so run `holdfast scrub --deep` first. Exits with 1 if any file is listed."
    )]
    Unreadable {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Raise the cluster to the newest format level. This cannot be undone: older releases refuse the cluster afterwards
    #[command(
        after_help = "Example:\n  holdfast admin upgrade --data ./data\n\nThe cluster may be running or stopped. Every data directory and device must be present.\nIf `up` refuses a format level, stop all nodes and run this on each; disks may then be missing.\nIf the command is interrupted, run it again."
    )]
    Upgrade {
        #[command(flatten)]
        data: DataDir,
    },
    /// Record the cluster of this host's service, which then refuses to found another while its disks are missing
    #[command(
        after_help = "Example:\n  holdfast admin record-service\n\nThe Debian package runs this at an upgrade, and the service renews the record at each startup."
    )]
    RecordService,
    /// Print all metrics in the Prometheus text format
    #[command(after_help = "Example:\n  holdfast admin metrics --data ./data | grep flush")]
    Metrics {
        #[command(flatten)]
        data: DataDir,
    },
}
