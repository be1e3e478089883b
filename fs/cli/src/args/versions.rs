//! The arguments of `holdfast versions`, and the value of `--keep-versions`.

use super::OfMount;
use super::duration::period;
use super::moment::{Moment, moment};
use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Subcommand)]
pub enum Versions {
    /// List the versions of a file, or of everything below a directory
    #[command(after_help = "Example:\n  holdfast versions list mnt/project")]
    List(Subject),
    /// Bring back deleted files, and with --overwrite changed ones. It removes nothing
    #[command(after_help = "Example:\n  holdfast versions restore mnt/project --at 10m --dry-run")]
    Restore {
        /// The state of this time, such as 10m, 14:30 or "2027-01-05 14:30". Without it, each deleted file gets its last version
        #[arg(long, value_name = "TIME", value_parser = moment, allow_hyphen_values = true)]
        at: Option<Moment>,
        /// Also replace files that have changed since. Their present contents stay as versions
        #[arg(long, requires = "at")]
        overwrite: bool,
        /// Only list what would be restored
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        subject: Subject,
    },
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
            Ok(Keeping::Days(seconds.div_ceil(DAY_SECONDS) as u32))
        }
    }
}
