//! The arguments of `holdfast key`.

use super::expiry::{Expiry, expiry};
use super::{DataDir, Of, OfMount, Removal};
use clap::{ArgGroup, Args, Subcommand};
use holdfast_fs_daemon::api::CreateKeyRequest;
use std::net::IpAddr;
use std::path::PathBuf;

#[derive(Subcommand)]
pub enum Key {
    /// Create a key and print it as an AWS credentials file
    #[command(
        after_help = "Examples:\n  holdfast key create reports --read-only --data ./data\n  holdfast key create alice --bucket home --uid 1000 --gid 1000 --umask 027 --data ./data > alice.credentials\n  holdfast key create auditor --read-only --expires 30d --data ./data\n  holdfast key create app --import app.credentials --policy app.json --data ./data"
    )]
    Create {
        /// A label for `key list` and `key delete`
        name: Option<String>,
        #[command(flatten)]
        permissions: PermissionFlags,
        #[command(flatten)]
        validity: Box<ValidityFlags>,
        /// Take the key from this AWS credentials file, or with its rights from the JSON of --json. - is standard input
        #[arg(long, value_name = "FILE")]
        import: Option<PathBuf>,
        /// Allow only what the identity policy in this JSON file allows
        #[arg(long, value_name = "FILE", conflicts_with = "bucket")]
        policy: Option<PathBuf>,
        /// Whose rules the policy follows [default: aws, or minio for the output of `mc admin policy info`]
        #[arg(long, value_name = "NAME", requires = "policy", value_parser = ["aws", "minio"], ignore_case = true)]
        dialect: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        of: Of,
    },
    /// Change the rights, the secret or the expiry of a key, or disable it. Buckets and a policy replace each other; the id and all other rights stay
    #[command(
        after_help = "Examples:\n  holdfast key set reports --read-write --bucket home --data ./data\n  holdfast key set alice --disable --data ./data\n  holdfast key set alice --new-secret --data ./data > alice.credentials\n  holdfast key set --root --new-secret --data ./data"
    )]
    Set(Box<SetKey>),
    /// Print a link that opens one folder in a browser until it expires. `key delete` ends it sooner
    #[command(
        after_help = "Examples:\n  holdfast key share /srv/files/reports --expires 7d --url https://console.example.com\n  holdfast key share home:/inbox --expires 30d --url https://console.example.com \\\n    --upload --uid 1000 --data ./data"
    )]
    Share(Box<ShareFolder>),
    /// List the created keys with their expiry and last use, without their secrets. The root key is in the credentials file
    #[command(after_help = "Example:\n  holdfast key list --data ./data")]
    List {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Delete a key. Afterwards no gateway accepts the key or its presigned URLs
    #[command(after_help = "Example:\n  holdfast key delete alice --data ./data")]
    Delete {
        /// The access key id, or the key's name
        key: String,
        #[command(flatten)]
        removal: Removal,
        #[command(flatten)]
        of: Of,
    },
}

#[derive(Args)]
#[command(
    group = ArgGroup::new("rights")
        .args(["read_only", "read_write", "bucket", "no_bucket", "all_buckets", "policy", "uid", "gid", "umask"])
        .args(["expires", "disable", "enable"])
        .multiple(true),
    mut_args = without_default
)]
pub struct SetKey {
    /// The access key id, or the key's name
    #[arg(required_unless_present = "root")]
    pub key: Option<String>,
    #[command(flatten)]
    pub permissions: PermissionFlags,
    #[command(flatten)]
    pub validity: ValidityFlags,
    /// Allow writes too
    #[arg(long, alias = "readwrite", conflicts_with = "read_only")]
    pub read_write: bool,
    /// Allow all buckets
    #[arg(long, conflicts_with_all = ["bucket", "no_bucket"])]
    pub all_buckets: bool,
    /// Allow only what the identity policy in this JSON file allows
    #[arg(long, value_name = "FILE", conflicts_with_all = ["bucket", "no_bucket", "all_buckets"])]
    pub policy: Option<PathBuf>,
    /// Whose rules the policy follows, if that changes
    #[arg(long, value_name = "NAME", requires = "policy", value_parser = ["aws", "minio"], ignore_case = true)]
    pub dialect: Option<String>,
    /// Replace the secret, and print the key as an AWS credentials file. Its presigned URLs and temporary keys stop working
    #[arg(long, required_unless_present = "rights")]
    pub new_secret: bool,
    /// With --new-secret, on a node: change the root key
    #[arg(long, conflicts_with_all = ["key", "rights"])]
    pub root: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub of: Of,
}

