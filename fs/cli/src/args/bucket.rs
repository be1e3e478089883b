//! The arguments of `holdfast bucket` and `holdfast info`.

use super::Removal;
use super::data_dir::{DataDir, Of, OfMount};
use super::duration::{Period, period};
use super::snapshot::{OfBucket, bucket, name};
use clap::{Args, Subcommand};
use holdfast_objstore_proto::Code;
use std::path::PathBuf;

#[derive(Subcommand)]
pub enum Fs {
    /// Create a bucket that can be mounted as well as served over S3
    Create(CreateBucket),
    /// Change a bucket's erasure code, device class, group or retention of versions and events. Its data follows in the background
    #[command(
        after_help = "Example:\n  holdfast bucket set home --code 4+2 --data ./data\n  holdfast bucket set hot --class ssd --data ./data\n  holdfast bucket set media --class hdd --fast-class ssd --data ./data"
    )]
    Set {
        /// Bucket name
        name: String,
        /// Erasure code: K data and M parity shards
        #[arg(long, value_name = "K+M", required_unless_present_any = ["class", "fast_class", "keep_versions", "keep_events", "group"])]
        code: Option<Code>,
        /// Keep the data on OSDs of this class
        #[arg(long, value_name = "CLASS", ignore_case = true, value_parser = ["hdd", "ssd", "nvme", "any"])]
        class: Option<String>,
        /// Store writes of up to 64K on OSDs of this class, until they are repacked
        #[arg(long, value_name = "CLASS", ignore_case = true, value_parser = ["ssd", "nvme", "none"])]
        fast_class: Option<String>,
        /// Keep deleted and overwritten files for this many days, such as 7d, or `forever` or `off`
        #[arg(long, value_name = "DURATION", value_parser = super::versions::keeping)]
        keep_versions: Option<super::versions::Keeping>,
        /// Record the bucket's events and keep them for this long, or `off`
        #[arg(long, value_name = "DURATION", value_parser = super::events::retention)]
        keep_events: Option<super::duration::Period>,
        /// Let this group write to the bucket's root directory, and own what is created there from now on
        #[arg(long, value_name = "GROUP", value_parser = super::quota::group)]
        group: Option<u32>,
        /// Do not ask for confirmation if the data would survive fewer failures, or may not fit
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        of: Of,
    },
    /// List all buckets with their codes, usage and quotas
    #[command(after_help = "Example:\n  holdfast bucket list --data ./data")]
    List {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show the code, usage and quota of one bucket
    #[command(after_help = "Example:\n  holdfast bucket info home --data ./data")]
    Info {
        #[command(flatten)]
        of: OfBucket,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Make a writable copy of a bucket or of a snapshot, without copying file data
    Clone(CloneBucket),
    /// Give a bucket another name. It must not be mounted
    Rename(RenameBucket),
    /// List the running clones and recursive deletions
    #[command(after_help = "Example:\n  holdfast bucket jobs --data ./data")]
    Jobs {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Delete an empty bucket, or a bucket with all its contents
    #[command(
        after_help = "Examples:\n  holdfast bucket delete scratch --data ./data\n  holdfast bucket delete staging --recursive --data ./data"
    )]
    Delete {
        /// Bucket name
        #[arg(value_parser = bucket)]
        name: String,
        /// Also delete its files, object versions and snapshots, and take its name out of S3 keys
        #[arg(long, short)]
        recursive: bool,
        /// Let the S3 keys that list the bucket reach a later one of the same name
        #[arg(long, requires = "recursive")]
        keep_keys: bool,
        /// Return when the cluster has started the deletion
        #[arg(long, requires = "recursive")]
        no_wait: bool,
        #[command(flatten)]
        removal: Removal,
        #[command(flatten)]
        of: Of,
    },
}

