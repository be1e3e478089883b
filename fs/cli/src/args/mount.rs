//! The arguments of `holdfast mount`.

use super::settings::{Source, source};
use super::{Limit, address, default_memory, memory, outage_limit};
use clap::Args;
use holdfast_fs_daemon::settings::secrets::has_token;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

#[derive(Args)]
#[command(
    after_help = "Examples:\n  holdfast mount ./data ./scratch --bucket scratch --background\n  holdfast mount a:7400,b:7400,c:7400/shared ./mnt --token-file client.token"
)]
pub struct Mount {
    /// A data directory of a running `holdfast up`. With --token-file: node addresses separated by commas, a slash, and the bucket.
    /// A directory may follow, as for --subdir. One reachable node is enough, and the default port is 7400
    #[arg(value_name = "DATA_DIR|NODES/BUCKET")]
    pub source: String,
    /// An existing directory
    #[arg(value_name = "DIR")]
    pub mount: PathBuf,
    /// The bucket to mount from a data directory. A bucket that was created over S3 mounts read-only
    #[arg(long, value_name = "NAME", default_value = "home", conflicts_with = "token_file")]
    pub bucket: String,
    /// Mount this directory of the bucket instead of its root. It is no security boundary
    #[arg(long, value_name = "PATH", value_parser = subdir)]
    pub subdir: Option<String>,
    /// Mount this snapshot read-only instead of the bucket. Its files have the inode numbers that they have in the bucket
    #[arg(long, value_name = "NAME", value_parser = snapshot)]
    pub snapshot: Option<String>,
    /// Mount options, as for `holdfast up`
    #[arg(short = 'o', long = "options", value_name = "OPTIONS")]
    pub options: Vec<String>,
    /// Return once the filesystem is mounted. `umount DIR` or `fusermount3 -u DIR` ends it
    #[arg(long)]
    pub background: bool,
    /// Read flags from a TOML file, with `source` and `mount` for the arguments. The command line takes precedence
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Check the settings and print them, without mounting
    #[arg(long)]
    pub check: bool,
    /// The output of `holdfast token create --client` [default: $HOLDFAST_TOKEN, or the file $HOLDFAST_TOKEN_FILE]
    #[arg(long, value_name = "FILE", help_heading = "Remote mount")]
    pub token_file: Option<PathBuf>,
    /// Memory for dirty data, read-ahead and caches, at least 64M. The default is at most half of the cgroup's memory limit
    #[arg(long, value_name = "SIZE", default_value = default_memory(), value_parser = memory)]
    #[arg(requires = token_argument(), conflicts_with = "bucket", help_heading = "Remote mount")]
    pub memory: u64,
    /// Size the sets of threads and the windows for this many cores, up to 64 [default: the available cores, at most 32]
    #[arg(long, value_name = "COUNT", env = "HOLDFAST_THREADS", hide_env_values = true, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub threads: Option<u8>,
    /// Serve a status page, /metrics, /healthz and /readyz over plain HTTP, without authentication. A port alone listens on 127.0.0.1
    #[arg(long, value_name = "[ADDRESS:]PORT", value_parser = address)]
    #[arg(requires = token_argument(), conflicts_with = "bucket", help_heading = "Remote mount")]
    pub metrics: Option<SocketAddr>,
    /// Append the log to this file [default: standard error; with --background, syslog]
    #[arg(long, value_name = "FILE")]
    #[arg(requires = token_argument(), conflicts_with = "bucket", help_heading = "Remote mount")]
    pub log_file: Option<PathBuf>,
    /// Fail a call with EIO after it has waited this long for OSDs, a leader, etcd or the store, from 3s to 24h. The mount keeps its
    /// written data [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = outage_limit)]
    #[arg(requires = token_argument(), conflicts_with = "bucket", help_heading = "Remote mount")]
    pub outage_timeout: Option<Limit>,
    #[command(flatten)]
    pub store: super::store::StoreFlags,
    #[command(flatten)]
    pub cache: super::cache::CacheFlags,
    #[command(flatten)]
    pub disk_keys: super::disk_keys::DiskKeyFlags,
    #[command(flatten)]
    pub supervision: super::SuperviseFlags,
    /// Set by the mount helper: the source that mount(8) expects in the mount table.
    #[arg(skip)]
    pub label: Option<String>,
}

/// The path travels as a mount option.
fn subdir(path: &str) -> Result<String, String> {
    if path.contains(',') {
        return Err("the path cannot contain a comma".into());
    }
    holdfast_fs_fuse::parse_options(&format!("subdir={path}")).map(|_| path.into())
}

/// The name travels as a mount option.
fn snapshot(name: &str) -> Result<String, String> {
    let name = super::snapshot::name(name)?;
    if name.contains(',') { Err("a snapshot with a comma in its name cannot be mounted".into()) } else { Ok(name) }
}

/// What the flags of a remote mount require. With a token in the environment, that is an argument which is always present.
fn token_argument() -> &'static str {
    if has_token() { "source" } else { "token_file" }
}

impl Mount {
    fn has_remote_flags(&self) -> bool {
        self.metrics.is_some() || self.log_file.is_some() || self.outage_timeout.is_some() || memory(default_memory()) != Ok(self.memory)
    }

    fn checked(&self, source: Source) -> Result<Source, String> {
        match &source.subdir {
            Some(_) if self.subdir.is_some() => Err(format!("{} already names a directory; leave out --subdir", self.source)),
            Some(path) => subdir(path).map(|_| source.clone()).map_err(|why| format!("{}: {why}", self.source)),
            None => Ok(source),
        }
    }

    /// The nodes and the token file of a remote mount. The token decides, because `a/b` can also be a directory.
    pub fn remote(&self) -> Result<Option<(Source, Option<PathBuf>)>, String> {
        match (&self.token_file, source(&self.source)) {
            (Some(token), Ok(source)) => Ok(Some((self.checked(source)?, Some(token.clone())))),
            (Some(_), Err(why)) => Err(format!("{}: {why}; a data directory needs no --token-file", self.source)),
            (None, Ok(source)) if has_token() && !Path::new(&self.source).exists() => Ok(Some((self.checked(source)?, None))),
            (None, Ok(_)) if !Path::new(&self.source).exists() => {
                Err(format!("{} is not a directory, and a remote mount needs --token-file", self.source))
            }
            (None, _) if self.has_remote_flags() => {
                Err(format!("{} is a data directory, which takes no flags of a remote mount", self.source))
            }
            (None, _) => Ok(None),
        }
    }
}
