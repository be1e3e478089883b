//! CSI snapshots as snapshots of the volume's bucket. Their id is `BUCKET@NAME`.
//!
//! A snapshot outlives its volume, whose bucket then has another name. The snapshot's name ends in the size that the volume had.

use super::deletion::MARKER;
use super::{Controller, Page, size_as_source};
use crate::cluster::{Admin, without};
use crate::parse::{self, DELETED_SUFFIX, SNAPSHOT_PREFIX};
use crate::server::required;
use crate::{Result, csi};
use holdfast_fs_daemon::api;
use parking_lot::Mutex;
use std::collections::VecDeque;
use tonic::{Code, Status};

const RECENT_MAX: usize = 1024;
const SECOND_NS: i64 = 1_000_000_000;

/// The volumes and names of the latest snapshots. A name that is reused for another volume is refused only while it is here, because a
/// complete check would list every bucket. Such snapshots have different ids, and Kubernetes never reuses a name.
#[derive(Default)]
pub struct Recent(Mutex<VecDeque<(String, String)>>);

impl Recent {
    fn other_volume_with(&self, volume: &str, name: &str) -> Option<String> {
        self.0.lock().iter().rfind(|recent| recent.0 != volume && recent.1 == name).map(|recent| recent.0.clone())
    }

    fn add(&self, volume: &str, name: &str) {
        let mut recent = self.0.lock();
        if recent.len() == RECENT_MAX {
            recent.pop_front();
        }
        recent.push_back((volume.into(), name.into()));
    }
}

impl Controller {
    pub(super) async fn create_snapshot(&self, request: csi::CreateSnapshot) -> Result<csi::OneSnapshot> {
        let name = parse::stored_name(SNAPSHOT_PREFIX, required("name", &request.name)?);
        let volume = self.whole_bucket(required("source volume id", &request.source_volume_id)?)?;
        if let Some(key) = request.parameters.keys().find(|key| !key.contains('/')) {
            return Err(Status::invalid_argument(format!("a VolumeSnapshotClass takes no parameters; remove {key:?}")));
        }

        let _volume = self.volumes.lock(volume).await;
        let mut admin = self.cluster.connect().await?;
        if let Some(other) = self.recent_snapshots.other_volume_with(volume, &name)
            && named(&mut admin, &other, &name).await?.is_some()
        {
            return Err(Status::already_exists(format!("the volume {other} has a snapshot of this name")));
        }

        let bucket = admin.call(api::GetBucketRequest { name: volume.into() }).await?;
        let snapshot = match named(&mut admin, volume, &name).await? {
            Some(snapshot) => snapshot,
            None => {
                let request = api::CreateSnapshotRequest { bucket: volume.into(), name: format!("{name}_{}", size_as_source(&bucket)) };
                let created = without(Code::AlreadyExists, admin.call(request).await)?;
                created.ok_or_else(|| Status::aborted(format!("an earlier call has just created the snapshot {name}")))?
            }
        };

        self.recent_snapshots.add(volume, &name);
        Ok(csi::OneSnapshot { snapshot: Some(describe(&bucket, &snapshot)) })
    }

    pub(super) async fn delete_snapshot(&self, request: csi::Id) -> Result<csi::Empty> {
        let Some((volume, name)) = self.own_snapshot(required("snapshot id", &request.id)?) else { return Ok(csi::Empty {}) };
        let _volume = self.volumes.lock(volume).await;
        let mut admin = self.cluster.connect().await?;
        let [live, deleted] = buckets_of(volume);
        if admin.find(api::DeleteSnapshotRequest { bucket: live, name: name.into() }).await?.is_some() {
            return Ok(csi::Empty {});
        }
        if admin.find(api::GetBucketRequest { name: deleted.clone() }).await?.is_some() {
            admin.find(api::DeleteSnapshotRequest { bucket: deleted.clone(), name: name.into() }).await?;
            self.purge_after_snapshot(&mut admin, &deleted).await?;
        }
        Ok(csi::Empty {})
    }

