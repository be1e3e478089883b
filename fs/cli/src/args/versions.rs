//! The arguments of `holdfast versions`, and the value of `--keep-versions`.

use super::OfMount;
use super::duration::period;
use super::moment::{Moment, moment};
use super::values::warn_if_bare;
use clap::{Args, Subcommand};
use holdfast_objstore_proto::meta::VersionId;
use std::path::PathBuf;

#[derive(Subcommand)]
pub enum Versions {
    /// List the versions of a file, or of everything below a directory
    #[command(after_help = "Example:\n  holdfast versions list mnt/project")]
    List(Subject),
    /// Bring back deleted files, and with --overwrite changed ones. It removes nothing
    #[command(
        after_help = "Examples:\n  holdfast versions restore mnt/project --last\n  holdfast versions restore mnt/project --at 10m --dry-run\n  holdfast versions restore mnt/notes.txt --to /tmp/notes.old"
    )]
    Restore(Restore),
    /// Remove the old versions at and below a path for good. Current files and locked versions stay
    #[command(after_help = "Example:\n  holdfast versions purge mnt/scratch")]
    Purge {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Only count what would be removed
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        subject: Subject,
    },
}

#[derive(Args)]
pub struct Restore {
    /// Undo the latest deletion. A removed directory returns as it was when its removal began
    #[arg(long, group = "selection")]
    pub last: bool,
    /// Give every deleted path its last version. This is the default, but a terminal asks if --last would differ
    #[arg(long, group = "selection")]
    pub all: bool,
    /// The state of this time, such as 10m, 14:30, monday or "2027-01-05 14:30"
    #[arg(long, value_name = "TIME", value_parser = moment, allow_hyphen_values = true, group = "selection")]
    pub at: Option<Moment>,
    /// This version of the path, as `holdfast versions list` names it
    #[arg(long, value_name = "ID", value_parser = version_id, group = "selection")]
    pub version_id: Option<VersionId>,
    /// Also replace files that have changed since, and narrow directories that were made again with more rights. Present contents stay as versions
    #[arg(long)]
    pub overwrite: bool,
    /// Write one file's version to this new file instead, to compare it first [default version: the newest old one]
    #[arg(long, value_name = "PATH", conflicts_with_all = ["overwrite", "all"])]
    pub to: Option<PathBuf>,
    /// Only list what would be restored
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub subject: Subject,
}

pub fn version_id(text: &str) -> Result<VersionId, String> {
    match text.trim().trim_matches('"') {
        "null" => Ok(VersionId::Null),
        id => u64::from_str_radix(id, 16).map(VersionId::Sequence).map_err(|_| "a version id has 16 hex digits, or is null".into()),
    }
}

#[derive(Args)]
pub struct Subject {
    /// A file or directory on a mount, or BUCKET:/PATH. It need not exist any more
    pub path: PathBuf,
    /// Look the path up in this bucket, which need not be mounted
    #[arg(long, value_name = "NAME", value_parser = super::snapshot::bucket)]
    pub bucket: Option<String>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub of: OfMount,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keeping {
    Days(u32),
    Forever,
    Off,
}

/// Lifecycle rules count whole days, so `7` can only mean days, and `6M` only months.
pub fn keeping(text: &str) -> Result<Keeping, String> {
    const DAY_SECONDS: u64 = 86_400;
    match text.trim().to_ascii_lowercase().as_str() {
        "off" | "no" | "none" => Ok(Keeping::Off),
        "forever" | "for ever" | "always" => Ok(Keeping::Forever),
        _ => {
            let seconds = period(text).map_or(0, |period| period.other.map_or(period.usual.duration, |other| other.duration).as_secs());
            if seconds < DAY_SECONDS {
                return Err("write a duration from one day to ten years, such as 7d, 2w or 6mo, or `forever` or `off`".into());
            }
            warn_if_bare(text, "day", "d");
            Ok(Keeping::Days(seconds.div_ceil(DAY_SECONDS) as u32))
        }
    }
}
