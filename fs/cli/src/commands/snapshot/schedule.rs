//! Changes a snapshot schedule: what the durations mean, and which snapshots the new retention deletes.

use super::{list, time};
use crate::args::Removal;
use crate::args::duration::{Period, counted, in_words};
use crate::args::snapshot::OfBucket;
use crate::prompt::Asking;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api::{self, milliseconds};
use holdfast_meta_server::SCHEDULED_SNAPSHOTS_MAX;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use std::time::Duration;

/// The schedules afterwards, or `None` after a dry run.
pub async fn change(
    client: &mut Client,
    of: &OfBucket,
    every: Period,
    keep: Option<Period>,
    removal: Removal,
) -> anyhow::Result<Option<api::ListSchedulesReply>> {
    let asking = Asking::only_if(!removal.yes);
    let every = asking.duration("--every", every)?;
    let keep = keep.map(|keep| asking.duration("--keep", keep.of_schedule(every, "snapshot"))).transpose()?;

    let mut losses = Vec::new();
    if let Some(keep) = keep.filter(|keep| *keep >= every) {
        // Otherwise the leader refuses it.
        let is_too_long = removal.dry_run && count(every, keep) as u64 > SCHEDULED_SNAPSHOTS_MAX;
        anyhow::ensure!(
            !is_too_long,
            "a schedule keeps at most {SCHEDULED_SNAPSHOTS_MAX} snapshots; add one with a longer interval instead"
        );
        eprintln!("a snapshot every {}, each kept for {}: {} in all", in_words(every), in_words(keep), count(every, keep));
        losses = describe_losses(client, of, every, keep).await?;
    }

    if !removal.dry_run && !removal.may_ask() {
        losses.iter().take(1).for_each(|summary| eprintln!("warning: {summary}"));
    }
    if !removal.permits("shorten the retention", async || Ok(losses)).await? {
        return Ok(None);
    }

    let request = api::SetScheduleRequest { bucket: of.bucket.clone(), every_ms: milliseconds(every), keep_ms: keep.map(milliseconds) };
    client.call(request).await.map(Some)
}

fn count(every: Duration, keep: Duration) -> usize {
    keep.as_nanos().div_ceil(every.as_nanos()) as usize
}

/// A summary, followed by the snapshots. Empty unless the retention becomes shorter and deletes some.
async fn describe_losses(client: &mut Client, of: &OfBucket, every: Duration, keep: Duration) -> anyhow::Result<Vec<String>> {
    let (every_s, keep_s) = (every.as_secs() as i64, keep.as_secs() as i64);
    let schedules = client.call(api::ListSchedulesRequest { bucket: of.bucket.clone() }).await?.schedules;
    if schedules.iter().any(|old| old.every_s == every_s && old.keep_s <= keep_s) {
        return Ok(Vec::new());
    }
    let mut own = list(client, &of.bucket).await?;
    own.retain(|snapshot| snapshot.every_s == Some(every_s));
    // The next snapshot takes one of the places, and expiry then goes by the end of its interval.
    let (surplus, every_ns) = (own.len().saturating_sub(count(every, keep) - 1), every.as_nanos() as u64);
    let horizon_ns = (RealClock.wall_ns() / every_ns + 2) * every_ns;
    let is_old = |snapshot: &&api::Snapshot| u128::from(horizon_ns.saturating_sub(snapshot.created_ns.unsigned_abs())) >= keep.as_nanos();
    let line = |snapshot: &api::Snapshot| format!("  {}, taken {}", snapshot.name, time(snapshot.created_ns));
    let mut lines = Vec::from_iter(own[..surplus].iter().filter(is_old).map(line));
    if !lines.is_empty() {
        let all = counted(own.len() as u64, "snapshot");
        lines.insert(0, format!("this retention deletes {} of the schedule's {all} as soon as the next one is taken", lines.len()));
    }
    Ok(lines)
}
