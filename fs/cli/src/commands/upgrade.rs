//! `holdfast admin upgrade`: raises the format level of a running or a stopped cluster.

use crate::args::Target;
use anyhow::ensure;
use holdfast_fs_daemon::admin::client::data_directory;
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::storage::migrate;
use holdfast_fs_daemon::storage::offline::{Upgraded, upgrade_stopped};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_host::lock;

pub async fn run(cluster: Target) -> anyhow::Result<()> {
    // The lock decides, not the cluster id: a copy of a data directory must never lead to the process that serves the original.
    let Upgraded { previous, level, is_one_node } = match cluster.dir().map(data_directory) {
        Some(data) if !lock::is_held(&data) => tokio::task::spawn_blocking(move || upgrade_stopped(&data)).await??,
        Some(data) => upgrade_running(Target::Local(data)).await?,
        None => upgrade_running(cluster).await?,
    };

    match (previous == level, is_one_node) {
        (true, true) if level < FormatLevel::NEWEST => println!("this node is already at format level {level}"),
        (true, _) => println!("the cluster is already at format level {level}"),
        (false, true) => println!("raised the format level of this node from {previous} to {level}; do the same on every other node"),
        (false, false) => println!("raised the format level from {previous} to {level}; older releases can no longer open this cluster"),
    }
    if level < FormatLevel::NEWEST {
        println!("to reach format level {}, run this command again while this release serves the whole cluster", FormatLevel::NEWEST);
    }
    Ok(())
}

async fn upgrade_running(cluster: Target) -> anyhow::Result<Upgraded> {
    let mut client = cluster.connect().await?;
    let status = client.status().await?;
    let (level, newest) = (status["format_level"].as_u64(), status["newest_format_level"].as_u64());

    // The previous release raises its cluster to the level from which this one can take over.
    migrate::refuse_cluster(newest)?;
    ensure!(
        newest >= Some(FormatLevel::NEWEST.0.into()) || level < newest,
        "an older release is serving {cluster}; restart the cluster with this release first; nothing was changed"
    );

    let reply = client.call(api::UpgradeRequest {}).await?;
    Ok(Upgraded { previous: FormatLevel(reply.previous_format_level), level: FormatLevel(reply.format_level), is_one_node: false })
}
