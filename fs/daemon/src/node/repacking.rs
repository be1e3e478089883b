//! The calls of `holdfast admin repack`, and repacking's part of `status`.

use super::call::{Metadata, Need, call};
use crate::api::{self, Result};
use holdfast_meta_server::{RepackStatus, Service};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

call!(api::StartRepackingRequest, Metadata, start, |_| Need::Full.setting("start repacking"));
async fn start(_: api::StartRepackingRequest, service: &Arc<Service>) -> Result<api::Done> {
    service.repack_now()?;
    Ok(api::Done {})
}

call!(api::PauseRepackingRequest, Metadata, pause, |r| Need::Full.setting(if r.resume { "resume repacking" } else { "pause repacking" }));
async fn pause(r: api::PauseRepackingRequest, service: &Arc<Service>) -> Result<api::Done> {
    service.set_repacking_paused(!r.resume).await?;
    Ok(api::Done {})
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Repacking {
    pub state: String,
    pub listed_stripes: u64,
    pub copied_bytes: u64,
}

pub(super) fn describe(status: RepackStatus) -> Repacking {
    let state = match status {
        RepackStatus { is_paused: true, .. } => "paused",
        RepackStatus { is_blocked: true, is_running: true, .. } => "waiting",
        RepackStatus { is_listing: true, .. } => "listing",
        RepackStatus { is_running: true, .. } => "copying",
        _ => "idle",
    };
    Repacking { state: state.into(), listed_stripes: status.listed_stripes, copied_bytes: status.copied_bytes }
}
