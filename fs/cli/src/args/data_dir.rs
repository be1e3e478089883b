//! How a command finds its cluster: by a data directory, or by the addresses of nodes and an admin token.
//! `discovery` takes over if neither an argument nor a variable names it.
//!
//! The variables are not declared with clap's `env`, because they would then conflict with the arguments that replace them.

use super::UsageError;
use super::discovery;
use super::settings::node_address;
use clap::Args;
use holdfast_fs_daemon::admin::client::{Client, data_directory};
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_host::{layout, silent};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

/// The environment variable that supplies `--data`.
pub const DATA_VARIABLE: &str = "HOLDFAST_DATA";
const CLUSTER_VARIABLE: &str = "HOLDFAST_CLUSTER";
const NO_CLUSTER: &str = "name the cluster: --data DIR on one of its hosts, or --cluster HOST --token-file FILE from anywhere; \
                          HOLDFAST_DATA and HOLDFAST_CLUSTER set a default";

// For commands with other positional arguments.
#[derive(Args)]
pub struct Of {
    /// Any data directory or mount point of the cluster [default: $HOLDFAST_DATA, or found on this host]
    #[arg(long, value_name = "DIR", conflicts_with_all = ["cluster", "token_file"])]
    data: Option<PathBuf>,
    #[command(flatten)]
    remote: RemoteFlags,
}

// For commands without another positional argument.
#[derive(Args)]
pub struct DataDir {
    /// Any data directory or mount point of the cluster [default: $HOLDFAST_DATA, or found on this host]
    #[arg(value_name = "DIR", conflicts_with_all = ["data", "cluster"])]
    dir: Option<PathBuf>,
    /// The same as DIR
    #[arg(long, value_name = "DIR", conflicts_with_all = ["cluster", "token_file"])]
    data: Option<PathBuf>,
    #[command(flatten)]
    remote: RemoteFlags,
}

// For a command that takes a path on a mount.
#[derive(Args)]
pub struct OfMount {
    /// Any data directory or mount point of the cluster [default: the mount of PATH, or $HOLDFAST_DATA]
    #[arg(long, value_name = "DIR", conflicts_with_all = ["cluster", "token_file"])]
    data: Option<PathBuf>,
    #[command(flatten)]
    remote: RemoteFlags,
}

// For commands whose --token-file belongs to another cluster.
#[derive(Args)]
pub struct OfTarget {
    /// Any data directory or mount point of the cluster [default: $HOLDFAST_DATA, or found on this host]
    #[arg(long, value_name = "DIR", conflicts_with_all = ["cluster", "admin_token_file"])]
    data: Option<PathBuf>,
    /// Administer the cluster over the network, through these nodes or by a name from `holdfast alias` [default: $HOLDFAST_CLUSTER]
    #[arg(long, value_name = "HOST[:PORT],...", value_parser = addresses)]
    cluster: Option<Addresses>,
    /// The admin token for --cluster [default: $HOLDFAST_TOKEN, or the file $HOLDFAST_TOKEN_FILE]
    #[arg(long, value_name = "FILE")]
    admin_token_file: Option<PathBuf>,
}

