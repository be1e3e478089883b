//! The arguments of `holdfast init` and `holdfast join`, which are the flags of `up`.

use super::Up;
use super::data_dir::{Addresses, addresses};
use clap::{Arg, Args};

pub const INIT_HELP: &str = "Examples:\n  holdfast init /mnt/disk{1..6}/holdfast --mount /srv/files --s3 9000\n  holdfast init \
                             /mnt/disk{1,2}/holdfast --listen 10.0.0.1\n\nRun it as root. It also takes the other flags of `holdfast up`, \
                             and writes them to /etc/holdfast/node.toml. With --listen, it sets up the unit holdfast-node for the first of \
                             several hosts. Otherwise it sets up the unit holdfast, which can mount.";
pub const JOIN_HELP: &str = "Example:\n  holdfast join 10.0.0.1 /mnt/disk{1,2}/holdfast --listen 10.0.0.2 \\\n    --token-file node.token\n\n\
                             Run it as root. It also takes the other flags of `holdfast up`, and writes them to /etc/holdfast/node.toml \
                             for the unit holdfast-node. The token is not stored.";

/// The flags that the help shows.
const COMMON_FLAGS: [&str; 11] =
    ["listen", "advertise", "host", "zone", "token_file", "s3", "metrics", "meta_backup_dir", "disk_key_file", "config", "check"];

#[derive(Args)]
pub struct Join {
    /// Nodes of the cluster as HOST[:PORT], separated by commas. The default port is 7400
    #[arg(value_name = "NODES", value_parser = addresses)]
    pub nodes: Addresses,
    #[command(flatten)]
    pub flags: Up,
}

pub fn shorten_init(arg: Arg) -> Arg {
    if matches!(arg.get_id().as_str(), "mount" | "code") { arg } else { shorten(arg) }
}

pub fn shorten_join(arg: Arg) -> Arg {
    if arg.get_id() == "listen" { shorten(arg).required(true) } else { shorten(arg) }
}

fn shorten(arg: Arg) -> Arg {
    if arg.get_id() == "listen" {
        return arg.help("An address of this host that the other nodes and the mounts reach. The default port is 7400");
    }
    let is_common = arg.is_positional() || COMMON_FLAGS.contains(&arg.get_id().as_str());
    arg.hide(!is_common)
}