    pub(super) async fn list_snapshots(&self, request: csi::List) -> Result<csi::Snapshots> {
        let page = Page::of(&request)?;
        let mut admin = self.cluster.connect().await?;
        let mut names = match (request.snapshot_id.as_str(), request.source_volume_id.as_str()) {
            ("", "") => Vec::from_iter(admin.call(api::ListBucketsRequest {}).await?.buckets.into_iter().map(|bucket| bucket.name)),
            ("", volume) => self.whole_bucket(volume).map(buckets_of).map(Vec::from).unwrap_or_default(),
            (id, _) => self.own_snapshot(id).map(|(volume, _)| Vec::from(buckets_of(volume))).unwrap_or_default(),
        };
        names.retain(|name| name.starts_with(&self.options.prefix));
        let mut all = Vec::new();
        for name in names {
            let Some(bucket) = admin.find(api::GetBucketRequest { name }).await? else { continue };
            let snapshots = list(&mut admin, &bucket.name).await?;
            all.extend(snapshots.iter().filter(|snapshot| snapshot.name != MARKER).map(|snapshot| describe(&bucket, snapshot)));
        }
        all.retain(|snapshot| request.snapshot_id.is_empty() || snapshot.snapshot_id == request.snapshot_id);
        let source = self.whole_bucket(&request.source_volume_id).map(parse::created_id).unwrap_or_default();
        all.retain(|snapshot| request.source_volume_id.is_empty() || snapshot.source_volume_id == source);
        let (all, next_token) = page.select(all, |snapshot| &snapshot.snapshot_id);
        Ok(csi::Snapshots { entries: all.into_iter().map(|snapshot| csi::OneSnapshot { snapshot: Some(snapshot) }).collect(), next_token })
    }

    /// The snapshot, with the present name of its bucket.
    pub(super) async fn find_snapshot(&self, admin: &mut Admin, id: &str) -> Result<Option<(String, api::Snapshot)>> {
        let Some((volume, name)) = self.own_snapshot(id) else { return Ok(None) };
        for bucket in buckets_of(volume) {
            if let Some(snapshot) = list(admin, &bucket).await?.into_iter().find(|snapshot| snapshot.name == name) {
                return Ok(Some((bucket, snapshot)));
            }
        }
        Ok(None)
    }

    fn own_snapshot<'a>(&self, id: &'a str) -> Option<(&'a str, &'a str)> {
        parse::snapshot_id(id).filter(|(volume, name)| self.own_volume(volume).is_ok() && *name != MARKER)
    }
}

/// The snapshot with this stored name and any size.
async fn named(admin: &mut Admin, bucket: &str, name: &str) -> Result<Option<api::Snapshot>> {
    Ok(list(admin, bucket).await?.into_iter().find(|snapshot| parse::sized_snapshot(&snapshot.name).0 == name))
}

/// The bucket's name before and after the volume's deletion.
fn buckets_of(volume: &str) -> [String; 2] {
    [volume.into(), format!("{volume}{DELETED_SUFFIX}")]
}

/// Empty if the bucket does not exist.
pub(super) async fn list(admin: &mut Admin, bucket: &str) -> Result<Vec<api::Snapshot>> {
    Ok(admin.find(api::ListSnapshotsRequest { bucket: bucket.into() }).await?.unwrap_or_default().snapshots)
}

/// Kubernetes takes its size as the least size of a claim that restores it. 0 stands for an unknown size.
fn describe(bucket: &api::Bucket, snapshot: &api::Snapshot) -> csi::Snapshot {
    let volume = bucket.name.trim_end_matches(DELETED_SUFFIX);
    let (seconds, nanos) = (snapshot.created_ns.div_euclid(SECOND_NS), snapshot.created_ns.rem_euclid(SECOND_NS) as i32);
    csi::Snapshot {
        size_bytes: parse::sized_snapshot(&snapshot.name).1.unwrap_or(0),
        snapshot_id: format!("{volume}@{}", snapshot.name),
        source_volume_id: parse::created_id(volume),
        creation_time: Some(csi::Timestamp { seconds, nanos }),
        ready_to_use: true,
    }
}