#[derive(Args)]
pub struct ShareFolder {
    /// A folder on a mount, or BUCKET:/PATH
    pub path: PathBuf,
    /// PATH starts at the root of this bucket
    #[arg(long, value_name = "NAME", value_parser = super::snapshot::bucket)]
    pub bucket: Option<String>,
    /// How long the link works, or until when in UTC
    #[arg(long, value_name = "DURATION|DATE", value_parser = expiry)]
    pub expires: Expiry,
    /// The address at which the receiver's browser reaches the console
    #[arg(long, value_name = "URL", value_parser = secure_origin)]
    pub url: String,
    /// A label for `key list` and `key delete` [default: the folder's path]
    #[arg(long, value_name = "TEXT")]
    pub name: Option<String>,
    /// Also accept new files. An upload replaces nothing
    #[arg(long, requires = "uid")]
    pub upload: bool,
    /// The numeric owner of uploaded files, whose quota applies
    #[arg(long, value_name = "ID", requires = "upload", value_parser = numeric_id)]
    pub uid: Option<u32>,
    /// The numeric group of uploaded files [default: the folder's group]
    #[arg(long, value_name = "ID", requires = "upload", value_parser = numeric_id)]
    pub gid: Option<u32>,
    /// The umask for uploaded files and their new directories [default: 022]
    #[arg(long, value_name = "OCTAL", requires = "upload", value_parser = umask)]
    pub umask: Option<u32>,
    /// Share the folder even if some of its files are private on a mount
    #[arg(long)]
    pub yes: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub of: OfMount,
}

/// A browser lets only such a page sign its requests.
fn secure_origin(text: &str) -> Result<String, String> {
    let url = super::console::origin(text)?;
    let Some(host) = url.strip_prefix("http://") else { return Ok(url) };

    let name = host.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).map_or(host, |(name, _)| name);
    let is_loopback = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    if is_loopback || name.rsplit('.').next() == Some("localhost") {
        Ok(url)
    } else {
        Err("a link needs HTTPS, unless its host is localhost".into())
    }
}

/// A right that `key set` does not name stays, so the defaults of `key create` do not apply.
fn without_default(arg: clap::Arg) -> clap::Arg {
    if !["bucket", "uid", "gid", "umask", "expires"].contains(&arg.get_id().as_str()) {
        return arg;
    }
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    arg.help(help.split(" [default").next().unwrap_or_default().to_string())
}

#[derive(Args)]
pub struct ValidityFlags {
    /// How long the key is valid, until when in UTC, or never. Its presigned URLs and temporary keys end with it [default: never]
    #[arg(long, alias = "expiry", value_name = "DURATION|DATE", value_parser = expiry)]
    pub expires: Option<Expiry>,
    /// Refuse the key, its presigned URLs and its temporary keys until --enable
    #[arg(long, alias = "disabled")]
    pub disable: bool,
    /// Accept the key, unless it has expired
    #[arg(long, alias = "enabled", conflicts_with = "disable")]
    pub enable: bool,
}

#[derive(Args)]
pub struct PermissionFlags {
    /// Allow only reads and listings
    #[arg(long, alias = "readonly")]
    read_only: bool,
    /// Allow only this bucket, which need not exist yet. Repeat the flag or use commas for several [default: all buckets]
    #[arg(long, alias = "buckets", value_name = "NAME", value_delimiter = ',')]
    bucket: Option<Vec<String>>,
    /// Allow no bucket. The key then has only the rights that bucket policies and ACLs give it
    #[arg(long, alias = "no-buckets", conflicts_with = "bucket")]
    no_bucket: bool,
    /// The numeric owner of uploaded files [default: the gateway's user]
    #[arg(long, value_name = "ID", value_parser = numeric_id)]
    uid: Option<u32>,
    /// The numeric group of uploaded files [default: the gateway's group]
    #[arg(long, value_name = "ID", value_parser = numeric_id)]
    gid: Option<u32>,
    /// The umask for uploaded files and their new directories [default: 022]
    #[arg(long, value_name = "OCTAL", value_parser = umask)]
    umask: Option<u32>,
}

impl PermissionFlags {
    pub fn request(self, name: String) -> CreateKeyRequest {
        let PermissionFlags { read_only, bucket, no_bucket, uid, gid, umask } = self;
        let plain = |text: &String| text.trim().trim_start_matches("s3://").trim_end_matches('/').to_string();
        let buckets = bucket.or(no_bucket.then(Vec::new)).map(|names| names.iter().map(plain).collect());
        CreateKeyRequest { name, read_only, buckets, uid, gid, umask }
    }
}

fn numeric_id(text: &str) -> Result<u32, String> {
    // The kernel reserves the highest id.
    text.trim().parse().ok().filter(|id| *id != u32::MAX).ok_or_else(|| "write a number, as `id -u NAME` or `id -g NAME` prints it".into())
}

fn umask(text: &str) -> Result<u32, String> {
    let mask = u32::from_str_radix(text.trim().trim_start_matches("0o"), 8).ok();
    mask.filter(|mask| *mask <= 0o777).ok_or_else(|| "write an octal number from 000 to 777, such as 027".into())
}
