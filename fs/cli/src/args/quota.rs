//! The arguments of `holdfast quota`.

use super::Of;
use super::snapshot::{OfBucket, bucket};
use clap::{ArgGroup, Args, Subcommand};
use holdfast_objstore_base::units::parse_size;
use holdfast_objstore_proto::meta::{QuotaOwner, UNLIMITED};
use nix::unistd::{Group, User};
use std::ffi::OsString;
use std::path::PathBuf;

#[derive(Args)]
#[command(group = ArgGroup::new("subject"))]
pub struct Place {
    #[command(flatten)]
    pub of: OfBucket,
    /// A directory, from the bucket's root or on a mount [default: the whole bucket]
    #[arg(long, value_name = "DIR", group = "subject")]
    pub path: Option<OsString>,
    /// The files of one user in the whole bucket, by id or by a name on this machine
    #[arg(long, value_name = "USER", value_parser = user, group = "subject")]
    user: Option<u32>,
    /// The files of one group in the whole bucket, by id or by a name on this machine
    #[arg(long, value_name = "GROUP", value_parser = group, group = "subject")]
    group: Option<u32>,
    /// The default for each user except root. A user's own limit overrides it
    #[arg(long, alias = "all-users", group = "subject")]
    default_user: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

impl Place {
    pub fn owner(&self) -> Option<QuotaOwner> {
        self.user.map(QuotaOwner::User).or(self.group.map(QuotaOwner::Group)).or(self.default_user.then_some(QuotaOwner::DefaultUser))
    }
}

#[derive(Subcommand)]
pub enum Quota {
    /// Set or change the limits of a bucket, directory tree, user or group. A limit that is not given stays as it is
    #[command(
        group = ArgGroup::new("limits").required(true).multiple(true),
        override_usage = "holdfast quota set [--bytes <SIZE>] [--files <N>] [--json]\n           [--live-only | --with-versions]\n           [--path <DIR> | --user <USER> | --group <GROUP> | --default-user]\n           --data <DIR> <BUCKET>",
        after_help = "Examples:\n  holdfast quota set home --bytes 100G --files 500000 --data ./data\n  holdfast quota set home --path teams/ml --bytes 20G --data ./data\n  holdfast quota set home --user 1001 --bytes 500G --data ./data"
    )]
    Set {
        #[command(flatten)]
        place: Place,
        /// The sum of the file sizes, such as 100G. `none` or 0 removes this limit, and `unlimited` also overrides the default
        #[arg(long, value_name = "SIZE", value_parser = |text: &str| or_exempt(text, bytes), group = "limits")]
        bytes: Option<u64>,
        /// The number of files and directories, such as 500000 or 500k. `none`, 0 and `unlimited` work as for --bytes
        #[arg(long, value_name = "N", value_parser = |text: &str| or_exempt(text, files), group = "limits")]
        files: Option<u64>,
        /// Leave old versions out of a bucket's limits, so that they cannot lock writers out
        #[arg(long, group = "limits", conflicts_with_all = ["subject", "with_versions"])]
        live_only: bool,
        /// Count old versions in a bucket's limits again
        #[arg(long, group = "limits", conflicts_with = "subject")]
        with_versions: bool,
    },
    /// List the quotas with their usage
    #[command(after_help = "Example:\n  holdfast quota list --data ./data")]
    List {
        /// Only this bucket
        #[arg(value_parser = bucket)]
        bucket: Option<String>,
        #[command(flatten)]
        of: Of,
        /// Only users and groups. With --json, they are listed only with this flag
        #[arg(long)]
        owners: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show your own usage and the quotas that apply to you on a mount. It needs no token
    #[command(after_help = "Example:\n  holdfast quota show /mnt/home")]
    Show {
        /// A directory or file on a mount
        #[arg(default_value = ".")]
        path: PathBuf,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove the quota of a bucket, directory tree, user or group. No file changes
    #[command(aliases = ["delete", "rm"], after_help = "Example:\n  holdfast quota remove home --path teams/ml --data ./data")]
    Remove(Place),
}

fn user(text: &str) -> Result<u32, String> {
    id(text, "user", |name| Ok(User::from_name(name)?.map(|user| user.uid.as_raw())))
}

pub(super) fn group(text: &str) -> Result<u32, String> {
    id(text, "group", |name| Ok(Group::from_name(name)?.map(|group| group.gid.as_raw())))
}

/// Digits are an id, which need not exist on this machine.
fn id(text: &str, kind: &str, find: impl FnOnce(&str) -> nix::Result<Option<u32>>) -> Result<u32, String> {
    let text = text.trim();
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse().ok().filter(|id| *id < u32::MAX).ok_or_else(|| format!("give a {kind}'s name, or an id below {}", u32::MAX));
    }
    let found = find(text).map_err(|error| format!("cannot look up the {kind}: {error}; give its numeric id"))?;
    found.ok_or_else(|| format!("this machine knows no such {kind}; give its numeric id"))
}

fn or_exempt(text: &str, parse: fn(&str) -> Result<u64, String>) -> Result<u64, String> {
    if text.trim().eq_ignore_ascii_case("unlimited") { Ok(UNLIMITED) } else { parse(text) }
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

/// Returns 0 for a word such as `none`. A typed 0 is refused, because it could mean that nothing may be stored.
pub(super) fn bucket_bytes(text: &str) -> Result<u64, String> {
    match bytes(text)? {
        0 if text.contains('0') => Err("a limit is at least one byte; for no limit, leave --quota out".into()),
        UNLIMITED => Ok(0),
        limit => Ok(limit),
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
        assert_eq!(["10", "none", "0", "0G"].map(|text| bucket_bytes(text).ok()), [Some(10), Some(0), None, None]);
        assert_eq!(["Unlimited", "none"].map(|text| or_exempt(text, bytes)), [Ok(UNLIMITED), Ok(0)]);
    }

    #[test]
    fn an_owner_is_an_id_or_a_known_name() {
        assert_eq!([user(" 1001 "), user("root"), group("root")], [Ok(1001), Ok(0), Ok(0)]);
        assert!(
            ["", "-1", "4294967295", "99999999999", "no such user", "a\0b"].iter().all(|text| user(text).is_err() && group(text).is_err())
        );
    }
}
