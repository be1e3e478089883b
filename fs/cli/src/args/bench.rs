//! The arguments of `holdfast bench`.

use super::duration::duration;
use super::{DATA_VARIABLE, memory};
use clap::{Args, Subcommand, value_parser};
use holdfast_bench_harness::{Address, Limits, Named};
use holdfast_objstore_base::units::{MIB, parse_size};
use holdfast_objstore_proto::Code;
use std::fmt::Display;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

#[derive(Subcommand)]
pub enum Bench {
    /// Compare fio results on a mount, a FUSE passthrough and the raw disks
    Ceiling(Box<Ceiling>),
    /// Measure PUT, GET, list and delete on any S3 endpoints
    S3(Box<S3>),
    /// Measure create, stat, untar, find, git status and remove in any directory
    Meta(Box<Meta>),
    /// Measure several mounts that write to one file or directory, and verify what they wrote
    Sharing(Box<Sharing>),
    /// Compare two holdfast binaries, and fail if any result of HEAD is below 85 % of BASE
    Compare(Box<Compare>),
    /// Regenerate report.md and report.html from results.json
    #[command(after_help = "Example:\n  holdfast bench render report/results.json")]
    Render {
        /// The results.json of an earlier run
        results: PathBuf,
    },
    /// Serve a passthrough or an emulated volume for another benchmark command
    #[command(hide = true)]
    Serve(Serve),
    /// Print a loopback address that leads to a loopback port with a delay, for another benchmark
    #[command(hide = true)]
    Relay {
        port: u16,
        #[arg(value_parser = holdfast_bench_harness::short_time)]
        round_trip: Duration,
        #[arg(long)]
        bytes_per_second: Option<NonZeroU64>,
    },
}

#[derive(Args)]
pub struct Run {
    /// Directory for results.json, report.md and report.html, created if missing. An earlier report is overwritten [default: only print the summary]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// A smoke test: smaller defaults for sizes, durations and rounds
    #[arg(long)]
    pub quick: bool,
    /// Turns of each job on each target [default: 5]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=1000))]
    pub rounds: Option<u32>,
}

#[derive(Args)]
pub struct Fio {
    /// Run only this built-in job, such as seq-write, or your own fio job file; can be repeated
    #[arg(long = "job", value_name = "NAME|FILE")]
    pub jobs: Vec<String>,
    /// File size of the built-in jobs [default: 4G]
    #[arg(long, value_name = "SIZE", value_parser = file_size)]
    pub size: Option<u64>,
    /// Length of one turn of a timed built-in job [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub runtime: Option<Duration>,
    /// Length of the sustained overwrite, which also ages the file [default: 60s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub sustain: Option<Duration>,
    /// Longest wait for background work after a turn, or 0 [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = duration_or_zero)]
    pub settle: Option<Duration>,
}

#[derive(Args)]
pub struct Temporary {
    /// Erasure code of the temporary cluster. A single directory gets K+M OSDs
    #[arg(long, value_name = "K+M")]
    pub code: Option<Code>,
    /// Memory budget of the temporary cluster
    #[arg(long, value_name = "SIZE", default_value = "1G", value_parser = memory)]
    pub memory: u64,
}

#[derive(Args)]
#[command(after_help = "Examples:
  holdfast bench ceiling /var/tmp --code 4+2 --out report/ --quick
  holdfast bench ceiling /var/tmp --volume iops=1014,bps=254M --out report/
  holdfast bench ceiling /var/tmp --volume cloud --volumes 6 --hosts 3 --round-trip 1ms --size 512M
  holdfast bench ceiling /dev/sd{b,c,d} --meta /var/tmp --out report/
  holdfast bench ceiling --data ./data --mount ./mnt --out report/
  holdfast bench ceiling --mount /mnt/remote --token-file admin.token --out report/")]
