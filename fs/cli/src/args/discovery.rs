//! Finds the cluster of a command that names none: through the mount of the working directory, or through this host's node.

use super::config::{NODE_CONFIG, normal_key, read_text};
use super::data_dir::cluster_of;
use super::settings::parse_config;
use anyhow::{Context, anyhow, ensure};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::admin::on_mount::point_of;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::{layout, silent};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A disk that has not answered by then is passed over.
const DISK_TIMEOUT: Duration = Duration::from_secs(3);
const MOUNT_TIMEOUT: Duration = Duration::from_secs(15);
const REMEDY: &str = "choose one with --data";

/// A data directory or a mount point.
pub struct Found {
    pub dir: PathBuf,
    /// What has led there, for messages.
    pub origin: &'static str,
}

struct Node {
    dir: PathBuf,
    /// `None` if this user can read none of the node's directories.
    cluster: Option<String>,
}

pub fn find() -> anyhow::Result<Option<Found>> {
    let mount = std::env::current_dir().ok().and_then(|dir| point_of(&dir));
    let node = match read_text(Path::new(NODE_CONFIG)) {
        Err(error) if is_kind(&error, ErrorKind::NotFound) || (mount.is_some() && is_kind(&error, ErrorKind::PermissionDenied)) => None,
        text => Some(text.and_then(|text| node(&text)).with_context(|| format!("cannot find the cluster through {NODE_CONFIG}"))?),
    };
    let by_node = |dir| Found { dir, origin: NODE_CONFIG };
    Ok(match (mount, node) {
        (Some(point), Some(Node { dir, cluster: Some(cluster) })) => {
            let both = format!("the mount {} and the node in {}", point.display(), dir.display());
            let mounted =
                cluster_of_mount(&point).with_context(|| format!("cannot tell whether {both} belong to one cluster; {REMEDY}"))?;
            ensure!(mounted == cluster, "{both} belong to different clusters; {REMEDY}");
            // A remote mount answers only a few commands.
            Some(by_node(dir))
        }
        (Some(dir), _) => Some(Found { dir, origin: "the working directory" }),
        (None, node) => node.map(|node| by_node(node.dir)),
    })
}

fn is_kind(error: &anyhow::Error, kind: ErrorKind) -> bool {
    error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == kind)
}

/// Reads only the directories, so that a mistake in another setting does not lock the operator out.
fn node(text: &str) -> anyhow::Result<Node> {
    let settings = parse_config(text).map_err(anyhow::Error::msg)?;
    let paths = |wanted: &str| {
        let values = settings.iter().filter(|(key, _)| normal_key(key) == wanted).flat_map(|(_, values)| values);
        Vec::from_iter(values.map(|value| Path::new(NODE_CONFIG).with_file_name(value)))
    };
    // Beside `meta`, the directories may be block devices.
    let dirs = Vec::from_iter([paths("meta"), paths("dirs")].concat().into_iter().filter(|dir| !dir.starts_with("/dev")));
    let first = dirs.first().context("the file sets neither dirs nor meta")?.clone();
    let answers = silent::ask(&RealDisk::new(), &dirs, DISK_TIMEOUT, |disk, dir| layout::read(disk, dir).ok().flatten());
    let mut members = Vec::from_iter(answers.into_iter().filter_map(|(dir, file)| Some((dir, file?.cluster))));
    members.sort();
    ensure!(members.windows(2).all(|pair| pair[0].1 == pair[1].1), "its directories belong to different clusters; {REMEDY}");
    Ok(members.into_iter().next().map_or(Node { dir: first, cluster: None }, |(dir, cluster)| Node { dir, cluster: Some(cluster) }))
}

fn cluster_of_mount(point: &Path) -> anyhow::Result<String> {
    let ask = || async { Client::by_data(point).await?.cluster_id().await };
    let bounded = || crate::alone(async { tokio::time::timeout(MOUNT_TIMEOUT, ask()).await.context("the mount does not answer")? });
    // A thread of its own, because the caller may be inside a runtime.
    let answer = std::thread::scope(|scope| scope.spawn(bounded).join()).unwrap_or_else(|_| Err(anyhow!("the question has failed")));
    answer.or_else(|error| cluster_of(point).ok_or(error))
}
