//! Finds the cluster of a command that names none: through the mount of the working directory, or through this host's service.

use super::config::NODE_CONFIG;
use super::data_dir::cluster_of;
use super::service::{ARGUMENTS_FILE, Service, clusters_in, is_kind};
use anyhow::{Context, anyhow, ensure};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::admin::on_mount::point_of;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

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
    let node = match Service::of_settings_file().and_then(|service| service.map(node).transpose()) {
        Err(error) if mount.is_some() && is_kind(&error, ErrorKind::PermissionDenied) => None,
        found => found.with_context(|| format!("cannot find the cluster through {NODE_CONFIG}"))?,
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
        (None, Some(node)) => Some(by_node(node.dir)),
        (None, None) => by_arguments()?,
    })
}

fn node(service: Service) -> anyhow::Result<Node> {
    let dirs = service.paths.directories;
    let members = clusters_in(&dirs);
    ensure!(members.windows(2).all(|pair| pair[0].1 == pair[1].1), "its directories belong to different clusters; {REMEDY}");

    let first = members.into_iter().next().map(|(dir, cluster)| Node { dir, cluster: Some(cluster) });
    Ok(first.unwrap_or_else(|| Node { dir: dirs[0].clone(), cluster: None }))
}

/// A unit that was configured without `holdfast init` has its directories in its arguments.
fn by_arguments() -> anyhow::Result<Option<Found>> {
    let found = Service::of_arguments_file().and_then(|service| service.map(node).transpose());
    let found = found.with_context(|| format!("cannot find the cluster through {ARGUMENTS_FILE}; {REMEDY}"))?;
    Ok(found.map(|node| Found { dir: node.dir, origin: ARGUMENTS_FILE }))
}

fn cluster_of_mount(point: &Path) -> anyhow::Result<String> {
    let ask = || async { Client::by_data(point).await?.cluster_id().await };
    let bounded = || crate::alone(async { tokio::time::timeout(MOUNT_TIMEOUT, ask()).await.context("the mount does not answer")? });
    // A thread of its own, because the caller may be inside a runtime.
    let answer = std::thread::scope(|scope| scope.spawn(bounded).join()).unwrap_or_else(|_| Err(anyhow!("the question has failed")));
    answer.or_else(|error| cluster_of(point).ok_or(error))
}
