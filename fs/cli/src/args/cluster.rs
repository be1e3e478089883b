//! The commands and flags of a networked cluster.

use super::data_dir::{DataDir, LocalDir};
use super::duration::duration;
use super::settings::{host_name, node_address};
use super::token::Token;
use super::values::duration_with_unit;
use super::{Of, Removal, address};
use clap::{Args, Subcommand, ValueEnum};
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::cluster::Roles;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Args)]
#[command(next_help_heading = "Networked cluster")]
pub struct Network {
    /// Run as a node of a networked cluster, and accept nodes and mounts here. A port alone listens on 127.0.0.1
    #[arg(long, value_name = "[ADDRESS:]PORT", value_parser = listen_address)]
    pub listen: Option<SocketAddr>,
    /// Found a new cluster in empty directories. A member ignores this flag
    #[arg(long, requires = "listen", conflicts_with = "join")]
    pub init: bool,
    /// Join the cluster of these nodes, separated by commas. The default port is 7400
    #[arg(long, value_name = "HOST[:PORT]", requires = "listen", value_delimiter = ',', value_parser = node_address)]
    pub join: Vec<String>,
    /// The output of `holdfast token create`. A member does not read it [default: $HOLDFAST_TOKEN, or the file $HOLDFAST_TOKEN_FILE]
    #[arg(long, value_name = "FILE", requires = "listen")]
    pub token_file: Option<PathBuf>,
    /// The address at which others reach this node [default: the --listen address]
    #[arg(long, value_name = "HOST:PORT", requires = "listen", value_parser = advertised_address)]
    pub advertise: Option<String>,
    /// The failure domain. Nodes with one name are assumed to fail together [default for a new node: the hostname]
    #[arg(long, value_name = "NAME", requires = "listen", value_parser = host_name)]
    pub host: Option<String>,
    /// This host's rack or availability zone. Data and voters are spread over zones. `none` removes it [default: the last one given]
    #[arg(long, value_name = "NAME", requires = "listen", value_parser = holdfast_objstore_proto::topology::zone_name)]
    pub zone: Option<String>,
    /// What this node stores, separated by commas. `gateway` alone stores nothing [default for a new node: meta,osd]
    #[arg(long, value_name = "ROLES", requires = "listen", value_delimiter = ',', value_parser = role)]
    roles: Vec<Role>,
    /// How long other clients wait for an unreachable mount, from 1s to 1h. Use one value on all nodes [default: 15s]
    #[arg(long, value_name = "DURATION", requires = "listen", value_parser = lease)]
    pub lease: Option<Duration>,
    /// How long after its lease an unreachable mount keeps its locks and unwritten data, unless another client needs them. 0 evicts it at once [default: 24h]
    #[arg(long, value_name = "DURATION", requires = "listen", value_parser = linger)]
    pub linger: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Role {
    Meta,
    Osd,
    #[value(alias = "s3")]
    Gateway,
}

impl Network {
    pub fn roles(&self) -> Option<Roles> {
        (!self.roles.is_empty()).then(|| Roles { meta: self.roles.contains(&Role::Meta), osd: self.roles.contains(&Role::Osd) })
    }
}

fn role(text: &str) -> Result<Role, &'static str> {
    Role::from_str(text.trim(), true).map_err(|_| "the roles are meta, osd and gateway")
}

fn listen_address(text: &str) -> Result<SocketAddr, String> {
    address(text).or_else(|_| address(&node_address(text)?))
}

/// The port has no default, because a default could differ from the port of `--listen`.
fn advertised_address(text: &str) -> Result<String, String> {
    let address = node_address(text)?;
    if text.trim().trim_end_matches('/').ends_with(&address) { Ok(address) } else { Err(format!("add the port, for example {address}")) }
}

fn lease(text: &str) -> Result<Duration, String> {
    Some(duration(text)?).filter(|lease| (1..=3600).contains(&lease.as_secs())).ok_or_else(|| "a lease lasts from 1s to 1h".into())
}

fn linger(text: &str) -> Result<Duration, String> {
    let is_off = ["0", "0s", "0m", "0h", "0d", "off", "no"].iter().any(|word| text.trim().eq_ignore_ascii_case(word));
    if is_off { Ok(Duration::ZERO) } else { duration_with_unit(text).map_err(|why| format!("{why}, or write 0")) }
}

/// Accepts `30`, `30%` and `0.3`.
fn percentage(text: &str) -> Result<u8, &'static str> {
    let text = text.trim();
    let percent = match text.strip_suffix('%') {
        Some(number) => number.trim_end().parse::<f64>(),
        None => text.parse().map(|number: f64| if text.contains('.') && number <= 1.0 { number * 100.0 } else { number }),
    };
    percent
        .ok()
        .filter(|percent| (1.0..=100.0).contains(percent))
        .map(|percent| percent.round() as u8)
        .ok_or("give a percentage from 1% to 100%")
}

fn voter_count(text: &str) -> Result<u8, &'static str> {
    text.parse().ok().filter(|count| matches!(count, 1 | 3 | 5)).ok_or("a cluster has 1, 3 or 5 voters")
}

