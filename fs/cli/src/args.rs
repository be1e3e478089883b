//! The command line: what can be said, with an example for each command.

pub mod alias;
pub mod bench;
pub mod bucket;
mod cache;
mod cluster;
mod config;
pub mod csi;
mod data_dir;
pub mod duration;
mod etcd;
mod help;
mod key;
mod mount;
mod observe;
pub mod quota;
mod removal;
mod s3;
mod settings;
pub mod snapshot;
pub mod spelling;
mod store;
mod supervise;
pub mod token;

pub use bucket::Info;
pub use cache::Cache;
pub use cluster::{Cluster, Network, Node};
pub use config::{config_text, key_of, with_config};
pub use data_dir::{DataDir, Of, Target, announce_cluster, local};
pub use help::{UsageError, parse};
pub use key::Key;
pub use mount::Mount;
pub use observe::{Evict, Top};
pub use removal::Removal;
pub use supervise::{Restart, SuperviseFlags};

use clap::{Args, Parser, Subcommand};
use data_dir::DATA_VARIABLE;
use holdfast_objstore_base::units::parse_size;
use holdfast_objstore_proto::Code;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;

/// An erasure-coded object store that serves S3 and mounts as a POSIX filesystem.
#[derive(Parser)]
#[command(
    name = "holdfast",
    version = env!("BUILD_VERSION"),
    max_term_width = 120,
    after_help = "Start here:\n  mkdir -p ./mnt\n  holdfast up ./data --osds 6 --mount ./mnt --s3 127.0.0.1:9000"
)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

// The help lists the commands in this order, under the headings of `help::GROUPS`.
#[derive(Subcommand)]
pub enum Command {
    /// Create or open a cluster and run it in the foreground
    Up(Box<Up>),
    /// Mount a bucket of a local or networked cluster
    Mount(Box<Mount>),
    /// Show the health, space, nodes, OSDs and buckets of a running cluster
    Status(Status),
    /// Watch the operations, latencies, busiest files and clients of a process
    Top(Top),

    /// Create, list, clone, rename and delete buckets
    #[command(
        subcommand,
        name = "bucket",
        alias = "fs",
        after_help = "Example:\n  holdfast bucket create scratch --code 2+1 --data ./data"
    )]
    Fs(Fs),
    /// Take, schedule, restore and delete snapshots of a bucket
    #[command(subcommand, after_help = "Example:\n  holdfast snapshot create home before-upgrade --data ./data")]
    Snapshot(snapshot::Snapshot),
    /// Limit the bytes and files of a bucket or directory
    #[command(subcommand, after_help = "Example:\n  holdfast quota set home --bytes 100G --files 500000 --data ./data")]
    Quota(quota::Quota),
    /// Show where a file or directory is stored, its health, and who has it open
    Info(Info),
    /// Warm and inspect the disk cache of a mount
    #[command(subcommand, after_help = "Example:\n  holdfast cache warm ./mnt/datasets/imagenet")]
    Cache(Cache),

    /// Create, list and delete S3 access keys
    #[command(subcommand, after_help = "Example:\n  holdfast key create reports --read-only --bucket home --data ./data")]
    Key(Key),
    /// Create, list and revoke the tokens of nodes, mounts and administrators
    #[command(subcommand, after_help = "Example:\n  holdfast token create laptop --client --data ./data > laptop.token")]
    Token(token::TokenCommand),
    /// List mounts, gateways and their locks, or evict one
    #[command(subcommand, after_help = "Example:\n  holdfast client list --data ./data")]
    Client(Clients),
    /// Give a cluster a name for --cluster
    #[command(subcommand, after_help = "Example:\n  holdfast alias set prod 10.0.0.1,10.0.0.2 --token-file admin.token")]
    Alias(alias::Alias),

    /// List, add, replace, drain and remove disks (OSDs)
    #[command(subcommand, alias = "osd", after_help = "Example:\n  holdfast disk replace 2 /mnt/newdisk --data ./data")]
    Disk(AdminOsd),
    /// List and remove nodes, or ask whether one can stop
    #[command(subcommand, after_help = "Example:\n  holdfast node list --data ./data")]
    Node(Node),
    /// Change the settings and voters of a cluster, or recover it
    #[command(subcommand, after_help = "Example:\n  holdfast cluster set --code 4+2 --data ./data")]
    Cluster(Cluster),
    /// Back up, restore and check the metadata
    #[command(subcommand, after_help = "Example:\n  holdfast meta backup /backup/holdfast.meta --data ./data")]
    Meta(AdminMeta),
    /// Check stored shards, repair damage and delete unreferenced shards
    #[command(
        after_help = "Example:\n  holdfast scrub --deep --data ./data\n\nA light scrub checks every shard header; a deep scrub checks every block. Interrupting the command leaves the scrub running. Exits with 1 if any damage is beyond repair."
    )]
    Scrub {
        /// Read every block and verify its checksum
        #[arg(long)]
        deep: bool,
        /// Start the scrub and return immediately
        #[arg(long)]
        detach: bool,
        #[command(flatten)]
        data: DataDir,
    },
    /// Sync or restart a mount, upgrade, and list metrics or unreadable files
    #[command(subcommand, after_help = "Example:\n  holdfast admin sync ./mnt")]
    Admin(Admin),

    /// Run a part of the Kubernetes driver. The Helm chart starts these commands
    #[command(subcommand, after_help = "Example:\n  holdfast csi mounter --state /var/lib/holdfast-csi")]
    Csi(csi::Csi),
    /// Benchmark mounts, disks and S3 endpoints, or compare two builds
    #[command(subcommand, after_help = "Example:\n  holdfast bench ceiling /var/tmp --out report/ --quick")]
    Bench(bench::Bench),
    /// Print the stored records of a stopped cluster
    Dump(Dump),
    /// Generate shell completions, man pages and the API definition
    #[command(subcommand, after_help = "Example:\n  holdfast generate completions bash")]
    Generate(Generate),
    /// Print the release and its commit
    #[command(after_help = "Example:\n  holdfast version")]
    Version,
}

