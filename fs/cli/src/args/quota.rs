//! The arguments of `holdfast quota`.

use super::Of;
use super::snapshot::{OfBucket, bucket};
use clap::{ArgGroup, Args, Subcommand};
use holdfast_objstore_base::units::parse_size;
use std::ffi::OsString;

#[derive(Args)]
pub struct Place {
    #[command(flatten)]
    pub of: OfBucket,
    /// A directory, from the bucket's root or on a mount [default: the whole bucket]
    #[arg(long, value_name = "DIR")]
    pub path: Option<OsString>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Subcommand)]
pub enum Quota {
    /// Set or change the limits of a bucket or directory tree. A limit that is not given stays as it is
    #[command(
        group = ArgGroup::new("limits").required(true).multiple(true),
        override_usage = "holdfast quota set [--path <DIR>] [--bytes <SIZE>] [--files <N>]\n           [--json] --data <DIR> <BUCKET>",
        after_help = "Examples:\n  holdfast quota set home --bytes 100G --files 500000 --data ./data\n  holdfast quota set home --path teams/ml --bytes 20G --data ./data"
    )]
    Set {
        #[command(flatten)]
        place: Place,
        /// The sum of the file sizes, such as 100G. `none` or 0 removes this limit
        #[arg(long, value_name = "SIZE", value_parser = bytes, group = "limits")]
        bytes: Option<u64>,
        /// The number of files and directories, such as 500000 or 500k. `none` or 0 removes this limit
        #[arg(long, value_name = "N", value_parser = files, group = "limits")]
        files: Option<u64>,
    },
    /// List the quotas with their usage
    #[command(after_help = "Example:\n  holdfast quota list --data ./data")]
    List {
        /// Only this bucket
        #[arg(value_parser = bucket)]
        bucket: Option<String>,
        #[command(flatten)]
        of: Of,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove the quota of a bucket or directory tree. No file changes
    #[command(aliases = ["delete", "rm"], after_help = "Example:\n  holdfast quota remove home --path teams/ml --data ./data")]
    Remove(Place),
}

fn is_unlimited(text: &str) -> bool {
    matches!(text.trim().to_ascii_lowercase().as_str(), "none" | "unlimited" | "off" | "0")
}

pub(super) fn bytes(text: &str) -> Result<u64, String> {
    if is_unlimited(text) {
        return Ok(0);
    }
    match parse_size(text)? {
        0 if text.contains(|c: char| ('1'..='9').contains(&c)) => Err("a limit is at least one byte".into()),
        size => Ok(size),
    }
}

/// The suffixes are decimal, because these are not bytes.
fn files(text: &str) -> Result<u64, String> {
    if is_unlimited(text) {
        return Ok(0);
    }
    let text = text.trim().replace([',', '_'], "").to_ascii_lowercase();
    let suffixed = [('k', 3), ('m', 6), ('g', 9)].into_iter().find_map(|(suffix, zeros)| Some((text.strip_suffix(suffix)?, zeros)));
    let (number, zeros) = suffixed.unwrap_or((text.as_str(), 0));
    let (whole, fraction) = number.trim_end().split_once('.').unwrap_or((number.trim_end(), ""));
    let digits = (!whole.is_empty() && fraction.len() <= zeros).then(|| format!("{whole}{fraction:0<zeros$}"));
    digits.and_then(|digits| digits.parse().ok()).ok_or_else(|| "give a whole number, such as 500000, 500k or 1.5M".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read_as_people_write_them() {
        let counts = ["500000", "500,000", "500_000", " 500k", "0.5M", "None"].map(files);
        assert_eq!(counts, [500_000, 500_000, 500_000, 500_000, 500_000, 0].map(Ok));
        assert!(["", "k", "-1", "1.5", "1.0005k", "many", "99999999999999999999"].iter().all(|text| files(text).is_err()));
        assert_eq!((bytes("1.5G"), bytes("unlimited"), bytes("0G")), (Ok(3 << 29), Ok(0), Ok(0)));
        assert!(bytes("0.1").is_err());
    }
}
