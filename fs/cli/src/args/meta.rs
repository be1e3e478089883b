//! The arguments of `holdfast meta` and `holdfast dump`.

use super::{DATA_VARIABLE, DataDir, Of, Removal, duration, snapshot};
use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Subcommand)]
pub enum AdminMeta {
    /// Back up the metadata of a running cluster. The cluster holds the data that the backup refers to, but the file does not contain it
    #[command(after_help = "Example:\n  holdfast meta backup /backup/holdfast.meta --data ./data")]
    Backup {
        /// Backup file, or - for standard output. An existing file is overwritten once the new backup is complete. A backup of another
        /// cluster is renamed instead
        file: PathBuf,
        /// Hold the data for this long, even on a full cluster. 0 holds nothing [default: 7d, but less when space is short]
        #[arg(long, value_name = "DURATION", value_parser = snapshot::hold)]
        keep: Option<duration::Period>,
        #[command(flatten)]
        removal: Removal,
        #[command(flatten)]
        of: Of,
    },
    /// List the backups whose data the cluster holds
    #[command(after_help = "Example:\n  holdfast meta holds --data ./data")]
    Holds {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Stop holding the data of backups. Their files then restore only what has not changed or moved since
    #[command(after_help = "Example:\n  holdfast meta release 12 --data ./data")]
    Release {
        /// Ids from `holdfast meta holds`
        #[arg(value_name = "ID", required_unless_present = "all")]
        ids: Vec<u64>,
        /// Release every hold
        #[arg(long, conflicts_with = "ids")]
        all: bool,
        #[command(flatten)]
        removal: Removal,
        #[command(flatten)]
        of: Of,
    },
    /// Store a metadata snapshot on the OSDs, from which startup can rebuild a lost database
    #[command(
        after_help = "Example:\n  holdfast meta snapshot --data ./data\n\nHoldfast also takes snapshots automatically as the metadata changes."
    )]
    Snapshot {
        #[command(flatten)]
        data: DataDir,
    },
    /// Replace the metadata of a stopped cluster with a backup. This discards all changes since the backup
    #[command(
        after_help = "Example:\n  holdfast meta restore /backup/holdfast.meta --data ./data\n\nThe command refuses while another voter runs. It reports what will be lost, lists the keys, tokens, policies and ACLs that return, and asks for confirmation. Only another backup can undo a restore. The previous database is kept as meta/state.redb.before.N."
    )]
    Restore {
        /// A file written by `holdfast meta backup`, a pipe, or - for standard input
        file: PathBuf,
        /// Any data directory or mount point of the cluster [default: found on this host]
        #[arg(long, value_name = "DIR", env = DATA_VARIABLE, hide_env_values = true)]
        data: Option<PathBuf>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Only report what would be lost. This also works while the cluster is running
        #[arg(long, conflicts_with = "yes")]
        dry_run: bool,
        #[command(flatten)]
        disk_keys: super::disk_keys::DiskKeyFlags,
    },
    /// Check the metadata of a running or stopped cluster. Exits with 1 if it is inconsistent
    #[command(after_help = "Example:\n  holdfast meta check --data ./data")]
    Check {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Allow permanent deletion of data that the metadata does not reference, after a restore, `cluster recover` or
    /// --accept-stale
    #[command(after_help = "Example:\n  holdfast meta confirm --data ./data")]
    Confirm {
        /// Confirm even if some data was not found. Only the OSDs that `holdfast status` lists can still bring it back
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        removal: Removal,
        #[command(flatten)]
        data: DataDir,
    },
}

#[derive(Args)]
#[command(
    after_help = "Examples:\n  holdfast dump ./data/osd.0\n  holdfast dump /backup/holdfast.meta\n  holdfast dump ./data --json | jq 'select(.error)'\n  holdfast dump ./data --prefix 20    # all inodes; see docs/recover/the-metadata.md"
)]
pub struct Dump {
    /// A data directory, OSD directory, block device, meta directory or metadata backup
    #[arg(value_name = "DIR|FILE")]
    pub path: PathBuf,
    /// Print one JSON object per line
    #[arg(long)]
    pub json: bool,
    /// Print only the metadata row with this hexadecimal key
    #[arg(long, value_name = "HEX", conflicts_with = "prefix")]
    pub key: Option<String>,
    /// Print only the metadata rows whose keys have this hexadecimal prefix
    #[arg(long, value_name = "HEX")]
    pub prefix: Option<String>,
}
