//! The arguments of `holdfast up`.

use super::values::{Limit, address, database_cache, default_node_memory, memory, outage_limit};
use super::{Network, SuperviseFlags, cache, etcd, s3, snapshot, store};
use clap::Args;
use holdfast_objstore_base::units::parse_size;
use holdfast_objstore_proto::Code;
use std::net::SocketAddr;
use std::path::PathBuf;

#[derive(Args)]
#[command(
    after_help = "Examples:\n  holdfast up ./data --osds 6 --code 4+2 --mount ./mnt --s3 127.0.0.1:9000\n  holdfast up /disk1 /disk2 /disk3 --mount /srv/files\n  holdfast up /dev/sd{b,c,d} --meta /var/lib/holdfast --mount /srv/files\n  holdfast up ./data --listen 10.0.0.1:7400 --init\n  holdfast up ./data --listen 10.0.0.2:7400 --join 10.0.0.1 --token-file token"
)]
pub struct Up {
    /// Data directories, created at the first startup. Each holds one OSD; a single directory can hold several (--osds). Metadata and
    /// credentials are replicated across the directories. Or, with --meta, block devices, needed only at the first startup, which formats
    /// them
    #[arg(required_unless_present = "meta", value_name = "DIR|DEVICE")]
    pub dirs: Vec<PathBuf>,
    /// Keep metadata and credentials in DIR, for example on an SSD. Block devices need it. With them, repeat it for directories on
    /// different disks: three survive the loss of any one. To replace a lost directory, pass a new one instead
    #[arg(long, value_name = "DIR", conflicts_with = "osds")]
    pub meta: Vec<PathBuf>,
    /// Format the devices of a new cluster without asking. This destroys their contents. Devices with a filesystem or other
    /// recognised content are still refused
    #[arg(long, visible_alias = "yes", requires = "meta")]
    pub format_devices: bool,
    /// Number of OSDs in a single data directory [default for a new cluster: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub osds: Option<u16>,
    /// Erasure code: K data and M parity shards [default for a new cluster: chosen by the number of OSDs]
    #[arg(long, value_name = "K+M")]
    pub code: Option<Code>,
    /// Mount a bucket on this existing directory
    #[arg(long, value_name = "DIR")]
    pub mount: Option<PathBuf>,
    /// Bucket to mount. One that was created over S3 mounts read-only
    #[arg(long, value_name = "NAME", requires = "mount", default_value = "home")]
    pub bucket: String,
    /// Create this bucket at each startup unless it exists, as `holdfast bucket create` does. Repeat the flag or use commas
    #[arg(long, value_name = "NAME", env = "HOLDFAST_CREATE_BUCKET", hide_env_values = true, value_delimiter = ',')]
    pub create_bucket: Vec<String>,
    /// Create those buckets only once this many nodes have joined, so that they get the code of the whole cluster
    #[arg(long, value_name = "COUNT", env = "HOLDFAST_CREATE_BUCKET_NODES", hide_env_values = true, requires = "listen")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub create_bucket_nodes: Option<u16>,
    /// Mount options, as for mount(8): ro, syncclose, noexec, nodev, nosuid, binding=dev|fuser, …
    #[arg(short = 'o', long = "options", value_name = "OPTIONS", requires = "mount")]
    pub options: Vec<String>,
    /// Serve S3 over HTTP, or over HTTPS with --tls-cert. A port alone (9000 or :9000) listens on 127.0.0.1; use 0.0.0.0:9000 for all interfaces
    #[arg(long, value_name = "[ADDRESS:]PORT", value_parser = address)]
    pub s3: Option<SocketAddr>,
    /// Memory for dirty data, read-ahead, caches and tables, at least 64M. Units are binary: 1G, 1GB, 1Gi and 1GiB are equal. The
    /// default is at most half of the cgroup's memory limit [default: 1G, or 128M per core up to 4G]
    #[arg(long, value_name = "SIZE", default_value = default_node_memory(), hide_default_value = true, value_parser = memory)]
    pub memory: u64,
    /// Size the sets of threads and the windows for this many cores, up to 64 [default: the available cores, at most 32]
    #[arg(long, value_name = "COUNT", env = "HOLDFAST_THREADS", hide_env_values = true, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub threads: Option<u8>,
    /// The page cache of the metadata database, in addition to --memory and at least 4M. Give it 2% of the database's size or more
    /// [default: a share of --memory]
    #[arg(long, value_name = "SIZE", value_parser = database_cache)]
    pub meta_cache: Option<u64>,
    /// Limit the disk space of all directory OSDs together, parity included and metadata excluded [default: the free space]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub capacity: Option<u64>,
    /// Start without a metadata quorum, or from a stale copy of the metadata. Changes that it missed are permanently lost
    #[arg(long)]
    pub accept_stale: bool,
    /// Rebuild a lost cluster in an empty directory from --store alone, as of the last copy of metadata there. Stop the old process first
    #[arg(long, requires = "store")]
    pub recover: bool,
    /// Replace the cluster's keys with those in this file from `holdfast cluster rotate`. Stop all mounts and nodes first, and give every
    /// node the same file
    #[arg(long, value_name = "FILE")]
    pub rotate_to: Option<PathBuf>,
    /// Serve a status page, /metrics, /healthz and /readyz over plain HTTP, without authentication. A port alone listens on 127.0.0.1
    #[arg(long, value_name = "[ADDRESS:]PORT", value_parser = address)]
    pub metrics: Option<SocketAddr>,
    /// Fail a call with EIO or 503 after it has waited this long for OSDs, a leader, etcd or the store, from 3s to 24h. Mounts keep
    /// their written data [default: no limit on a mount, 30s for S3]
    #[arg(long, value_name = "DURATION", value_parser = outage_limit)]
    pub outage_timeout: Option<Limit>,
    /// Read flags from a TOML file, with `dirs` for the directories. The command line takes precedence
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Check the settings and print them, without starting or changing anything
    #[arg(long)]
    pub check: bool,
    #[command(flatten)]
    pub backups: snapshot::BackupFlags,
    #[command(flatten)]
    pub gateway: s3::GatewayFlags,
    #[command(flatten)]
    pub supervision: SuperviseFlags,
    #[command(flatten)]
    pub network: Network,
    #[command(flatten)]
    pub etcd: etcd::EtcdFlags,
    #[command(flatten)]
    pub store: store::StoreFlags,
    #[command(flatten)]
    pub cache: cache::CacheFlags,
    #[command(flatten)]
    pub disk_keys: super::disk_keys::DiskKeyFlags,
}