// For commands that need a node's own disks.
#[derive(Args)]
pub struct LocalDir {
    /// Any data directory or mount point of the cluster [default: $HOLDFAST_DATA, or found on this host]
    #[arg(value_name = "DIR", conflicts_with = "data")]
    dir: Option<PathBuf>,
    /// The same as DIR
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

#[derive(Args)]
struct RemoteFlags {
    /// Administer the cluster over the network, through these nodes or by a name from `holdfast alias` [default: $HOLDFAST_CLUSTER]
    #[arg(long, value_name = "HOST[:PORT],...", value_parser = addresses)]
    cluster: Option<Addresses>,
    /// The admin token for --cluster, or - for standard input [default: $HOLDFAST_TOKEN, or the file $HOLDFAST_TOKEN_FILE]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

#[derive(Clone)]
pub struct Addresses {
    pub all: Vec<String>,
    /// As it was typed. It may be an alias.
    text: String,
}

/// The cluster that the arguments and the environment select.
pub enum Target {
    Local(PathBuf),
    Remote { addresses: Addresses, token_file: Option<PathBuf> },
}

/// The cluster of this process's one command.
static SELECTED: OnceLock<Selected> = OnceLock::new();

struct Selected {
    place: String,
    /// The variable, the file or the directory that has led to it, if no argument has.
    origin: Option<&'static str>,
}

/// Names the cluster before a destructive step. A script that names it in its arguments is not told.
pub fn announce_cluster(asks: bool) {
    match SELECTED.get() {
        Some(Selected { place, origin: Some(origin) }) => eprintln!("cluster: {place} (from {origin})"),
        Some(Selected { place, .. }) if asks => eprintln!("cluster: {place}"),
        _ => {}
    }
}

/// The id of the cluster behind a data directory or a local mount. A device that hangs must not delay a remote command for long.
pub(super) fn cluster_of(dir: &Path) -> Option<String> {
    let read = |disk: &RealDisk, dir: &Path| layout::read(disk, &data_directory(dir)).ok().flatten();
    Some(silent::ask(&RealDisk::new(), &[dir.into()], Duration::from_secs(3), read).pop()?.1?.cluster)
}

impl Target {
    pub async fn connect(&self) -> anyhow::Result<Client> {
        let mut client = match self {
            Target::Local(dir) => super::service::connect(dir).await?,
            Target::Remote { addresses, token_file } => Client::by_addresses(addresses.all.clone(), token_file.as_deref()).await?,
        };
        if let Some(dir) = variable(DATA_VARIABLE).map(PathBuf::from)
            && SELECTED.get().is_some_and(|selected| selected.origin == Some(CLUSTER_VARIABLE))
            && cluster_of(&dir) != Some(client.cluster_id().await?)
        {
            let dir = dir.display();
            eprintln!("warning: {CLUSTER_VARIABLE} selects the cluster at {self}, so {DATA_VARIABLE}={dir} is ignored; unset one of them");
        }
        Ok(client)
    }

    pub fn dir(&self) -> Option<&Path> {
        if let Target::Local(dir) = self { Some(dir) } else { None }
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Target::Local(dir) => dir.display().fmt(f),
            Target::Remote { addresses, .. } => f.write_str(&addresses.all.join(",")),
        }
    }
}

impl Of {
    /// The flags as they were given, each after a space, for a command that the user is to run.
    pub fn as_typed(&self) -> String {
        let data = self.data.as_ref().map(|dir| format!(" --data {}", shell_word(dir)));
        let cluster = self.remote.cluster.as_ref().map(|addresses| format!(" --cluster {}", shell_word(&addresses.text)));
        let token = self.remote.token_file.as_ref().map(|file| format!(" --token-file {}", shell_word(file)));
        [data, cluster, token].into_iter().flatten().collect()
    }

    pub fn target(&self) -> anyhow::Result<Target> {
        self.remote.select(self.data.clone())
    }

    pub async fn connect(&self) -> anyhow::Result<Client> {
        self.target()?.connect().await
    }
}

impl OfTarget {
    pub async fn connect(&self) -> anyhow::Result<Client> {
        let remote = RemoteFlags { cluster: self.cluster.clone(), token_file: self.admin_token_file.clone() };
        remote.select(self.data.clone())?.connect().await
    }
}

impl DataDir {
    pub fn target(&self) -> anyhow::Result<Target> {
        self.remote.select(self.dir.clone().or(self.data.clone()))
    }

    pub async fn connect(&self) -> anyhow::Result<Client> {
        self.target()?.connect().await
    }
}

impl OfMount {
    pub fn names_cluster(&self) -> bool {
        self.data.is_some() || self.remote.cluster.is_some() || self.remote.token_file.is_some()
    }

