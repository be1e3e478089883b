//! The command line: what can be said, with an example for each command.

mod admin;
pub mod alias;
pub mod bench;
pub mod bucket;
mod cache;
mod cluster;
mod config;
mod console;
pub mod csi;
mod data_dir;
mod discovery;
mod disk;
mod disk_keys;
pub mod du;
mod environment;
mod etcd;
pub mod events;
pub mod expiry;
mod help;
mod key;
mod meta;
pub mod moment;
mod mount;
mod observe;
mod oidc;
pub mod quota;
mod removal;
pub mod replica;
mod s3;
pub mod service;
mod settings;
pub mod setup;
pub mod snapshot;
pub mod spelling;
mod store;
mod supervise;
pub mod token;
mod up;
mod values;
pub mod versions;

pub use admin::Admin;
pub use bucket::{Fs, Info};
pub use cache::Cache;
pub use cluster::{Cluster, Network, Node};
pub use config::{NODE_CONFIG, config_text, key_of, with_config};
pub use console::Console;
pub use data_dir::{DataDir, Of, OfMount, Target, announce_cluster, local};
pub use disk::AdminOsd;
pub use help::{UsageError, parse};
pub use holdfast_fs_daemon::settings::duration;
pub use key::{Key, SetKey, ShareFolder, ValidityFlags};
pub use meta::{AdminMeta, Dump};
pub use mount::Mount;
pub use observe::{Clients, Evict, Status, Top};
pub use oidc::Oidc;
pub use removal::Removal;
pub use settings::parse_config;
pub use supervise::{Restart, SuperviseFlags};
pub use up::Up;

use clap::{Parser, Subcommand};
use data_dir::DATA_VARIABLE;
use holdfast_objstore_base::units::parse_size;
use std::path::PathBuf;
use values::{Limit, address, default_memory, means_never, memory, outage_limit, outage_timeout};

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
    /// Found a cluster, and set up this host's service
    #[command(mut_args = setup::shorten_init, after_help = setup::INIT_HELP)]
    Init(Box<Up>),
    /// Add this host to a cluster, and set up its service
    #[command(mut_args = setup::shorten_join, after_help = setup::JOIN_HELP)]
    Join(Box<setup::Join>),
    /// Mount a bucket of a local or networked cluster
    Mount(Box<Mount>),
    /// Show the health, space, nodes, OSDs and buckets of a running cluster
    Status(Status),
    /// Watch the operations, latencies and busiest files of a process. A node adds the cluster's busiest users, keys, buckets and clients
    Top(Top),
    /// Print a link that signs a browser in to the console
    Console(Console),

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
    /// List, restore and purge the earlier versions of files
    #[command(subcommand, after_help = "Example:\n  holdfast versions restore mnt/project --last")]
    Versions(versions::Versions),
    /// Keep a copy of a bucket from another cluster, and switch to it
    #[command(subcommand, after_help = "Example:\n  holdfast replica status --data ./copy")]
    Replica(Box<replica::Replica>),
    /// Limit the bytes and files of a bucket or directory
    #[command(subcommand, after_help = "Example:\n  holdfast quota set home --bytes 100G --files 500000 --data ./data")]
    Quota(quota::Quota),
    /// Print or follow the changes of a bucket
    Events(events::Events),
    /// Post the events of buckets, or the cluster's health, to a URL
    #[command(subcommand, after_help = "Example:\n  holdfast webhook list --data ./data")]
    Webhook(events::Webhook),
    /// Show where a file or directory is stored, its health, and who has it open
    Info(Info),
    /// Show how much lies below a directory, by subdirectory or by owner
    Du(du::Du),
    /// Warm and inspect the disk cache of a mount
    #[command(subcommand, after_help = "Example:\n  holdfast cache warm ./mnt/datasets/imagenet")]
    Cache(Cache),

    /// Create, list, change and delete S3 access keys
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
    /// Check the rules for sign-in with OpenID Connect
    #[command(subcommand, after_help = "Example:\n  holdfast oidc check oidc.toml")]
    Oidc(Oidc),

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
        after_help = "Example:\n  holdfast scrub --deep --data ./data\n\nA light scrub checks the OSDs' indexes and, without --quick, the header of every shard. A deep scrub also reads every block. Interrupting the command leaves the scrub running. Exits with 1 if any damage is beyond repair."
    )]
    Scrub {
        /// Read every block and verify its checksum
        #[arg(long)]
        deep: bool,
        /// Only compare the indexes, as the daily scrub does
        #[arg(long, conflicts_with = "deep")]
        quick: bool,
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
    #[command(subcommand, hide = true, after_help = "Example:\n  holdfast csi mounter --state /var/lib/holdfast-csi")]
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
