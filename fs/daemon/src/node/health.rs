//! What `status` says of the whole cluster: whether it can still lose devices as its codes promise, and whether its metadata can.

use super::LocalNode;
use crate::storage::mirrors;
use holdfast_fs_node::Condition;
use holdfast_fs_node::osds::{STANDS, growth};
use holdfast_meta_server::Status;

/// The faults that this process finds itself.
pub fn conditions(r: &LocalNode, meta: &Status) -> Vec<Condition> {
    let (mut found, layout) = (r.mode.redundancy(meta), r.storage.osds.layout());
    found.extend(mirrors::reasons(&meta.mirrors));
    let codes = meta.buckets.iter().map(|(bucket, _)| bucket.code).chain([r.mode.code()]);
    found.extend(r.mode.metadata().and_then(|service| growth::metadata_risk(&layout, &service.local_copies(), codes)));
    for dir in r.osds.metas_gone.lock().iter().filter_map(|place| layout.dirs.get(*place as usize)) {
        found.push(Condition::MetadataDirectoryMissing(dir.display().to_string()));
    }
    if let Some(image) = meta.snapshot.as_ref().filter(|image| !image.covers) {
        found.push(Condition::MetadataImageOld(image.why.as_ref().map_or(String::new(), |why| format!(" ({why})"))));
    }
    found.extend(r.storage.unconfirmed.load(std::sync::atomic::Ordering::Acquire).then_some(Condition::MetadataUnconfirmed()));
    found.extend(
        (meta.stands >= STANDS).then(|| Condition::MetadataDeviceHangs(layout.home().display().to_string(), meta.stands.as_secs())),
    );
    if let Some(log) = &meta.external {
        found.extend(log.outage.clone().map(if log.overdue { Condition::BackendOverdue } else { Condition::BackendUnavailable }));
    }
    found.extend(meta.failed.as_ref().map(|why| Condition::MetadataFailed(format!("{why}{}", remedy(r)))));
    found.extend(super::status::workers::panics(r, meta));
    found
}

/// What the operator does once the local metadata has failed. It starts with a separator, or is empty.
pub fn remedy(r: &LocalNode) -> String {
    let layout = r.storage.osds.layout();
    let restart =
        (layout.is_replicated() && layout.backends.etcd.is_none()).then(|| format!("; {}", crate::storage::lost_replica::RESTART));
    r.way_out.get().cloned().or(restart).unwrap_or_default()
}
