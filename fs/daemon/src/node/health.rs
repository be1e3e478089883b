//! What `status` says of the whole cluster: whether it can still lose devices as its codes promise, and whether its metadata can.

use super::LocalNode;
use crate::storage::{mirrors, snapshots};
use holdfast_meta_server::Status;
use std::time::Duration;

/// So long the device of the metadata's state may take for one call before `status` tells.
pub(super) const STANDS: Duration = Duration::from_secs(3);

/// `ok`, `degraded` or `failed`, and a sentence for each reason.
pub fn health(r: &LocalNode, meta: &Status) -> (&'static str, Vec<String>) {
    let (mut health, mut reasons) = r.mode.redundancy(meta);
    let copies = mirrors::reasons(&meta.mirrors);
    if !copies.is_empty() && health == "ok" {
        health = "degraded";
    }
    reasons.extend(copies);
    let layout = r.storage.osds.layout();
    for dir in r.osds.metas_gone.lock().iter().filter_map(|place| layout.dirs.get(*place as usize)) {
        let way = "bring it back, or start anew with --meta and another folder in its place";
        reasons.push(format!("{} is not there, and is to keep the metadata: {way}", dir.display()));
        if health == "ok" {
            health = "degraded";
        }
    }
    if let Some(why) = meta.snapshot.as_ref().and_then(snapshots::reason) {
        reasons.push(why);
        if health == "ok" {
            health = "degraded";
        }
    }
    if r.storage.unconfirmed.load(std::sync::atomic::Ordering::Acquire) {
        reasons.push(
            "the metadata is from before (a backup, or a log that may not be the newest): nothing is deleted that it does not know until \
             `holdfast admin meta confirm`"
                .into(),
        );
    }
    if meta.stands >= STANDS {
        let s = meta.stands.as_secs();
        reasons.push(format!(
            "{}, which keeps the metadata's state, has not answered for {s} s: sooner or later every change waits for it",
            layout.home().display()
        ));
        if health == "ok" {
            health = "degraded";
        }
    }
    if let Some(log) = meta.external.as_ref().filter(|log| log.outage.is_some()) {
        health = if log.overdue || health == "failed" { "failed" } else { "degraded" };
        reasons.extend(log.outage.clone());
    }
    if let Some(why) = &meta.failed {
        health = "failed";
        reasons.push(format!("metadata: {why}{}", r.way_out.get().map_or("", String::as_str)));
    }
    (health, reasons)
}
