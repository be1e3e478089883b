//! The arguments of `holdfast snapshot`, and the flags for scheduled metadata backups.

use super::duration::{Period, in_words, period};
use super::{Of, Removal};
use crate::prompt::Asking;
use clap::{Args, Subcommand};
use holdfast_fs_daemon::settings::BackupOptions;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Args)]
pub struct OfBucket {
    /// The bucket
    #[arg(value_parser = bucket)]
    pub bucket: String,
    #[command(flatten)]
    pub cluster: Of,
}

#[derive(Subcommand)]
pub enum Snapshot {
    /// Take a read-only snapshot of a bucket. It appears in .snapshots at the root of every mount
    #[command(after_help = "Example:\n  holdfast snapshot create home before-upgrade --data ./data")]
    Create {
        #[command(flatten)]
        of: OfBucket,
        /// The snapshot's name [default: the time in UTC]
        #[arg(value_parser = name)]
        name: Option<String>,
    },
    /// List snapshots, with the space that deleting each one would free
    #[command(after_help = "Example:\n  holdfast snapshot list home --data ./data")]
    List {
        /// The bucket [default: all buckets]
        #[arg(value_parser = bucket)]
        bucket: Option<String>,
        #[command(flatten)]
        of: Of,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List what has changed since a snapshot, or between two
    #[command(
        after_help = "Examples:\n  holdfast snapshot diff home nightly --data ./data\n  holdfast snapshot diff home monday tuesday --data ./data"
    )]
    Diff {
        #[command(flatten)]
        of: OfBucket,
        /// The earlier snapshot
        #[arg(value_parser = name)]
        first: String,
        /// A later snapshot [default: the bucket as it is now]
        #[arg(value_parser = name)]
        second: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Delete snapshots. Their space returns in the background
    #[command(after_help = "Example:\n  holdfast snapshot delete home before-upgrade --data ./data")]
    Delete {
        #[command(flatten)]
        of: OfBucket,
        /// The snapshots
        #[arg(value_name = "NAME", required = true, value_parser = name)]
        names: Vec<String>,
        #[command(flatten)]
        removal: Removal,
    },
    /// Take and expire snapshots automatically, or list the schedules. A bucket can have one schedule for each interval
    #[command(
        after_help = "Examples:\n  holdfast snapshot schedule home --every 15m --keep 24h --data ./data\n  holdfast snapshot schedule home --every 15m --remove --data ./data"
    )]
    Schedule {
        #[command(flatten)]
        of: OfBucket,
        /// The interval between snapshots, such as 15m, daily or 1mo
        #[arg(long, value_name = "DURATION", value_parser = period, requires = "action")]
        every: Option<Period>,
        /// How long each snapshot is kept, or how many are kept. A shorter time also deletes existing snapshots of this schedule
        #[arg(long, value_name = "DURATION", value_parser = period, requires = "every", group = "action")]
        keep: Option<Period>,
        /// Remove the schedule with this interval. Its snapshots stay
        #[arg(long, requires = "every", group = "action")]
        remove: bool,
        #[command(flatten)]
        removal: Removal,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Bring back a path or the whole bucket without copying data. Files that the snapshot lacks are removed there
    #[command(
        after_help = "Example:\n  holdfast snapshot restore home before-upgrade --path project --data ./data\n\nThe command first takes a snapshot, which can undo the restore for 7 days. Exits with 1 if it skipped names that were changed meanwhile."
    )]
    Restore {
        #[command(flatten)]
        of: OfBucket,
        /// The snapshot
        #[arg(value_parser = name)]
        name: String,
        /// A file or directory, from the bucket's root or on a mount [default: the whole bucket]
        #[arg(long)]
        path: Option<OsString>,
        #[command(flatten)]
        removal: Removal,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Args)]
pub struct BackupFlags {
    /// Write metadata backups to this directory on a schedule, and delete the expired ones. Only the leader writes them
    #[arg(long, value_name = "DIR")]
    meta_backup_dir: Option<PathBuf>,
    /// The interval between those backups. It grows to four times the duration of a slow backup [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = interval, requires = "meta_backup_dir")]
    meta_backup_every: Option<Period>,
    /// How long each is kept and holds its data, even on a full cluster [default: 7d, but the hold ends early when space is short]
    #[arg(long, value_name = "DURATION", value_parser = interval, requires = "meta_backup_dir")]
    meta_backup_keep: Option<Period>,
    /// Keep only one backup per day after the first day
    #[arg(long, requires = "meta_backup_dir")]
    meta_backup_thin: bool,
}

impl BackupFlags {
    pub fn options(self, asking: Asking) -> anyhow::Result<Option<BackupOptions>> {
        let Some(dir) = self.meta_backup_dir else { return Ok(None) };
        let every = self.meta_backup_every.map_or(Ok(Duration::from_secs(3600)), |every| asking.duration("--meta-backup-every", every))?;
        let keep =
            self.meta_backup_keep.map(|keep| asking.duration("--meta-backup-keep", keep.of_schedule(every, "backup"))).transpose()?;
        let kept = keep.map_or(String::new(), |keep| format!(" and kept for {}", in_words(keep)));
        eprintln!("a metadata backup is written every {}{kept}", in_words(every));
        Ok(Some(BackupOptions { dir, every, keep, thin: self.meta_backup_thin }))
    }
}

fn interval(text: &str) -> Result<Period, String> {
    Some(period(text)?).filter(|interval| interval.usual.duration.as_secs() > 0).ok_or_else(|| "give at least 1s".into())
}

/// A duration, or zero for none.
pub fn hold(text: &str) -> Result<Period, String> {
    if matches!(text.trim(), "0" | "0s" | "0m" | "0h" | "0d" | "none") { Ok(Period::zero()) } else { period(text) }
}

pub(super) fn bucket(text: &str) -> Result<String, String> {
    Ok(text.trim().trim_start_matches("s3://").trim_end_matches('/').into())
}

/// Completion in the directory of snapshots appends a slash.
pub(super) fn name(text: &str) -> Result<String, String> {
    let name = text.trim().trim_end_matches('/');
    let is_valid = !matches!(name, "" | "." | "..") && name.len() <= 255 && !name.contains(|c: char| c == '/' || c.is_control());
    is_valid.then(|| name.into()).ok_or_else(|| "a snapshot's name is a file name of up to 255 bytes, without a slash".into())
}
