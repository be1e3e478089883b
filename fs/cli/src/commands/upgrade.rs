//! `holdfast admin upgrade`: raises the format level of a running or a stopped cluster.

use anyhow::{Context, ensure};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::storage::offline::upgrade_stopped;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_host::lock;
use std::path::{Path, PathBuf};

pub async fn run(data: PathBuf) -> anyhow::Result<()> {
    // The lock decides, not the cluster id: a copy of a data directory must never lead to the process that serves the original.
    let (previous, level) = match lock::is_held(&data) {
        true => upgrade_running(&data).await?,
        false => (tokio::task::spawn_blocking(move || upgrade_stopped(&data)).await??, FormatLevel::NEWEST),
    };
    match previous == level {
        true => println!("the cluster is already at format level {level}"),
        false => println!("raised the format level from {previous} to {level}; older releases can no longer open this cluster"),
    }
    Ok(())
}

/// Returns the levels before and after.
async fn upgrade_running(data: &Path) -> anyhow::Result<(FormatLevel, FormatLevel)> {
    let mut client = Client::by_data(data).await?;
    ensure!(
        client.status().await?["newest_format_level"].as_u64() >= Some(FormatLevel::NEWEST.0.into()),
        "an older release is serving {}; restart the cluster with this release first; nothing was changed",
        data.display()
    );
    let (reply, _) = client.meta("upgrade", 0).await?;
    let level = |field: &str| serde_json::from_value(reply[field].clone()).map(FormatLevel).context("the reply has no format level");
    Ok((level("previous_format_level")?, level("format_level")?))
}