pub struct Ceiling {
    /// Directories or block devices for a temporary cluster. Files in the directories are not touched. Devices are overwritten
    #[arg(value_name = "DIR|DEVICE", required_unless_present = "mount")]
    pub places: Vec<PathBuf>,
    #[command(flatten)]
    pub run: Run,
    #[command(flatten)]
    pub fio: Fio,
    #[command(flatten)]
    pub cluster: Temporary,
    /// With block devices: a directory for the temporary metadata; can be repeated
    #[arg(long, value_name = "DIR")]
    pub meta: Vec<PathBuf>,
    /// Overwrite the devices without asking. This destroys their contents. Devices with recognised content are still refused
    #[arg(long, visible_alias = "yes")]
    pub format_devices: bool,
    /// Run on emulated devices in memory: cloud, hdd, nvme, or limits such as iops=1014,bps=254M. Limits may follow a name
    #[arg(long, value_name = "LIMITS", conflicts_with = "meta")]
    pub volume: Option<Limits>,
    /// With --volume: the number of devices, each with one OSD [default: 1]
    #[arg(long, value_name = "N", requires = "volume", value_parser = clap::value_parser!(u8).range(1..=36))]
    pub volumes: Option<u8>,
    /// With --volumes: spread the devices over 3 nodes, and measure a remote mount
    #[arg(long, value_name = "N", requires = "volumes", value_parser = ["3"])]
    pub hosts: Option<String>,
    /// With --hosts: the time added to each round trip, such as 1ms [default: 0]
    #[arg(long, value_name = "TIME", requires = "hosts", value_parser = holdfast_bench_harness::short_time)]
    pub round_trip: Option<Duration>,
    /// With --hosts: finally kill one node, and run the jobs degraded-read and degraded-write
    #[arg(long, requires = "hosts")]
    pub degraded: bool,
    /// Add a column for a directory on another mounted filesystem; can be repeated
    #[arg(long = "peer", value_name = "NAME=DIR", value_parser = peer)]
    pub peers: Vec<Named<PathBuf>>,
    /// The local directory in which a peer stores its data. It is evicted from the page cache before reads
    #[arg(long, value_name = "NAME=DIR", value_parser = peer)]
    pub peer_data: Vec<Named<PathBuf>>,
    /// Count the CPU time of this process for the column mount or a peer; repeat it for all processes that serve the column
    #[arg(long, value_name = "NAME=PID", value_parser = named::<u32>)]
    pub pid: Vec<Named<u32>>,
    /// Measure this mount of a running cluster instead of a temporary one
    #[arg(long, value_name = "DIR", conflicts_with_all = ["places", "code", "memory", "meta", "volume", "format_devices"])]
    pub mount: Option<PathBuf>,
    /// With --mount: any data directory of the cluster, if this machine has one
    #[arg(long, value_name = "DIR", env = DATA_VARIABLE, hide_env_values = true)]
    pub data: Option<PathBuf>,
    /// With a remote mount: an admin token, with which the nodes measure their disks [default: use --data, or else the stored figures]
    #[arg(long, value_name = "FILE", requires = "mount", conflicts_with_all = ["places", "raw"])]
    pub token_file: Option<PathBuf>,
    /// With --mount: do not have the nodes load their disks, and use the figures that they stored last
    #[arg(long, requires = "mount", conflicts_with_all = ["places", "raw", "token_file"])]
    pub stored_speeds: bool,
    /// With --mount: measure raw in this directory; repeat it for each disk [default: beside the data directories of a single node; otherwise the nodes measure their disks]
    #[arg(long, value_name = "DIR", conflicts_with = "places")]
    pub raw: Vec<PathBuf>,
}

#[derive(Args)]
#[command(after_help = "Example:\n  holdfast bench s3 http://127.0.0.1:9000/home --credentials data/credentials")]
pub struct S3 {
    /// Path-style URLs of existing buckets. The first is the reference for percentages
    #[arg(value_name = "[NAME=]URL", required = true, value_parser = named::<Address>)]
    pub endpoints: Vec<Named<Address>>,
    /// An AWS credentials file, for one endpoint or all [default: $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY, or $AWS_SHARED_CREDENTIALS_FILE]
    #[arg(long, value_name = "[NAME=]FILE", value_parser = named::<PathBuf>)]
    pub credentials: Vec<Named<PathBuf>>,
    /// The signing region [default: $AWS_REGION, $AWS_DEFAULT_REGION or us-east-1]
    #[arg(long, value_name = "[NAME=]REGION", value_parser = named::<String>)]
    pub region: Vec<Named<String>>,
    /// Report the CPU time of this local server process; can be repeated
    #[arg(long, value_name = "[NAME=]PID", value_parser = named::<u32>)]
    pub pid: Vec<Named<u32>>,
    /// The local directory in which a server stores its data. Given for every endpoint, it adds the job get-4m-cold
    #[arg(long, value_name = "NAME=DIR", value_parser = peer)]
    pub server_data: Vec<Named<PathBuf>>,
    #[command(flatten)]
    pub run: Run,
    /// Run only put-4k, put-64k, put-4m, get-4k, get-4m, get-4m-cold, list or delete; can be repeated
    #[arg(long = "job", value_name = "NAME")]
    pub jobs: Vec<String>,
    /// Length of one turn [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub runtime: Option<Duration>,
    /// Longest wait for the background work of a server with --server-data, or 0 [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = duration_or_zero)]
    pub settle: Option<Duration>,
    /// Concurrent connections [default: 16, or 4 for listings and 4 MiB objects]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=1000))]
    pub clients: Option<u32>,
    /// Small objects that a turn reads or deletes. A sixteenth as many large ones are read [default: 2500]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub objects: Option<u32>,
    /// Do not make the server verify the SHA-256 of uploads
    #[arg(long)]
    pub unsigned_payload: bool,
    /// Leave the objects in the buckets
    #[arg(long)]
    pub keep: bool,
}

