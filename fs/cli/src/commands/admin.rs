//! `holdfast admin …`

use crate::args::Admin;
use holdfast_fs_daemon::api;
use std::io::Write;

pub async fn run(command: Admin) -> anyhow::Result<()> {
    match command {
        Admin::Sync { mount } => super::sync::run(&mount).await?,
        Admin::Restart(a) => crate::supervision::restart(a).await?,
        Admin::DropCaches { data } => data.connect().await?.call(api::DropCachesRequest {}).await.map(drop)?,
        Admin::Repack { pause: false, resume: false, data } => super::repack::run(data.connect().await?).await?,
        Admin::Repack { resume, data, .. } => super::repack::pause(data.connect().await?, resume).await?,
        Admin::Unreadable { data, json } => super::unreadable::run(data.connect().await?, json).await?,
        Admin::Upgrade { data } => super::upgrade::run(data.target()?).await?,
        Admin::RecordService => super::setup::record::of_existing_service()?,
        Admin::Metrics { data } => {
            let text = data.connect().await?.call(api::GetMetricsRequest {}).await?.text;
            std::io::stdout().write_all(text.as_bytes())?;
        }
    }
    Ok(())
}