#[derive(Args)]
#[command(
    after_help = "Examples:\n  holdfast bucket create scratch --code 2+1 --data ./data\n  holdfast bucket create lab --group 2000 --quota 4T --keep-versions 7d \\\n    --snapshots 1h:24h,1d:30d --data ./data"
)]
pub struct CreateBucket {
    /// Bucket name: 3 to 63 lower-case letters, digits, dots and hyphens
    pub name: String,
    /// Erasure code: K data and M parity shards [default: the cluster's code]
    #[arg(long, value_name = "K+M")]
    pub code: Option<Code>,
    /// Let this group write, and own all new files. Give its id, or a name on this machine
    #[arg(long, value_name = "GROUP", value_parser = super::quota::group)]
    pub group: Option<u32>,
    /// Limit the sum of the file sizes, such as 4T. Old versions and snapshots do not count
    #[arg(long, value_name = "SIZE", value_parser = super::quota::bucket_bytes)]
    pub quota: Option<u64>,
    /// Keep deleted and overwritten files for this many days, such as 7d, or `forever`
    #[arg(long, value_name = "DURATION", value_parser = super::versions::keeping)]
    pub keep_versions: Option<super::versions::Keeping>,
    /// Take snapshots at this interval and keep each for this long, such as 1h:24h. Repeat the flag or use commas for several
    #[arg(long, value_name = "EVERY:KEEP", value_delimiter = ',', value_parser = schedule)]
    pub snapshots: Vec<(Period, Period)>,
    /// Do not ask on a terminal
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub of: Of,
}

fn schedule(text: &str) -> Result<(Period, Period), String> {
    let (every, keep) = text.split_once(':').ok_or("give an interval and how long each snapshot is kept, such as 1h:24h or daily:30d")?;
    Ok((period(every)?, period(keep)?))
}

#[derive(Args)]
#[command(after_help = "Example:\n  holdfast bucket clone home staging --snapshot nightly --data ./data")]
pub struct CloneBucket {
    /// The bucket to clone
    #[arg(value_parser = bucket)]
    pub source: String,
    /// The name of the new bucket
    #[arg(value_name = "NEW", value_parser = bucket)]
    pub name: String,
    /// A snapshot of the source [default: its present state]
    #[arg(long, value_name = "NAME", value_parser = name)]
    pub snapshot: Option<String>,
    /// `tree` makes a flat bucket mountable for writing. Every key must be a valid path [default: the source's]
    #[arg(long, value_parser = ["flat", "tree"], ignore_case = true)]
    pub shape: Option<String>,
    /// Give S3 keys that already list the new name access to the clone
    #[arg(long)]
    pub allow_keys: bool,
    /// Return when the cluster has started the clone
    #[arg(long)]
    pub no_wait: bool,
    #[command(flatten)]
    pub of: Of,
}

#[derive(Args)]
#[command(after_help = "Example:\n  holdfast bucket rename staging preview --data ./data")]
pub struct RenameBucket {
    /// The bucket
    #[arg(value_parser = bucket)]
    pub name: String,
    /// Its new name
    #[arg(value_name = "NEW", value_parser = bucket)]
    pub new_name: String,
    /// Give S3 keys that already list the new name access to the bucket
    #[arg(long)]
    pub allow_keys: bool,
    #[command(flatten)]
    pub of: Of,
}

#[derive(Args)]
#[command(after_help = "Examples:\n  holdfast info mnt/big.bin\n  holdfast info home:/photos/2027 --data ./data")]
pub struct Info {
    /// A file or directory on a mount, or BUCKET:/PATH. With --bucket: a path, key or key prefix in that bucket
    pub path: PathBuf,
    /// Look the path up in this bucket, which need not be mounted
    #[arg(long, value_name = "NAME", value_parser = bucket)]
    pub bucket: Option<String>,
    /// Look the path up in this snapshot of the bucket
    #[arg(long, value_name = "NAME", value_parser = name)]
    pub snapshot: Option<String>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub of: OfMount,
}