#[derive(Args)]
#[command(
    after_help = "Examples:\n  holdfast bench meta /var/tmp --code 4+2 --out report/\n  holdfast bench meta /var/tmp --peer nfs=/mnt/nfs --peer holdfast=./mnt\n  holdfast bench meta /var/tmp --peer holdfast=./mnt --job everyday"
)]
pub struct Meta {
    /// A directory on any filesystem. With --code, a temporary cluster in it is measured too
    pub dir: PathBuf,
    #[command(flatten)]
    pub run: Run,
    #[command(flatten)]
    pub cluster: Temporary,
    /// Add a column for a directory on another mounted filesystem; can be repeated
    #[arg(long = "peer", value_name = "NAME=DIR", value_parser = peer)]
    pub peers: Vec<Named<PathBuf>>,
    /// The local directory in which a peer stores its data. It is evicted from the page cache before cold jobs. Repeat it for each Holdfast node
    #[arg(long, value_name = "NAME=DIR", value_parser = peer)]
    pub peer_data: Vec<Named<PathBuf>>,
    /// Report only create, stat, create-fsync, remove-files, untar, read-tree, find, git-status or remove-tree; can be repeated. `everyday` selects twelve further jobs, which also run by name, such as move-files or cold-grep
    #[arg(long = "job", value_name = "NAME")]
    pub jobs: Vec<String>,
    /// Empty files to create. A fifth as many are written and synced. It also scales the everyday jobs [default: 10000]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub files: Option<u32>,
    /// Files and directories in the archive [default: 8820]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(2..))]
    pub entries: Option<u32>,
    /// Longest wait for background work after a turn, or 0 [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = duration_or_zero)]
    pub settle: Option<Duration>,
}

#[derive(Args)]
#[command(after_help = "Examples:
  holdfast bench sharing /mnt/a /mnt/b --out report/
  holdfast bench sharing disk=/var/tmp holdfast=/mnt/a holdfast=/mnt/b nfs=/mnt/c nfs=/mnt/d")]
pub struct Sharing {
    /// One directory, through two or more mounts. Its files are not touched. To compare filesystems, give the mounts of each a name
    #[arg(value_name = "[NAME=]DIR", required = true, value_parser = mount)]
    pub mounts: Vec<Named<PathBuf>>,
    #[command(flatten)]
    pub run: Run,
    /// Run only this job, such as one-file-regions-1m or one-directory; can be repeated
    #[arg(long = "job", value_name = "NAME")]
    pub jobs: Vec<String>,
    /// Writers on each mount
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = value_parser!(u8).range(1..=64))]
    pub workers: u8,
    /// Length of one turn [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub runtime: Option<Duration>,
    /// The most that one turn writes [default: 4G]
    #[arg(long, value_name = "SIZE", value_parser = file_size)]
    pub size: Option<u64>,
    /// A local data directory of the filesystem's server, so that --settle waits for that server too
    #[arg(long, value_name = "[NAME=]DIR", value_parser = mount)]
    pub server_data: Vec<Named<PathBuf>>,
    /// Longest wait for background work after a turn, or 0 [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = duration_or_zero)]
    pub settle: Option<Duration>,
}

#[derive(Args)]
#[command(after_help = "Example:\n  holdfast bench compare /usr/bin/holdfast target/release/holdfast")]
pub struct Compare {
    /// The reference binary
    pub base: PathBuf,
    /// The binary to judge
    pub head: PathBuf,
    /// Directory for the two temporary clusters
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    pub dir: PathBuf,
    /// Compare only work counters, such as flushes per write. They hold on a busy machine
    #[arg(long, conflicts_with_all = ["jobs", "size", "runtime", "sustain", "settle"])]
    pub counters_only: bool,
    #[command(flatten)]
    pub run: Run,
    #[command(flatten)]
    pub fio: Fio,
    #[command(flatten)]
    pub cluster: Temporary,
}

#[derive(Args)]
pub struct Serve {
    pub backing: PathBuf,
    pub mount: PathBuf,
    #[arg(long)]
    pub fuser: bool,
    #[arg(long)]
    pub volume: Option<Limits>,
}

fn file_size(text: &str) -> Result<u64, String> {
    Some(parse_size(text)?).filter(|bytes| *bytes >= 2 * MIB).ok_or_else(|| "the file needs at least 2M".into())
}

fn duration_or_zero(text: &str) -> Result<Duration, String> {
    if matches!(text.trim(), "0" | "0s" | "0ms") { Ok(Duration::ZERO) } else { duration(text) }
}

/// `NAME=VALUE`, or `VALUE` with an empty name. A name has no slash, so `./a=b` is a path.
fn named<T: FromStr<Err: Display>>(text: &str) -> Result<Named<T>, String> {
    let (name, value) = text.split_once('=').filter(|(name, _)| !name.contains('/')).unwrap_or(("", text));
    Ok(Named { name: name.trim().into(), value: value.parse().map_err(|error: T::Err| error.to_string())? })
}

/// Directories without a name form the column `mounts`.
fn mount(text: &str) -> Result<Named<PathBuf>, String> {
    let Named { name, value } = named(text)?;
    Ok(Named { name: if name.is_empty() { "mounts".into() } else { name }, value })
}

fn peer(text: &str) -> Result<Named<PathBuf>, String> {
    Some(named(text)?).filter(|peer| !peer.name.is_empty()).ok_or_else(|| "write NAME=DIR, such as nfs=/mnt/nfs".into())
}
