//! The arguments of `holdfast csi`.

use super::settings::node_address;
use clap::{Args, Subcommand};
use holdfast_fs_csi::parse::prefix;
use holdfast_objstore_base::units::parse_size;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Subcommand)]
pub enum Csi {
    /// Create, delete, expand, clone and snapshot volumes
    #[command(after_help = "Example:\n  holdfast csi controller --endpoint /csi/csi.sock \\\n    --cluster a,b,c --token-file csi.token")]
    Controller {
        #[command(flatten)]
        plugin: PluginFlags,
        /// The start of the names of the volumes' buckets. Other buckets are never changed
        #[arg(long, value_name = "TEXT", default_value = "k8s-", value_parser = prefix)]
        prefix: String,
        /// How long a deleted volume can be brought back, or 0
        #[arg(long, value_name = "DURATION", default_value = "3d", value_parser = keep_deleted)]
        keep_deleted: Duration,
    },
    /// Mount volumes into the pods of this machine, through its mounter
    #[command(
        override_usage = "holdfast csi node [OPTIONS] --endpoint <PATH> --cluster <NODES>\n         --node-id <NAME> --state <DIR>",
        after_help = "Example:\n  holdfast csi node --endpoint /csi/csi.sock --cluster a,b,c \\\n    --token-file csi.token --node-id worker-1 --state /var/lib/holdfast-csi"
    )]
    Node {
        #[command(flatten)]
        plugin: PluginFlags,
        /// The name of this Kubernetes node
        #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        node_id: String,
        #[command(flatten)]
        machine: MachineFlags,
    },
    /// Run the mounts of this machine. They end when this process ends
    #[command(after_help = "Example:\n  holdfast csi mounter --state /var/lib/holdfast-csi --memory 4G")]
    Mounter {
        #[command(flatten)]
        machine: MachineFlags,
        /// Memory for all mounts, in equal shares [default: half of the cgroup's memory limit, or 4G without one]
        #[arg(long, value_name = "SIZE", value_parser = parse_size)]
        memory: Option<u64>,
        /// Cache what the mounts read in this directory
        #[arg(long, value_name = "DIR", requires = "cache_size")]
        cache_dir: Option<PathBuf>,
        /// The size of that cache for all mounts, in equal shares
        #[arg(long, value_name = "SIZE", requires = "cache_dir", value_parser = parse_size)]
        cache_size: Option<u64>,
    },
    /// Beside a node's pod: keep valid tokens for new nodes and for the driver in Kubernetes Secrets
    #[command(
        override_usage = "holdfast csi publish-tokens [OPTIONS] --data <DIR>\n         --join-secret <NAME> --nodes <N>",
        after_help = "Example:\n  holdfast csi publish-tokens --data /data --join-secret holdfast-join --nodes 3"
    )]
    PublishTokens {
        /// The node's data directory
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// The Secret for the node token
        #[arg(long, value_name = "NAME")]
        join_secret: String,
        /// The Secret for the driver's admin token
        #[arg(long, value_name = "NAME")]
        driver_secret: Option<String>,
        /// The Secret for the token of the node plugins, which can only obtain mounts
        #[arg(long, value_name = "NAME", requires = "driver_secret")]
        mounts_secret: Option<String>,
        /// The driver's token covers the buckets whose names start with this
        #[arg(long, value_name = "TEXT", default_value = "k8s-", value_parser = prefix)]
        prefix: String,
        /// The driver gets its first token when this many nodes have joined
        #[arg(long, value_name = "N")]
        nodes: usize,
    },
    /// Before a node's pod starts: wait for the node token in a Kubernetes Secret, and write it to a file
    #[command(
        override_usage = "holdfast csi fetch-token [OPTIONS] --data <DIR>\n         --join-secret <NAME> --output <FILE>",
        after_help = "Example:\n  holdfast csi fetch-token --data /data --join-secret holdfast-join \\\n    --output node.token"
    )]
    FetchToken {
        /// The node's data directory. A member does not wait, and gets an empty file if there is no token
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// The Secret with the node token
        #[arg(long, value_name = "NAME")]
        join_secret: String,
        /// The file to write
        #[arg(long, value_name = "FILE")]
        output: PathBuf,
        /// If the Secret is still empty, end at once and write no file
        #[arg(long)]
        may_found: bool,
    },
    /// Before a node's pod starts: write the zone of its machine to a file
    #[command(
        override_usage = "holdfast csi fetch-zone [OPTIONS] --data <DIR>\n         --machine <NAME> --output <FILE>",
        after_help = "Example:\n  holdfast csi fetch-zone --data /data --machine worker-1 --output zone"
    )]
    FetchZone {
        /// The node's data directory. A member does not wait for the Kubernetes API
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// The name of the Kubernetes node
        #[arg(long, value_name = "NAME", value_parser = super::settings::host_name)]
        machine: String,
        /// The label that names the zone
        #[arg(long, value_name = "KEY", default_value = "topology.kubernetes.io/zone")]
        label: String,
        /// The file to write. It is empty if the zone is unknown
        #[arg(long, value_name = "FILE")]
        output: PathBuf,
    },
}

#[derive(Args)]
pub struct PluginFlags {
    /// The Unix socket to serve, as a path or as unix://PATH
    #[arg(long, value_name = "PATH", value_parser = socket)]
    pub endpoint: PathBuf,
    /// The nodes of the Holdfast cluster as HOST[:PORT], separated by commas
    #[arg(long, value_name = "NODES", required = true, value_delimiter = ',', value_parser = node_address)]
    pub cluster: Vec<String>,
    /// An admin token. The file is read for each call [default: $HOLDFAST_TOKEN, or the file $HOLDFAST_TOKEN_FILE]
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// The name of the CSIDriver object
    #[arg(long, value_name = "NAME", default_value = "holdfast.csi")]
    pub driver_name: String,
}

#[derive(Args)]
pub struct MachineFlags {
    /// A directory of this machine that the node plugin and the mounter share, at the same path
    #[arg(long, value_name = "DIR")]
    pub state: PathBuf,
    /// The number of volumes that this machine can mount at once
    #[arg(long, value_name = "N", default_value = "16", value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub max_volumes: u32,
}

/// `30` and `1M` have two readings, and the shorter one would purge data early.
fn keep_deleted(text: &str) -> Result<Duration, String> {
    match text.trim() {
        "0" | "0s" | "0m" | "0h" | "0d" => Ok(Duration::ZERO),
        text if text.ends_with(|c: char| c.is_ascii_digit() || c == 'M') => Err("give a unit, as in 30min, 12h, 3d or 1mo".into()),
        text => super::duration::duration(text),
    }
}

pub fn check_outage_timeout(text: &str) -> Result<(), String> {
    super::outage_timeout(text).map(drop)
}

fn socket(text: &str) -> Result<PathBuf, String> {
    let path = text.strip_prefix("unix://").or(text.strip_prefix("unix:")).unwrap_or(text);
    if path.is_empty() || path.contains("://") { Err("give a Unix socket, such as unix:///csi/csi.sock".into()) } else { Ok(path.into()) }
}
