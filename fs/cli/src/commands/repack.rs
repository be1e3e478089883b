//! `holdfast admin repack`.

use crate::output::human;
use anyhow::{bail, ensure};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::node::{Repacking, Status};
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
    let copied = |status: &Status| status.repack.as_ref().map_or(0, |repack| repack.copied_bytes);
    let started = client.typed_status().await?;
    ensure!(started.more["store"].is_null(), "this cluster keeps its data in an S3 store, which has no shards to enlarge");
    ensure!(started.repack.as_ref().is_none_or(|repack| repack.state != "paused"), PAUSED);

    client.call(api::StartRepackingRequest {}).await?;

    let mut waiting_polls = 0;
    loop {
        let status = client.typed_status().await?;
        if status.term.is_some() && status.term != started.term {
            eprintln!("the leader changed; continuing there");
            return Box::pin(run(client)).await;
        }

        waiting_polls = match status.repack.as_ref().map(|repack| repack.state.as_str()) {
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
pub fn progress(Repacking { state, listed_stripes, copied_bytes }: &Repacking) -> Option<String> {
    (state != "idle").then(|| format!("{state}, {} copied, {listed_stripes} stripes to examine", human(*copied_bytes)))
}
