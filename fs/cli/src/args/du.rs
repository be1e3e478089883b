//! The arguments of `holdfast du`.

use super::data_dir::OfMount;
use super::snapshot::{bucket, name};
use clap::{Args, ValueEnum};
use std::path::PathBuf;

#[derive(Args)]
#[command(after_help = "Examples:\n  holdfast du mnt/projects --depth 2\n  holdfast du home:/ --by owner --data ./data")]
pub struct Du {
    /// A directory or file on a mount, or BUCKET:/PATH. With --bucket: a path, key or key prefix in that bucket
    #[arg(default_value = ".")]
    pub path: PathBuf,
    /// Show the directories down to this many levels [default: 1, or 0 with --by]
    #[arg(long, short = 'd', alias = "max-depth", value_name = "N")]
    pub depth: Option<u32>,
    /// Show what each user owns, with the old versions
    #[arg(long, value_name = "GROUPING")]
    pub by: Option<Grouping>,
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

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Grouping {
    #[value(alias = "user")]
    Owner,
}