#[derive(Subcommand)]
pub enum Generate {
    /// Print a completion script
    #[command(after_help = "Example:\n  source <(holdfast generate completions bash)")]
    Completions {
        /// The shell that will load the script
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command
    #[command(after_help = "Example:\n  holdfast generate man /usr/local/share/man/man1")]
    Man {
        /// Output directory, created if missing. Earlier Holdfast pages are overwritten
        dir: PathBuf,
    },
    /// Print the .proto file of the gRPC administration API
    #[command(after_help = "Example:\n  holdfast generate proto > administration.proto")]
    Proto,
}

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
    /// Mount options, as for mount(8): syncfs (makes `sync -f` durable), ro, noexec, nodev, nosuid, binding=dev|fuser, …
    #[arg(short = 'o', long = "options", value_name = "OPTIONS", requires = "mount")]
    pub options: Vec<String>,
    /// Serve S3 over HTTP, or over HTTPS with --tls-cert. A port alone (9000 or :9000) listens on 127.0.0.1; use 0.0.0.0:9000 for all interfaces
    #[arg(long, value_name = "[ADDRESS:]PORT", value_parser = address)]
    pub s3: Option<SocketAddr>,
    /// Memory for dirty data, read-ahead, caches and tables, at least 64M. Units are binary: 1G, 1GB, 1Gi and 1GiB are equal. The
    /// default is at most half of the cgroup's memory limit
    #[arg(long, value_name = "SIZE", default_value = default_memory(), value_parser = memory)]
    pub memory: u64,
    /// Limit the disk space of all directory OSDs together, parity included and metadata excluded [default: the free space]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub capacity: Option<u64>,
    /// Start without a metadata quorum, or from a stale copy of the metadata. Changes that it missed are permanently lost
    #[arg(long)]
    pub accept_stale: bool,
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
}

/// Below this the daemon could not hold one stripe in each direction.
const MEMORY_MIN: u64 = 64 << 20;

fn default_memory() -> &'static str {
    static DEFAULT: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    DEFAULT.get_or_init(|| match holdfast_fs_daemon::settings::cgroup::memory_budget() {
        Some(budget) if budget < 1 << 30 => format!("{}M", budget.max(MEMORY_MIN) >> 20),
        _ => "1G".into(),
    })
}

/// `None` is no limit.
type Limit = Option<std::time::Duration>;

fn outage_limit(text: &str) -> Result<Limit, String> {
    if means_never(text) { Ok(None) } else { outage_timeout(text).map(Some).map_err(|why| format!("{why}, or write never")) }
}

