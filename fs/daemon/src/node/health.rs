//! What `status` says of the whole cluster: whether it can still lose devices as its codes promise, and whether its metadata can.

use super::LocalNode;
use crate::storage::{mirrors, snapshots};
use holdfast_fs_node::{Fault, Verdict};
use holdfast_meta_server::Status;
use std::time::Duration;

/// So long the device of the metadata's state may take for one call before `status` tells.
pub(super) const STANDS: Duration = Duration::from_secs(3);

/// The faults that this process finds itself.
pub fn health(r: &LocalNode, meta: &Status) -> Verdict {
    let mut verdict = r.mode.redundancy(meta);
    mirrors::reasons(&meta.mirrors).into_iter().for_each(|why| verdict.add(Fault::MetadataAtRisk, why));
    let layout = r.storage.osds.layout();
    for dir in r.osds.metas_gone.lock().iter().filter_map(|place| layout.dirs.get(*place as usize)) {
        let way = "bring it back, or start anew with --meta and another folder in its place";
        verdict.add(Fault::MetadataAtRisk, format!("{} is not there, and is to keep the metadata: {way}", dir.display()));
    }
    if let Some(why) = meta.snapshot.as_ref().and_then(snapshots::reason) {
        verdict.add(Fault::MetadataAtRisk, why);
    }
    if r.storage.unconfirmed.load(std::sync::atomic::Ordering::Acquire) {
        let why = "the metadata is from before (a backup, or a log that may not be the newest): nothing is deleted that it does not know until \
                   `holdfast admin meta confirm`";
        verdict.add(Fault::Unconfirmed, why.into());
    }
    if meta.stands >= STANDS {
        let (home, s) = (layout.home().display(), meta.stands.as_secs());
        let why =
            format!("{home}, which keeps the metadata's state, has not answered for {s} s: sooner or later every change waits for it");
        verdict.add(Fault::MetadataAtRisk, why);
    }
    if let Some(log) = &meta.external
        && let Some(why) = &log.outage
    {
        verdict.add(Fault::Backend { overdue: log.overdue }, why.clone());
    }
    if let Some(why) = &meta.failed {
        verdict.add(Fault::MetadataStopped, format!("metadata: {why}{}", r.way_out.get().map_or("", String::as_str)));
    }
    verdict
}
