//! Named clusters. Each is a file in `~/.config/holdfast/clusters` with the nodes' addresses and the path of a token.

use super::data_dir::{Addresses, addresses};
use super::settings::{host_name, parse_config};
use anyhow::{Context, anyhow, bail};
use clap::Subcommand;
use holdfast_objstore_host::credentials::decode;
use std::io::Read;
use std::path::{Path, PathBuf};

const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Subcommand)]
pub enum Alias {
    /// Name a cluster, so that `--cluster NAME` finds its nodes and its token. This replaces an alias of the same name
    #[command(after_help = "Example:\n  holdfast alias set prod 10.0.0.1,10.0.0.2 --token-file admin.token")]
    Set {
        /// Letters, digits, hyphens and underscores
        #[arg(value_parser = name)]
        name: String,
        /// Nodes of the cluster
        #[arg(value_name = "HOST[:PORT],...", value_parser = addresses)]
        nodes: Addresses,
        /// An admin token. The alias records the path, so keep the file there
        #[arg(long, value_name = "FILE")]
        token_file: PathBuf,
    },
    /// List the named clusters
    #[command(after_help = "Example:\n  holdfast alias list")]
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Forget a name. The cluster and the token stay as they are
    #[command(after_help = "Example:\n  holdfast alias remove prod")]
    Remove {
        /// A name from `holdfast alias list`
        #[arg(value_parser = name)]
        name: String,
    },
}

/// It has no dot, so it cannot hide an IP address or a full host name.
fn name(text: &str) -> Result<String, &'static str> {
    let is_plain = |name: &String| !name.contains('.') && name.starts_with(|c: char| c.is_ascii_alphabetic());
    host_name(text).ok().filter(is_plain).ok_or("a name starts with a letter, and has only letters, digits, hyphens and underscores")
}

pub fn directory() -> anyhow::Result<PathBuf> {
    let configured = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from).filter(|dir| dir.is_absolute());
    let base = configured.or_else(|| Some(std::env::home_dir()?.join(".config")));
    Ok(base.context("set HOME or XDG_CONFIG_HOME")?.join("holdfast/clusters"))
}

pub fn file(name: &str) -> anyhow::Result<PathBuf> {
    Ok(directory()?.join(format!("{name}.toml")))
}

/// The nodes and the token file, if `text` is an alias.
pub fn find(text: &str) -> anyhow::Result<Option<(Addresses, PathBuf)>> {
    let Some(path) = name(text).ok().and_then(|name| file(&name).ok()).filter(|path| path.exists()) else { return Ok(None) };
    read(&path).map(Some).with_context(|| path.display().to_string())
}

fn read(path: &Path) -> anyhow::Result<(Addresses, PathBuf)> {
    let (mut bytes, mut nodes, mut token_file) = (Vec::new(), None, None);
    std::fs::File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    for (key, values) in parse_config(&decode(&bytes)).map_err(|why| anyhow!(why))? {
        match (key.to_ascii_lowercase().replace('_', "-").as_str(), &values[..]) {
            ("cluster", _) => nodes = Some(addresses(&values.join(",")).map_err(|why| anyhow!(why))?),
            ("token-file", [file]) if !file.is_empty() => token_file = Some(path.with_file_name(file)),
            _ => bail!("cannot use '{key}'; the settings are cluster and one token-file"),
        }
    }
    nodes.zip(token_file).context("set both cluster and token-file")
}
