//! The settings of a process, as its flags give them.

pub mod cgroup;
pub mod duration;
mod etcd;
mod loss;
mod outage;
pub(crate) mod pem;
pub mod secrets;

pub use etcd::EtcdOptions;
pub use holdfast_objstore_client::disk_cache::SIZE_MIN as CACHE_SIZE_MIN;
pub use holdfast_objstore_external::{Location, parse_endpoint};
pub use holdfast_objstore_s3::Network;
pub use loss::{AfterLoss, LossOptions};
pub use outage::Limits;

use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::cluster::Roles;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The flags of `holdfast up`.
pub struct Options {
    pub dirs: Vec<PathBuf>,
    pub meta: Vec<PathBuf>,
    pub osds: Option<u16>,
    pub code: Option<Code>,
    pub mount: Option<PathBuf>,
    pub bucket: String,
    pub new_buckets: NewBuckets,
    pub options: Vec<String>,
    pub s3: Option<SocketAddr>,
    pub gateway: GatewayOptions,
    pub memory: u64,
    pub capacity: Option<u64>,
    pub meta_cache: Option<u64>,
    pub recover: bool,
    pub accept_stale: bool,
    /// The key file of `--rotate-to`.
    pub rotate_to: Option<PathBuf>,
    pub metrics: Option<SocketAddr>,
    /// `None` without `--listen`.
    pub network: Option<NetworkOptions>,
    pub store: StoreOptions,
    pub etcd: EtcdOptions,
    pub limits: Limits,
    pub loss: LossOptions,
    pub backups: Option<BackupOptions>,
    pub cache: Option<CacheOptions>,
    pub disk_keys: DiskKeyOptions,
}

/// `--disk-key-file` and `--disk-old-key-file`, as absolute paths.
#[derive(Clone, Default)]
pub struct DiskKeyOptions {
    pub key_file: Option<PathBuf>,
    pub old_key_file: Option<PathBuf>,
}

/// `--create-bucket` and `--create-bucket-nodes`.
pub struct NewBuckets {
    pub names: Vec<String>,
    /// A bucket keeps its first code, so its creation waits for this many nodes.
    pub nodes: Option<u16>,
}

/// `--cache-dir` and `--cache-size`.
#[derive(Clone)]
pub struct CacheOptions {
    /// Absolute.
    pub dir: PathBuf,
    pub size_bytes: u64,
}

/// The `--meta-backup-*` flags.
#[derive(Clone)]
pub struct BackupOptions {
    pub dir: PathBuf,
    pub every: Duration,
    pub keep: Option<Duration>,
    /// Of the backups older than a day, only one per day is kept.
    pub thin: bool,
}

/// `--listen` and the flags that depend on it.
#[derive(Clone)]
pub struct NetworkOptions {
    pub listen: SocketAddr,
    pub init: bool,
    pub join: Vec<String>,
    pub token_file: Option<PathBuf>,
    pub advertise: Option<String>,
    pub host: Option<String>,
    pub zone: Option<String>,
    pub roles: Option<Roles>,
    pub lease: Option<Duration>,
    pub linger: Option<Duration>,
}

#[derive(Clone)]
pub struct GatewayOptions {
    /// The certificate chain and its key.
    pub tls: Option<(PathBuf, PathBuf)>,
    pub access_log: Option<PathBuf>,
    pub threads: Option<u16>,
    pub domains: Vec<String>,
    pub trusted_proxies: Vec<Network>,
    pub upload_expiry: Option<Duration>,
    pub console: Option<SocketAddr>,
    pub oidc_file: Option<PathBuf>,
}

/// The `--store*` flags.
#[derive(Clone, Default, PartialEq)]
pub struct StoreOptions {
    pub location: Option<Location>,
    pub endpoint: Option<String>,
    pub credentials: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub old_key_file: Option<PathBuf>,
    pub timeout: Option<Duration>,
}

/// How the byte budget is divided. What is left over is for tables, request buffers and the logs' own caches.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shares {
    pub memory: u64,
    /// Dirty data (at most half of it) and the read cache.
    pub files: u64,
    /// S3 bodies in flight.
    pub bodies: u64,
    /// Tables and caches of the metadata service.
    pub metadata: u64,
    /// `--meta-cache`. It lies outside `memory`.
    pub database_cache: Option<u64>,
}

impl Shares {
    pub fn cache_bytes(&self) -> u64 {
        self.files / 2
    }

    /// The extent maps of the mounts.
    pub fn map_bytes(&self) -> u64 {
        self.memory / 16
    }

    /// The record headers of the OSDs, without what they borrow from the read cache.
    pub fn header_bytes(&self) -> u64 {
        self.memory / 16
    }

    /// The shards that clients have sent, and that wait for a device.
    pub fn put_bytes(&self) -> u64 {
        self.memory / 4
    }

    pub fn of(memory: u64) -> Self {
        Self { memory, files: memory / 2, bodies: memory / 8, metadata: memory / 8, database_cache: None }
    }
}
