//! `holdfast key share`: expiring keys for one folder each, and the deletion of those that have ended.
//!
//! A gateway refuses an ended link by itself. The deletion only keeps the list short, and keeps the link from returning with its folder.

use super::{Keyring, NAME_BYTES_MAX, permissions, table, validity};
use crate::api::{self, Kind, Result};
use crate::node::LocalNode;
use crate::node::buckets::explain;
use crate::node::call::{Metadata, internal_call};
use holdfast_meta_client::MetaError;
use holdfast_meta_core::key_validities;
use holdfast_meta_core::limits::KEY_BYTES_MAX;
use holdfast_meta_server::{FoundFolder, Service};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_proto::access::{KeyValidity, SharedFolder};
use holdfast_objstore_proto::meta::Command;
use holdfast_objstore_s3::link_policy;
use std::time::Duration;

const DELETION_INTERVAL: Duration = Duration::from_secs(10);
/// The rows that one step of the deletion reads.
const KEYS_PER_STEP: usize = 64;

impl Keyring {
    pub async fn plan_link(&self, r: api::PlanFolderLinkRequest) -> Result<api::FolderLinkPlan> {
        check_level(&self.node)?;
        self.node.call(CountPrivateFiles { bucket: r.bucket, path: r.path }).await
    }

    pub async fn create_link(&self, r: api::CreateFolderLinkRequest) -> anyhow::Result<api::Key> {
        check_level(&self.node)?;
        let (folder, folder_gid) = self.node.call(FindFolder { bucket: r.bucket.clone(), path: r.path.clone() }).await?;
        let name = if r.name.trim().is_empty() { default_name(&folder) } else { r.name.clone() };
        let policy = link_policy(&folder, r.allows_uploads)
            .map_err(|why| Kind::Refused.because(format!("no policy can name this folder: {why}")))?;

        let settings = api::CreateKeyRequest {
            read_only: !r.allows_uploads,
            buckets: Some(api::BucketNames::default()),
            uid: r.uid,
            gid: r.gid.or(folder_gid.filter(|_| r.allows_uploads)),
            umask: r.umask,
            ..Default::default()
        };
        let expires_ns = r.expires_ns.unwrap_or_else(|| RealClock.wall_ns().saturating_add(r.lifetime_ms.saturating_mul(1_000_000)));
        let validity = KeyValidity { expires_ns: Some(validity::whole_seconds(expires_ns)), is_disabled: false, link: Some(folder) };
        self.create(name, permissions(&settings)?, Some(policy), validity).await
    }
}

fn check_level(node: &LocalNode) -> Result<()> {
    if table::has_validity(node) { Ok(()) } else { Err("a link needs format level 10; run `holdfast admin upgrade` first".into()) }
}

/// The checks that need no metadata.
pub(crate) fn check(r: &api::CreateFolderLinkRequest) -> Result<()> {
    api::require(r.expires_ns.is_some() != (r.lifetime_ms > 0), "a link needs either an expiry or a lifetime")?;
    api::require(r.expires_ns.is_none_or(|end| end > RealClock.wall_ns()), "the link's expiry has passed")?;
    api::require(!r.allows_uploads || r.uid.is_some(), "a link that allows uploads needs a uid, so that quotas apply")?;
    api::require(r.allows_uploads || [r.uid, r.gid, r.umask] == [None; 3], "only a link that allows uploads has an owner or a umask")
}

/// The folder's path, as far as it fits a key's name.
fn default_name(folder: &SharedFolder) -> String {
    let path = format!("{}/{}", folder.bucket_name, folder.prefix).replace(char::is_control, "\u{fffd}");
    path[..path.floor_char_boundary(NAME_BYTES_MAX)].into()
}

/// Other rights or another secret would not match the policy, or the link that its holder has.
pub(super) fn check_change(request: &api::SetKeyValidityRequest) -> Result<()> {
    let has_rights =
        request.change.as_ref().is_some_and(|change| *change != api::SetKeyRequest { key: change.key.clone(), ..Default::default() });
    api::require(!has_rights, "this key is a link, which can only get another expiry, or be disabled or enabled; create a new link")?;
    api::require(!request.never_expires, "a link must expire")
}

pub(super) fn describe(folder: &SharedFolder, is_read_only: bool) -> api::FolderLink {
    api::FolderLink { bucket: folder.bucket_name.clone(), prefix: folder.prefix.clone(), allows_uploads: !is_read_only }
}

async fn find(service: &Service, bucket: &str, path: &str) -> Result<FoundFolder> {
    api::require(path.len() < KEY_BYTES_MAX - 1, "the folder's path is too long for S3")?;
    let path_shown = path.trim_end_matches('/');
    service.find_folder(bucket, path).await.map_err(|error| match error {
        MetaError::NotFound | MetaError::Stale | MetaError::NameTooLong => {
            Kind::NotFound.because(format!("{bucket} has no folder {path_shown:?}"))
        }
        MetaError::NotDir => Kind::Refused.because(format!("{path_shown:?} is not a folder, or lies behind a symbolic link")),
        other => explain(other, service, bucket, &[]),
    })
}

internal_call!(
    /// Also replies with the folder's group.
    FindFolder { bucket: String, path: String } => postcard (SharedFolder, Option<u32>), Metadata, find_for_link
);
async fn find_for_link(r: FindFolder, service: &Service) -> Result<(SharedFolder, Option<u32>)> {
    let found = find(service, &r.bucket, &r.path).await?;
    Ok((found.folder, found.gid))
}

internal_call!(CountPrivateFiles { bucket: String, path: String } => postcard api::FolderLinkPlan, Metadata, count_private);
async fn count_private(r: CountPrivateFiles, service: &Service) -> Result<api::FolderLinkPlan> {
    let found = find(service, &r.bucket, &r.path).await?;
    let count = service.count_private_files(&found).await?;
    Ok(api::FolderLinkPlan { files: count.files, private_files: count.private, partial: count.is_partial })
}

/// Runs on every node, and acts on the leader.
pub(in crate::node) async fn delete_ended(node: &LocalNode) {
    loop {
        tokio::time::sleep(DELETION_INTERVAL).await;
        let Ok(leading) = node.mode.leading() else { continue };
        if let Err(error) = delete_ended_now(&leading.service).await {
            tracing::debug!("ended links are deleted later: {error}");
        }
    }
}

async fn delete_ended_now(service: &Service) -> Result<(), MetaError> {
    let mut after = String::new();
    loop {
        let keys = service.read(|kv| key_validities(kv, &after, KEYS_PER_STEP))?;
        let Some((last, _)) = keys.last() else { return Ok(()) };
        after.clone_from(last);

        for (id, validity) in keys {
            let Some(folder) = &validity.link else { continue };
            let why = if validity.expires_ns.is_some_and(|end| end <= RealClock.wall_ns()) {
                "it has expired"
            } else if !service.has_folder(folder)? {
                "its folder was moved or deleted"
            } else {
                continue;
            };
            service.propose(Command::DeleteAccessKey { id: id.clone() }).await?;
            tracing::info!("deleted the link {id}, because {why}");
        }
        tokio::task::yield_now().await;
    }
}