fn means_never(text: &str) -> bool {
    ["never", "none", "off", "infinite", "infinity", "unlimited"].iter().any(|word| text.trim().eq_ignore_ascii_case(word))
}

fn outage_timeout(text: &str) -> Result<std::time::Duration, String> {
    let timeout = duration::duration(text)?;
    (3..=86_400).contains(&timeout.as_secs()).then_some(timeout).ok_or_else(|| "choose from 3s to 24h".into())
}

/// A port on the loopback interface, an address, or the first address of a host name. It may be written as an HTTP URL.
fn address(text: &str) -> Result<SocketAddr, String> {
    let text = match text.trim().split_once("://") {
        None => text.trim(),
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest.trim_end_matches('/'),
        // A URL alone must not suggest that the port is encrypted.
        Some((scheme, _)) => return Err(format!("write ADDRESS:PORT without {scheme}://; --tls-cert makes the S3 gateway serve HTTPS")),
    };
    if let Ok(port) = text.strip_prefix(':').unwrap_or(text).parse::<u16>() {
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }
    let found = text.to_socket_addrs().map_err(|e| format!("{e}; write ADDRESS:PORT, for example 127.0.0.1:9000"))?.next();
    found.ok_or_else(|| format!("{text} has no address"))
}

fn memory(text: &str) -> Result<u64, String> {
    let bytes = parse_size(text)?;
    if bytes < MEMORY_MIN {
        return Err(format!("{text} is too small: give at least 64M"));
    }
    Ok(bytes)
}

#[derive(Args)]
#[command(
    after_help = "Examples:\n  holdfast status ./data\n  holdfast status ./mnt/docs --all\n  holdfast status --data ./data --json\n  holdfast status --cluster 10.0.0.1,10.0.0.2 --token-file admin.token"
)]
pub struct Status {
    #[command(flatten)]
    pub data: DataDir,
    /// Also show every worker and session, the backlogs and the raw space
    #[arg(long, short, alias = "verbose", short_alias = 'v')]
    pub all: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Subcommand)]
pub enum Fs {
    /// Create a bucket that can be mounted as well as served over S3
    #[command(
        after_help = "Examples:\n  holdfast bucket create scratch --code 2+1 --data ./data\n  holdfast bucket create logs --data ./data"
    )]
    Create {
        /// Bucket name: 3 to 63 lower-case letters, digits, dots and hyphens
        name: String,
        /// Erasure code: K data and M parity shards [default: the cluster's code]
        #[arg(long, value_name = "K+M")]
        code: Option<Code>,
        #[command(flatten)]
        of: Of,
    },
    /// Change a bucket's erasure code. Its data is re-encoded in the background
    #[command(after_help = "Example:\n  holdfast bucket set home --code 4+2 --data ./data")]
    Set {
        /// Bucket name
        name: String,
        /// Erasure code: K data and M parity shards
        #[arg(long, value_name = "K+M")]
        code: Code,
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
        of: snapshot::OfBucket,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Make a writable copy of a bucket or of a snapshot, without copying file data
    Clone(bucket::CloneBucket),
    /// Give a bucket another name. It must not be mounted
    Rename(bucket::RenameBucket),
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
        #[arg(value_parser = snapshot::bucket)]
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

#[derive(Subcommand)]
pub enum Admin {
    /// Wait until everything written to a mount is on stable storage. Unlike `sync -f`, this works without `-o syncfs`
    #[command(after_help = "Example:\n  holdfast admin sync ./mnt")]
    Sync {
        /// The mount point, or any path on the mount
        mount: PathBuf,
    },
    /// Replace the process behind a mount with the binary that is installed now. Programs on the mount see only a pause
    ///
    /// A mount that has stopped after a loss is mounted afresh.
    #[command(after_help = "Example:\n  holdfast admin restart ./mnt")]
    Restart(Restart),
    /// Empty Holdfast's read caches in memory. The disk cache and the kernel's page cache are not affected
    #[command(after_help = "Example:\n  holdfast admin drop-caches --data ./data")]
    DropCaches {
        #[command(flatten)]
        data: DataDir,
    },
    /// Copy small stripes into large ones now, or pause that background work
    #[command(
        after_help = "Example:\n  holdfast admin repack --data ./data\n\nWithout a flag, it repacks at full speed and waits for the end. Interrupting the command leaves the work running."
    )]
    Repack {
        /// Stop repacking until --resume, also across restarts
        #[arg(long, conflicts_with = "resume")]
        pause: bool,
        /// Continue in the background
        #[arg(long)]
        resume: bool,
        #[command(flatten)]
        data: DataDir,
    },
    /// List files and objects with damage beyond repair
    #[command(
        after_help = "Example:\n  holdfast admin unreadable --data ./data\n\nOnly damage already found is listed, so run `holdfast scrub --deep` first. Exits with 1 if any file is listed."
    )]
    Unreadable {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Raise the cluster to the newest format level. This cannot be undone: older releases refuse the cluster afterwards
    #[command(
        after_help = "Example:\n  holdfast admin upgrade --data ./data\n\nThe cluster may be running or stopped. Every data directory and device must be present.\nIf the command is interrupted, run it again."
    )]
    Upgrade {
        #[command(flatten)]
        data: DataDir,
    },
    /// Print all metrics in the Prometheus text format
    #[command(after_help = "Example:\n  holdfast admin metrics --data ./data | grep flush")]
    Metrics {
        #[command(flatten)]
        data: DataDir,
    },
}

