//! `holdfast admin repack`.

use crate::output::human;
use anyhow::{bail, ensure};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::node::Status;
use serde_json::Value;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(200);
/// A step that has failed is retried within this many polls.
const WAITING_POLLS_MAX: u32 = 150;
const PAUSED: &str = "repacking is paused; continue it with: holdfast admin repack --resume";

pub async fn pause(mut client: Client, resume: bool) -> anyhow::Result<()> {
    client.call(api::PauseRepackingRequest { resume }).await?;
    println!("{}", if resume { "repacking continues in the background" } else { PAUSED });
    Ok(())
}

pub async fn run(mut client: Client) -> anyhow::Result<()> {
    let copied = |status: &Status| status.more["repack"]["copied_bytes"].as_u64().unwrap_or(0);
    let started = client.typed_status().await?;
    ensure!(started.more["store"].is_null(), "this cluster keeps its data in an S3 store, which has no shards to enlarge");
    ensure!(started.more["repack"]["state"] != "paused", PAUSED);
    client.call(api::StartRepackingRequest {}).await?;
    let mut waiting_polls = 0;
    loop {
        let status = client.typed_status().await?;
        if status.term.is_some() && status.term != started.term {
            eprintln!("the leader changed; continuing there");
            return Box::pin(run(client)).await;
        }
        waiting_polls = match status.more["repack"]["state"].as_str() {
            Some("idle") => {
                println!("repacked {}", human(copied(&status).saturating_sub(copied(&started))));
                if !status.verdict.reasons.is_empty() {
                    eprintln!("the cluster is not healthy, and buckets that lack OSDs or space were skipped; see: holdfast status");
                }
                return Ok(());
            }
            Some("paused") => bail!(PAUSED),
            Some("waiting") | None => waiting_polls + 1,
            Some(_) => 0,
        };
        ensure!(waiting_polls < WAITING_POLLS_MAX, "repacking cannot go on now, and will be retried; see: holdfast status");
        tokio::time::sleep(POLL).await;
    }
}

/// The line of `status`, unless repacking is idle.
pub fn progress(repack: &Value) -> Option<String> {
    let state = repack["state"].as_str().filter(|state| *state != "idle")?;
    Some(format!("{state}, {} copied, {} stripes to examine", human(repack["copied_bytes"].as_u64()?), repack["listed_stripes"]))
}