    /// `mount` is the mount point of a node of this host, which comes after the arguments and before the environment.
    pub fn target(&self, mount: Option<&Path>) -> anyhow::Result<Target> {
        let is_remote = self.remote.cluster.is_some() || self.remote.token_file.is_some();
        let dir = self.data.clone().or(mount.filter(|_| !is_remote).map(PathBuf::from));
        match self.remote.select(dir) {
            // This is no usage error, because the path may be the mistake.
            Err(error) if error.is::<UsageError>() => anyhow::bail!("name the cluster with --data, or with --cluster and --token-file"),
            selected => selected,
        }
    }
}

impl LocalDir {
    pub fn path(self) -> anyhow::Result<PathBuf> {
        local(self.dir.or(self.data).or_else(|| variable(DATA_VARIABLE).map(PathBuf::from)))
    }
}

/// Selects the cluster of a command that works only on a data directory. `dir` comes from an argument or from `HOLDFAST_DATA`.
pub fn local(dir: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    let is_default = variable(DATA_VARIABLE).map(PathBuf::from) == dir;
    let names_another = variable(CLUSTER_VARIABLE).is_some();
    let (dir, origin) = match dir {
        Some(dir) => (dir, is_default.then_some(DATA_VARIABLE)),
        None if names_another => anyhow::bail!(UsageError("this command needs --data DIR, because it cannot use HOLDFAST_CLUSTER")),
        None => {
            let found = discovery::find()?.ok_or(UsageError("name a data directory of the cluster with --data DIR"))?;
            (found.dir, Some(found.origin))
        }
    };
    if is_default && names_another {
        eprintln!("warning: this command works on the directory {}, so {CLUSTER_VARIABLE} is ignored", dir.display());
    }
    SELECTED.get_or_init(|| Selected { place: dir.display().to_string(), origin });
    Ok(dir)
}

impl RemoteFlags {
    fn select(&self, dir: Option<PathBuf>) -> anyhow::Result<Target> {
        let (target, origin) = self.choose(dir)?;
        SELECTED.get_or_init(|| Selected { place: target.to_string(), origin });
        Ok(target)
    }

    /// Arguments come first, then `HOLDFAST_CLUSTER`, then `HOLDFAST_DATA`, then what is found on this machine.
    fn choose(&self, dir: Option<PathBuf>) -> anyhow::Result<(Target, Option<&'static str>)> {
        let remote = |typed: Addresses| {
            let (of_alias, token_file) = super::alias::find(&typed.text)?.unzip();
            anyhow::Ok(Target::Remote { addresses: of_alias.unwrap_or(typed), token_file: self.token_file.clone().or(token_file) })
        };
        match (dir, &self.cluster, variable(CLUSTER_VARIABLE)) {
            (Some(dir), ..) if self.token_file.is_some() => {
                anyhow::bail!("--token-file does not apply to the directory {0}; if those are nodes, write --cluster {0}", dir.display())
            }
            (Some(dir), ..) => Ok((Target::Local(dir), None)),
            (None, Some(addresses), _) => Ok((remote(addresses.clone())?, None)),
            (None, None, Some(text)) => {
                let addresses = addresses(&text.to_string_lossy()).map_err(|why| anyhow::anyhow!("{CLUSTER_VARIABLE}: {why}"))?;
                Ok((remote(addresses)?, Some(CLUSTER_VARIABLE)))
            }
            // The local socket would ignore the token's limits.
            (None, None, None) if self.token_file.is_some() => anyhow::bail!("--token-file needs --cluster or {CLUSTER_VARIABLE}"),
            (None, None, None) if let Some(dir) = variable(DATA_VARIABLE) => Ok((Target::Local(dir.into()), Some(DATA_VARIABLE))),
            (None, None, None) => {
                let found = discovery::find()?.ok_or(UsageError(NO_CLUSTER))?;
                Ok((Target::Local(found.dir), Some(found.origin)))
            }
        }
    }
}

/// Commas or spaces separate the addresses.
pub(super) fn addresses(text: &str) -> Result<Addresses, String> {
    let named = text.split([',', ' ', '\t', '\n']).filter(|address| !address.is_empty());
    let addresses: Vec<String> = named.map(node_address).collect::<Result<_, _>>()?;
    if addresses.is_empty() {
        Err("name at least one node, for example 10.0.0.1:7400".into())
    } else {
        Ok(Addresses { all: addresses, text: text.into() })
    }
}

fn variable(name: &str) -> Option<std::ffi::OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}
