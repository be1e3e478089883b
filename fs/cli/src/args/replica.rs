//! The arguments of `holdfast replica`.

use super::data_dir::{Addresses, OfTarget, addresses};
use super::duration::{Period, period};
use super::snapshot::{OfBucket, bucket};
use super::{Of, Removal};
use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Subcommand)]
pub enum Replica {
    /// Create a read-only bucket that follows a bucket of another cluster. An empty bucket of that name is used
    #[command(
        after_help = "Example:\n  holdfast replica create home --from 10.0.0.1/home \\\n    --token-file site-b.token --every 5m --keep 7d --data ./copy"
    )]
    Create {
        #[command(flatten)]
        which: OneOrAll,
        #[command(flatten)]
        options: Options,
        /// The erasure code of the copy [default: this cluster's]
        #[arg(long, value_name = "K+M")]
        code: Option<String>,
    },
    /// Show the replicas with their lag, and the snapshots that this cluster keeps for others
    #[command(aliases = ["list", "ls"], after_help = "Example:\n  holdfast replica status home --data ./copy")]
    Status {
        /// Show the details of this replica
        #[arg(value_parser = bucket)]
        bucket: Option<String>,
        #[command(flatten)]
        of: Of,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Copy what has changed now, and wait for it. The sync continues if you interrupt the command
    #[command(after_help = "Example:\n  holdfast replica sync home --data ./copy")]
    Sync {
        #[command(flatten)]
        which: Selection,
        /// Compare everything, after the source was restored or recreated. Existing snapshots stay
        #[arg(long)]
        resync: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Compare the newest snapshot with the source. The exit status is 1 if they differ
    #[command(after_help = "Example:\n  holdfast replica verify home --deep --data ./copy")]
    Verify {
        #[command(flatten)]
        of: OfBucket,
        /// Also read all data at both sites, and copy what differs into a new snapshot
        #[arg(long)]
        deep: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Change the source, the token, the schedule or the limit. What is not given stays as it is
    #[command(after_help = "Example:\n  holdfast replica set home --limit 50M --data ./copy")]
    Set {
        /// The bucket in this cluster
        #[arg(value_parser = bucket)]
        bucket: String,
        #[command(flatten)]
        options: Options,
    },
    /// Stop scheduled syncs and the expiry of snapshots
    #[command(after_help = "Example:\n  holdfast replica pause home --data ./copy")]
    Pause(OfBucket),
    /// Continue after a pause
    #[command(after_help = "Example:\n  holdfast replica resume home --data ./copy")]
    Resume(OfBucket),
    /// Let the snapshots expire that were pinned because a sync removed or rewrote half of the bucket
    #[command(after_help = "Example:\n  holdfast replica release home --data ./copy")]
    Release {
        #[command(flatten)]
        of: OfBucket,
        #[command(flatten)]
        removal: Removal,
    },
    /// Stop following the source, and allow writes. The source need not be reachable
    #[command(
        after_help = "Examples:\n  holdfast replica promote home --with-settings --data ./copy\n  holdfast replica promote --all --with-settings --with-keys --data ./copy"
    )]
    Promote {
        #[command(flatten)]
        which: Selection,
        /// An earlier snapshot from `holdfast snapshot list` [default: the newest]
        #[arg(long, value_name = "SNAPSHOT", conflicts_with_all = ["all", "with_keys"])]
        at: Option<String>,
        /// Also apply the source's policy, ACLs, CORS rules, lifecycle rules and quotas
        #[arg(long)]
        with_settings: bool,
        /// Also activate the source's S3 keys of the last sync, for the promoted buckets only
        #[arg(long)]
        with_keys: bool,
        /// Promote it even though the other site has newer writes that a sync could still copy
        #[arg(long)]
        force: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Stop writes to a bucket, and follow its promoted replica. Changes that the other site lacks stay in a snapshot
    #[command(after_help = "Example:\n  holdfast replica demote home --from 10.1.0.1/home \\\n    --token-file site-a.token --data ./data")]
    Demote {
        #[command(flatten)]
        which: OneOrAll,
        #[command(flatten)]
        options: Options,
        /// Follow the other site even if it is an older primary, which lacks this bucket's writes
        #[arg(long)]
        force: bool,
    },
    /// Only points to `holdfast bucket delete`
    #[command(hide = true, aliases = ["remove", "rm"])]
    Delete {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        _words: Vec<String>,
    },
}

#[derive(Args)]
pub struct OneOrAll {
    /// The bucket in this cluster
    #[arg(value_parser = bucket, required_unless_present = "all")]
    pub bucket: Option<String>,
    /// Every bucket that the token names. All are checked first, and the command can be repeated
    #[arg(long, conflicts_with = "bucket")]
    all: bool,
}

#[derive(Args)]
pub struct Selection {
    /// The replicas
    #[arg(value_name = "BUCKET", value_parser = bucket, required_unless_present = "all")]
    pub buckets: Vec<String>,
    /// Every replica of one source. All are checked first, and the command can be repeated
    #[arg(long, conflicts_with = "buckets")]
    pub all: bool,
    /// With --all: a node of that source, if this cluster has several sources
    #[arg(long, value_name = "HOST[:PORT]", value_parser = addresses, conflicts_with = "buckets")]
    pub from: Option<Addresses>,
    #[command(flatten)]
    pub cluster: Of,
}

#[derive(Args)]
pub struct Options {
    /// Nodes of the source cluster, and its bucket if that has another name
    #[arg(long, value_name = "HOST[:PORT],.../BUCKET", value_parser = source)]
    pub from: Option<Source>,
    /// A token from `holdfast token create --replica` at the source, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// The time between syncs [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = period)]
    pub every: Option<Period>,
    /// How long a snapshot stays after a newer one has arrived [default: 2d]
    #[arg(long, value_name = "DURATION", value_parser = period)]
    pub keep: Option<Period>,
    /// The same for the last snapshot of each day, or `off` [default: 30d]
    #[arg(long, value_name = "DURATION", value_parser = period_or_off)]
    pub keep_daily: Option<Period>,
    /// The time between deep verifications, or `off` [default: 30d]
    #[arg(long, value_name = "DURATION", value_parser = period_or_off)]
    pub verify_every: Option<Period>,
    /// The most bytes per second that syncs receive, such as 50M [default: none]
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    pub limit: Option<u64>,
    /// Do not ask on a terminal
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub of: OfTarget,
}

#[derive(Clone)]
pub struct Source {
    pub addresses: Vec<String>,
    pub bucket: Option<String>,
}

fn source(text: &str) -> Result<Source, String> {
    let text = text.trim().trim_start_matches("holdfast://").trim_end_matches('/');
    if text.contains("://") {
        return Err("name the cluster port of the source and its bucket, such as 10.0.0.1:7400/home".into());
    }
    let (nodes, name) = text.split_once('/').map_or((text, None), |(nodes, name)| (nodes.trim_end_matches(':'), Some(name)));
    if name.is_some_and(|name| name.contains('/')) {
        return Err("a replica copies a whole bucket, so leave out the directory".into());
    }
    Ok(Source { addresses: addresses(nodes)?.all, bucket: name.map(String::from) })
}

fn is_off(text: &str) -> bool {
    matches!(text.trim().to_ascii_lowercase().as_str(), "off" | "none" | "never" | "0")
}

fn period_or_off(text: &str) -> Result<Period, String> {
    if is_off(text) { Ok(Period::zero()) } else { period(text) }
}

fn rate(text: &str) -> Result<u64, String> {
    match super::quota::bytes(text.trim().trim_end_matches("/s"))? {
        1..65_536 => Err("the lowest limit is 64K; give a unit, as in 50M".into()),
        rate => Ok(rate),
    }
}
