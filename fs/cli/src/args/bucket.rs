//! The arguments of `holdfast bucket clone` and `rename`, and of `holdfast info`.

use super::data_dir::{Of, OfMount};
use super::snapshot::{bucket, name};
use clap::Args;
use std::path::PathBuf;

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
