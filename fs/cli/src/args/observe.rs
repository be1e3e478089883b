//! The arguments of `holdfast status`, `top` and `client`, and the names of OSDs and sessions.

use super::Of;
use super::data_dir::DataDir;
use super::duration::duration;
use clap::{Args, Subcommand};
use std::time::Duration;

#[derive(Args)]
#[command(
    after_help = "Examples:\n  holdfast status ./data\n  holdfast status ./mnt/docs --all\n  holdfast status --data ./data --json\n  holdfast status --cluster 10.0.0.1,10.0.0.2 --token-file admin.token"
)]
pub struct Status {
    #[command(flatten)]
    pub data: DataDir,
    /// Also show every worker and session, the backlogs and the raw space
    #[arg(long, short, alias = "verbose", short_alias = 'v')]
    pub all: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Subcommand)]
pub enum Clients {
    /// List the mounts and gateways with their hosts and rates
    #[command(after_help = "Example:\n  holdfast client list --data ./data")]
    List {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List the holders and waiters of file locks, and the recalls that are unanswered after a second
    #[command(after_help = "Example:\n  holdfast client locks --data ./data")]
    Locks {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// End a client's session and free its locks. This discards its writes that were not synced
    Evict(Evict),
}

#[derive(Args)]
#[command(after_help = "Examples:\n  holdfast top ./mnt\n  holdfast top ./data --count 3 > activity.txt\n\nPress q to quit.")]
pub struct Top {
    #[command(flatten)]
    pub data: DataDir,
    /// The time between updates, from 500ms to 1h
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = interval)]
    pub interval: Duration,
    /// Exit after this many updates
    #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub count: Option<u64>,
    /// Print one update after another, as when the output is not a terminal
    #[arg(long)]
    pub plain: bool,
}

#[derive(Args)]
#[command(after_help = "Example:\n  holdfast client evict session.7 --data ./data")]
pub struct Evict {
    /// A session from `holdfast client list`, as 7 or session.7
    #[arg(value_parser = |text: &str| numbered::<u64>("session", text))]
    pub session: u64,
    /// Release its locks and delegations before its lease ends. Use this only if its machine is down, or has no program on the mount: the kernel of a killed mount still serves cached data
    #[arg(long)]
    pub now: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Only report what would be lost
    #[arg(long)]
    pub dry_run: bool,
    /// Print JSON. Needs --yes or --dry-run
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub of: Of,
}

fn interval(text: &str) -> Result<Duration, String> {
    Some(duration(text)?)
        .filter(|interval| (500..=3_600_000).contains(&interval.as_millis()))
        .ok_or_else(|| "choose from 500ms to 1h".into())
}

pub fn osd_number(text: &str) -> Result<u16, String> {
    numbered("osd", text)
}

/// A number, alone or as `status` prints it.
fn numbered<T: std::str::FromStr>(kind: &str, text: &str) -> Result<T, String> {
    let text = text.trim().to_ascii_lowercase();
    let number = text.strip_prefix(kind).map_or(&*text, |rest| rest.strip_prefix('.').unwrap_or(rest));
    number.parse().map_err(|_| format!("write a number, as in 4 or {kind}.4"))
}