#[derive(Subcommand)]
pub enum Clients {
    /// List the mounts and gateways with their hosts and rates
    #[command(after_help = "Example:\n  holdfast client list --data ./data")]
    List {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List the holders and waiters of file locks, and the recalls that are unanswered after a second
    #[command(after_help = "Example:\n  holdfast client locks --data ./data")]
    Locks {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// End a client's session and free its locks. This discards its writes that were not synced
    Evict(observe::Evict),
}

#[derive(Subcommand)]
pub enum AdminOsd {
    /// Rebuild an OSD from the others. Without NEWDIR, this erases its current contents
    #[command(after_help = "Examples:\n  holdfast disk replace 2 --data ./data\n  holdfast disk replace 2 /mnt/newdisk --data ./data")]
    Replace {
        /// An OSD from `holdfast disk list`, as 4 or osd.4
        #[arg(value_name = "N", value_parser = observe::osd_number)]
        osd: u16,
        /// An empty or missing directory, or a data directory of this cluster. In a cluster on block devices: a device, which is
        /// formatted [default: erase and reuse the current location]
        #[arg(value_name = "NEWDIR|DEVICE")]
        dir: Option<PathBuf>,
        /// Erase the OSD or format the device without asking. A device with a filesystem or other recognised content is still refused
        #[arg(long, visible_alias = "yes")]
        format_devices: bool,
        /// Only report what would be erased
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        of: Of,
    },
    /// Add an OSD in a directory or on a block device. A device is formatted, which destroys its contents
    #[command(after_help = "Example:\n  holdfast disk add /mnt/disk7 --data ./data")]
    Add {
        /// An empty or missing directory, or a data directory of this cluster. In a cluster on block devices: a device
        #[arg(value_name = "NEWDIR|DEVICE")]
        dir: PathBuf,
        /// Format the device without asking. This destroys its contents. A device with a filesystem or other recognised content is still
        /// refused
        #[arg(long, visible_alias = "yes")]
        format_devices: bool,
        /// Only report what would be erased
        #[arg(long)]
        dry_run: bool,
        /// Any data directory or mount point of the cluster
        #[arg(long, value_name = "DIR", env = DATA_VARIABLE, hide_env_values = true)]
        data: PathBuf,
    },
    /// Move all shards off an OSD, so that it can be removed
    #[command(after_help = "Example:\n  holdfast disk drain 2 --data ./data")]
    Drain {
        /// An OSD from `holdfast disk list`, as 4 or osd.4
        #[arg(value_name = "N", value_parser = observe::osd_number)]
        osd: u16,
        /// Stop draining and return the OSD to service
        #[arg(long)]
        cancel: bool,
        #[command(flatten)]
        of: Of,
    },
    /// Permanently remove a drained OSD from the cluster
    #[command(after_help = "Example:\n  holdfast disk remove 2 --data ./data")]
    Remove {
        /// An OSD from `holdfast disk list`, as 4 or osd.4
        #[arg(value_name = "N", value_parser = observe::osd_number)]
        osd: u16,
        #[command(flatten)]
        removal: Removal,
        #[command(flatten)]
        of: Of,
    },
    /// List OSDs with their states
    #[command(after_help = "Example:\n  holdfast disk list --data ./data")]
    List {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Subcommand)]
pub enum AdminMeta {
    /// Back up the metadata of a running cluster. The cluster holds the data that the backup refers to, but the file does not contain it
    #[command(after_help = "Example:\n  holdfast meta backup /backup/holdfast.meta --data ./data")]
    Backup {
        /// Backup file, or - for standard output. An existing file is overwritten once the new backup is complete
        file: PathBuf,
        /// Hold the data for this long, even on a full cluster. 0 holds nothing [default: 7d, but less when space is short]
        #[arg(long, value_name = "DURATION", value_parser = snapshot::hold)]
        keep: Option<duration::Period>,
        #[command(flatten)]
        removal: Removal,
        #[command(flatten)]
        of: Of,
    },
    /// List the backups whose data the cluster holds
    #[command(after_help = "Example:\n  holdfast meta holds --data ./data")]
    Holds {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Stop holding the data of backups. Their files then restore only what has not changed or moved since
    #[command(after_help = "Example:\n  holdfast meta release 12 --data ./data")]
    Release {
        /// Ids from `holdfast meta holds`
        #[arg(value_name = "ID", required_unless_present = "all")]
        ids: Vec<u64>,
        /// Release every hold
        #[arg(long, conflicts_with = "ids")]
        all: bool,
        #[command(flatten)]
        removal: Removal,
        #[command(flatten)]
        of: Of,
    },
    /// Store a metadata snapshot on the OSDs, from which startup can rebuild a lost database
    #[command(
        after_help = "Example:\n  holdfast meta snapshot --data ./data\n\nHoldfast also takes snapshots automatically as the metadata changes."
    )]
    Snapshot {
        #[command(flatten)]
        data: DataDir,
    },
    /// Replace the metadata of a stopped cluster with a backup. This discards all changes since the backup
    #[command(
        after_help = "Example:\n  holdfast meta restore /backup/holdfast.meta --data ./data\n\nThe command refuses while another voter runs. It reports what will be lost, lists the keys, tokens, policies and ACLs that return, and asks for confirmation. Only another backup can undo a restore. The previous database is kept as meta/state.redb.before.N."
    )]
    Restore {
        /// A file written by `holdfast meta backup`
        file: PathBuf,
        /// Any data directory or mount point of the cluster
        #[arg(long, value_name = "DIR", env = DATA_VARIABLE, hide_env_values = true)]
        data: PathBuf,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Only report what would be lost. This also works while the cluster is running
        #[arg(long, conflicts_with = "yes")]
        dry_run: bool,
    },
    /// Check the metadata of a running or stopped cluster. Exits with 1 if it is inconsistent
    #[command(after_help = "Example:\n  holdfast meta check --data ./data")]
    Check {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Allow permanent deletion of data that the metadata does not reference, after a restore, `cluster recover` or
    /// --accept-stale
    #[command(after_help = "Example:\n  holdfast meta confirm --data ./data")]
    Confirm {
        /// Confirm even if some data was not found. Only the OSDs that `holdfast status` lists can still bring it back
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        removal: Removal,
        #[command(flatten)]
        data: DataDir,
    },
}

#[derive(Args)]
#[command(
    after_help = "Examples:\n  holdfast dump ./data/osd.0\n  holdfast dump /backup/holdfast.meta\n  holdfast dump ./data --json | jq 'select(.error)'\n  holdfast dump ./data --prefix 20    # all inodes; see docs/dev/formats/metadata.md"
)]
pub struct Dump {
    /// A data directory, OSD directory, block device, meta directory or metadata backup
    #[arg(value_name = "DIR|FILE")]
    pub path: PathBuf,
    /// Print one JSON object per line
    #[arg(long)]
    pub json: bool,
    /// Print only the metadata row with this hexadecimal key
    #[arg(long, value_name = "HEX", conflicts_with = "prefix")]
    pub key: Option<String>,
    /// Print only the metadata rows whose keys have this hexadecimal prefix
    #[arg(long, value_name = "HEX")]
    pub prefix: Option<String>,
}