#[derive(Subcommand)]
pub enum Cluster {
    /// Create, list or revoke the tokens that admit nodes, mounts and administrators
    #[command(hide = true)]
    Token(Box<Token>),
    /// Change cluster-wide settings. Without flags, print them
    #[command(after_help = "Example:\n  holdfast cluster set --code 4+2 --data ./data")]
    #[command(
        override_usage = "holdfast cluster set [--code <K+M>] [--rebuild-after <DURATION>]\n           [--repair-share <PERCENT>] [--new-buckets <SHAPE>]\n           [--compress <METHOD>] [--disks-encrypted] [DIR]"
    )]
    Set {
        /// The erasure code of new buckets. `holdfast bucket set` changes that of an existing bucket
        #[arg(long, value_name = "K+M")]
        code: Option<Code>,
        /// How long a host may be down before its stripes get a spare shard elsewhere, such as 10m
        #[arg(long, value_name = "DURATION", value_parser = duration_with_unit)]
        rebuild_after: Option<Duration>,
        /// The part of a device's time that repair takes while clients saturate it, from 1% to 100% [default: 30%]
        #[arg(long, value_name = "PERCENT", value_parser = percentage)]
        repair_share: Option<u8>,
        /// Compress new data on the disks. Stored data stays as it is [default: off]
        #[arg(long, value_name = "METHOD", value_parser = ["zstd", "off"], ignore_case = true)]
        compress: Option<String>,
        /// What S3's CreateBucket makes. A tree mounts read-write [default: flat]
        #[arg(long, value_name = "SHAPE", value_parser = ["flat", "tree"], ignore_case = true)]
        new_buckets: Option<String>,
        /// Declare that all disks are encrypted, so that S3 clients may ask for AES256. `=false` withdraws that
        #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        #[arg(value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
        disks_encrypted: Option<bool>,
        #[command(flatten)]
        data: DataDir,
    },
    /// Print the id of a running cluster, whatever its health. A script can compare it before it copies from a mount
    #[command(after_help = "Example:\n  holdfast cluster id ./mnt")]
    Id {
        #[command(flatten)]
        data: DataDir,
    },
    /// Print the settings of all buckets and the S3 keys as JSON
    #[command(after_help = "Example:\n  holdfast cluster export --with-secrets --data ./data > settings.json")]
    Export {
        /// Include the secret keys, which an import needs to create the keys
        #[arg(long, alias = "secrets")]
        with_secrets: bool,
        #[command(flatten)]
        data: DataDir,
    },
    /// Create buckets and S3 keys with the settings of an export. It removes only keys that MinIO has revoked
    #[command(after_help = "Example:\n  holdfast cluster import settings.json --dry-run --data ./data")]
    Import {
        /// The output of `holdfast cluster export`, or - for standard input
        file: PathBuf,
        /// FILE is a directory with the unpacked output of `mc admin cluster iam export` and `bucket export`
        #[arg(long)]
        from_minio: bool,
        /// Leave out the quotas. Import the file again after the data is copied, because a quota refuses hard links across its border
        #[arg(long)]
        without_quotas: bool,
        /// The name of MinIO's root user, whose access keys are then imported too
        #[arg(long, value_name = "NAME", requires = "from_minio")]
        minio_root_user: Option<String>,
        /// Check the file and list the changes, without making them
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        of: Of,
    },
    /// Set the number of nodes that vote on metadata changes
    #[command(after_help = "Example:\n  holdfast cluster voters 5 --data ./data")]
    Voters {
        /// 1, 3 or 5
        #[arg(value_name = "N", value_parser = voter_count)]
        count: u8,
        /// Do not ask for confirmation if the metadata would survive fewer failures
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        of: Of,
    },
    /// Print new keys for the cluster, after a disk or a host was exposed. Nothing changes until the nodes restart with --rotate-to
    #[command(after_help = "Example:\n  holdfast cluster rotate --data ./data > cluster.keys")]
    Rotate {
        /// Also replace a CA that no available key opens, as after the restore of a backup whose keys are lost
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        data: LocalDir,
    },
    /// Make a stopped node the only voter, after most voters are gone for good. Changes that this node missed are permanently lost
    #[command(after_help = "Example:\n  holdfast cluster recover --data ./data")]
    Recover {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Only report what would be lost
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        data: LocalDir,
    },
}

#[derive(Subcommand)]
pub enum Node {
    /// List the nodes with their states, votes and releases
    #[command(after_help = "Example:\n  holdfast node list --data ./data")]
    List {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Tell whether the cluster keeps serving reads and writes while a node restarts
    #[command(after_help = "Example:\n  holdfast node ok-to-stop c --data ./data\n\nThe exit status is 0 only if the node can stop now.")]
    OkToStop {
        /// A host name, address or node number from `holdfast status`
        node: String,
        /// Also refuse every other node until this one has stopped, for at most 5 minutes
        #[arg(long)]
        reserve: bool,
        /// Print the answer as JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        of: Of,
    },
    /// Announce that a node will be away, so that its absence starts no rebuild
    #[command(after_help = "Example:\n  holdfast node maintenance c --for 2h --data ./data")]
    Maintenance {
        /// A host name, address or node number from `holdfast status`
        node: String,
        /// How long the maintenance lasts, at most 7d
        #[arg(long = "for", value_name = "DURATION", default_value = "4h", value_parser = duration_with_unit)]
        lasts: Duration,
        /// End the maintenance now
        #[arg(long, conflicts_with = "lasts")]
        end: bool,
        #[command(flatten)]
        of: Of,
    },
    /// Rebuild all shards of a node that is down, without waiting a day for it. The node stays a member
    #[command(after_help = "Example:\n  holdfast node rebuild c --data ./data")]
    Rebuild {
        /// A host name, address or node number from `holdfast status`
        node: String,
        #[command(flatten)]
        of: Of,
    },
    /// Move the data off a node, or rebuild the data of a dead one, and remove the node permanently
    #[command(after_help = "Example:\n  holdfast node remove c --data ./data\n\nInterrupting the command leaves the removal running.")]
    Remove {
        /// A host name, address or node number from `holdfast status`
        node: String,
        /// Start the removal and return immediately
        #[arg(long)]
        detach: bool,
        #[command(flatten)]
        removal: Removal,
        #[command(flatten)]
        of: Of,
    },
}
