//! `holdfast admin …`

use crate::args::Admin;
use anyhow::Context;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::Path;

pub async fn run(command: Admin) -> anyhow::Result<()> {
    match command {
        Admin::Sync { mount } => {
            let mount = holdfast_fs_daemon::admin::on_mount::point_of(&mount).unwrap_or(mount);
            let (mut client, point) = Client::by_mount(&mount).await?;
            push_kernel_pages(&mount)?;
            client.sync(point).await?;
        }
        Admin::Restart(a) => crate::supervision::restart(a).await?,
        Admin::DropCaches { data } => data.connect().await?.call(api::DropCachesRequest {}).await.map(drop)?,
        Admin::Repack { pause: false, resume: false, data } => super::repack::run(data.connect().await?).await?,
        Admin::Repack { resume, data, .. } => super::repack::pause(data.connect().await?, resume).await?,
        Admin::Unreadable { data, json } => super::unreadable::run(data.connect().await?, json).await?,
        Admin::Upgrade { data } => super::upgrade::run(data.target()?).await?,
        Admin::Metrics { data } => {
            let text = data.connect().await?.call(api::GetMetricsRequest {}).await?.text;
            std::io::stdout().write_all(text.as_bytes())?;
        }
    }
    Ok(())
}

/// What the kernel still holds of the mount (dirty pages of shared mappings) goes to the daemon first.
fn push_kernel_pages(mount: &Path) -> anyhow::Result<()> {
    let folder = std::fs::File::open(mount).with_context(|| format!("cannot open {}", mount.display()))?;
    // SAFETY: a plain call on a descriptor that lives for the call.
    if unsafe { libc::syncfs(folder.as_raw_fd()) } != 0 {
        return Err(std::io::Error::last_os_error()).with_context(|| format!("syncfs {}", mount.display()));
    }
    Ok(())
}
