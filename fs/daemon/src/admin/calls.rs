//! The calls that need the frontends of the process, or the caller. The others are in `node`, beside the code that they use.

use super::access::Caller;
use super::activity::{self, Activity};
use super::methods::Process;
use super::server;
use super::v1::messages::SyncRequest;
use crate::api::{self, Error, Result, rpc};
use crate::frontends::mount::added::{Added, MountCommand};
use crate::frontends::mount::{self, Mount};
use crate::node::buckets::{self, DescribeBucket, DescribeBuckets};
use crate::node::call::{Need, call};
use crate::node::keys::{links, permissions, validity};
use crate::node::member::tokens;
use crate::node::{osds, setting, status};
use crate::storage::cache::{self, CacheCommand};
use crate::storage::osds::{Change, settle};
use holdfast_meta_client::MetaError;
use holdfast_objstore_client::Objects;
use holdfast_objstore_proto::access::KeyValidity;
use holdfast_objstore_proto::cluster::{TokenId, TokenKind};
use holdfast_objstore_proto::meta::Command;
use serde_json::json;
use std::path::PathBuf;
use std::sync::Arc;

call!(api::GetStatusRequest, Process, get_status, |_| Need::ReadCluster.reading());
async fn get_status(_: api::GetStatusRequest, process: &Process) -> Result<api::GetStatusReply> {
    Ok(process.control.status().await.into())
}

call!(api::GetMetricsRequest, Process, get_metrics, |_| Need::ReadCluster.reading());
async fn get_metrics(_: api::GetMetricsRequest, process: &Process) -> Result<api::GetMetricsReply> {
    Ok(api::GetMetricsReply { text: process.control.metrics().await })
}

call!(api::GetActivityRequest, Process, get_activity, |_| Need::ReadCluster.reading());
async fn get_activity(_: api::GetActivityRequest, Process { control, .. }: &Process) -> Result<api::GetActivityReply> {
    Ok(api::GetActivityReply { json: json!(Activity { files: activity::open_files(&control.mounts()), ..control.activity() }).to_string() })
}

call!(api::DropCachesRequest, Process, drop_caches, |_| Need::Full.setting("drop the caches"));
async fn drop_caches(_: api::DropCachesRequest, process: &Process) -> Result<api::Done> {
    process.control.parts().backend.objects.drop_caches();
    process.control.mounts().iter().for_each(|mount| mount.vfs.drop_blocks());
    Ok(api::Done {})
}

rpc!("/holdfast.admin.v1.Admin/Sync", protobuf SyncRequest => protobuf ());
call!(SyncRequest, Process, sync, |_| Need::OWN_MACHINE.reading());
async fn sync(r: SyncRequest, process: &Process) -> Result<()> {
    let mounts = Vec::from_iter(process.control.mounts().into_iter().map(Mount::located));
    let same = mounts.iter().rfind(|mount| r.device.is_some() && mount.view.device == r.device && mount.vfs.is_mounted());
    let point = same.map_or(r.mount, |mount| mount.view.point.clone());
    Ok(mount::sync(mounts, point).await?)
}

rpc!("/holdfast.cluster.v1.Cache/Run", json CacheCommand => json cache::Status);
call!(CacheCommand, Process, use_cache, |_| Need::OWN_MACHINE.reading());
async fn use_cache(command: CacheCommand, process: &Process) -> Result<cache::Status> {
    Ok(command.run(&process.control.parts().backend.objects).await?)
}

rpc!("/holdfast.cluster.v1.Mounts/Run", json MountCommand => json Option<Added>);
call!(MountCommand, Process, change_mounts, |command| match command {
    MountCommand::Add(new) => Need::OWN_MACHINE.changing(format!("mount {:?} on {:?}", new.bucket, new.point)),
    MountCommand::Remove(id) => Need::OWN_MACHINE.changing(format!("end the added mount {id}")),
    MountCommand::Wait(_) => Need::OWN_MACHINE.reading(),
});
async fn change_mounts(command: MountCommand, process: &Process) -> Result<Option<Added>> {
    let control = Arc::clone(&process.control);
    Ok(command.run(process.cluster()?.mounts.clone(), Box::new(|point| Box::pin(server::serve_mount(point, control)))).await?)
}

call!(
    api::ListBucketsRequest,
    Process,
    list_buckets,
    |_| Need::List.reading(),
    filter = |reply, prefix| reply.buckets.retain(|bucket| bucket.name.starts_with(prefix))
);
/// Without a leader, a local caller gets the list from the node's own replica.
async fn list_buckets(_: api::ListBucketsRequest, process: &Process) -> Result<api::ListBucketsReply> {
    let node = &process.cluster()?.node;
    let listed = if matches!(process.caller, Caller::Token(_)) {
        node.call(DescribeBuckets {}).await?
    } else if node.mode.member().is_some_and(|member| member.node.client().has_leader())
        && let Ok(Ok(listed)) = tokio::time::timeout(status::LEADER_TIMEOUT, node.call(DescribeBuckets {})).await
    {
        listed
    } else {
        buckets::list(DescribeBuckets {}, node).await?
    };
    Ok(api::ListBucketsReply { buckets: listed.buckets.into_iter().map(|bucket| with_mount(bucket, process)).collect() })
}

call!(api::GetBucketRequest, Process, get_bucket, |r| Need::read(&r.name).reading());
async fn get_bucket(r: api::GetBucketRequest, process: &Process) -> Result<api::Bucket> {
    Ok(with_mount(process.cluster()?.node.call(DescribeBucket { name: r.name }).await?, process))
}

fn with_mount(bucket: api::Bucket, process: &Process) -> api::Bucket {
    let mount = process.control.mounts().into_iter().find(|mount| mount.bucket == bucket.name && mount.vfs.is_mounted());
    api::Bucket { mount: mount.map(|mount| mount.located().point.display().to_string()), ..bucket }
}

call!(api::DeleteBucketRequest, Process, delete_bucket, |r| Need::change(&r.name).changing(format!("delete the bucket {:?}", r.name)));
async fn delete_bucket(api::DeleteBucketRequest { name }: api::DeleteBucketRequest, process: &Process) -> Result<api::Done> {
    let explain = |error: &MetaError| match error {
        MetaError::NoSuchBucket => format!("there is no bucket {name}"),
        MetaError::BucketInUse => match process.control.mounts().into_iter().find(|m| m.bucket == name && m.vfs.is_mounted()) {
            Some(m) => format!("the bucket {name} is mounted on {}", m.point.display()),
            None => format!("the bucket {name} is in use"),
        },
        MetaError::BucketNotEmpty => {
            format!("the bucket {name} is not empty: delete its objects, unfinished uploads and snapshots first, or pass --recursive")
        }
        other => format!("the bucket {name} could not be deleted: {other}"),
    };
    let cluster = process.cluster()?;
    let deleted = crate::node::unmounted::retry(|| cluster.node.run(Command::DeleteBucket { name: name.clone().into() })).await;
    deleted.map(|()| api::Done {}).map_err(|error| Error::caused_by(&error, explain(&error)))
}

call!(api::SetBucketCodeRequest, Process, set_code, |r| {
    let condition = if r.confirmed { "" } else { ", unless that is risky" };
    Need::Full.setting(format!("set the code of {:?} to {}{condition}", r.name, api::code(&r.code)?))
});
async fn set_code(r: api::SetBucketCodeRequest, process: &Process) -> Result<api::SetBucketCodeReply> {
    let change = setting::ChangeCode { bucket: r.name.clone(), code: api::code(&r.code)?, confirmed: r.confirmed };
    let reply = process.cluster()?.node.call(change).await?;
    // The mounts of other processes follow the cluster map.
    let is_affected = |mount: &Mount| mount.bucket == r.name && mount.vfs.is_mounted();
    futures::future::join_all(process.control.mounts().into_iter().filter(is_affected).map(Mount::reload_code)).await;
    Ok(reply)
}

call!(api::AddOsdRequest, Process, add_osd, |r| Need::OWN_MACHINE.changing(format!("add an OSD in {:?}", r.path)));
async fn add_osd(r: api::AddOsdRequest, process: &Process) -> Result<api::Outcome> {
    process.cluster()?.node.request_change(Change::Add(osd_place(r.path, process).await?, r.format)).await
}

call!(api::ReplaceOsdRequest, Process, replace_osd, |r| match &r.path {
    Some(path) => Need::OWN_MACHINE.changing(format!("replace osd.{} with {path:?}", r.osd)),
    None => Need::Full.changing(format!("erase and rebuild osd.{}", r.osd)),
});
async fn replace_osd(r: api::ReplaceOsdRequest, process: &Process) -> Result<api::Outcome> {
    let place = if let Some(path) = r.path { Some(osd_place(path, process).await?) } else { None };
    process.cluster()?.node.request_change(Change::Replace(osds::osd_id(r.osd)?, place, r.format)).await
}

async fn osd_place(path: String, process: &Process) -> Result<PathBuf> {
    api::require(path.starts_with('/'), "the path of an OSD must be absolute")?;
    let mounts = Vec::from_iter(process.control.mounts().into_iter().map(|mount| mount.located().point));
    Ok(tokio::task::spawn_blocking(move || settle(path.as_ref(), &mounts)).await??)
}

call!(api::CreateClientTokenRequest, Process, create_client_token, |r| tokens::client_policy(r)?, subject = tokens::subject);
/// Only a local caller gets an unscoped token, because its holder can change metadata snapshots.
async fn create_client_token(r: api::CreateClientTokenRequest, process: &Process) -> Result<api::NewToken> {
    let node = &process.cluster()?.node;
    if r.buckets.is_some() || r.read_only || r.lifetime_ms.is_some() || !matches!(process.caller, Caller::Local(_)) {
        return node.call(tokens::CreateScopedToken(r)).await;
    }
    node.member()?.create_token(TokenKind::Client, r.name, Default::default()).await
}

call!(api::RevokeTokenRequest, Process, revoke_token, |r| Need::Revoke(TokenId(r.id)).setting(format!("revoke the token {}", r.id)));
/// A node plugin must not end the mounts of other machines.
async fn revoke_token(r: api::RevokeTokenRequest, process: &Process) -> Result<api::Outcome> {
    use holdfast_fs_node::Change::{ReleaseMountToken, RevokeToken};
    let change = if process.caller.is_mounts_only() { ReleaseMountToken(TokenId(r.id)) } else { RevokeToken(TokenId(r.id)) };
    Ok(api::Outcome { message: process.cluster()?.node.member()?.node.change(change).await? })
}

call!(
    api::CreateKeyRequest,
    Process,
    create_key,
    |r| Need::Full.changing(format!("create the S3 key {:?} with {}", r.name, json!(permissions(r)?))),
    subject = key_id
);
async fn create_key(r: api::CreateKeyRequest, process: &Process) -> Result<api::Key> {
    Ok(process.cluster()?.keyring.create(r.name.clone(), permissions(&r)?, None, KeyValidity::default()).await?)
}

call!(api::ImportKeyRequest, Process, import_key, |r| Need::Full.changing(import_in_words(r)?), subject = imported_id);
async fn import_key(r: api::ImportKeyRequest, process: &Process) -> Result<api::ImportKeyReply> {
    Ok(process.cluster()?.keyring.import(r, KeyValidity::default()).await?)
}

call!(
    api::ImportKeyWithValidityRequest,
    Process,
    import_key_with_validity,
    |r| {
        let validity = validity::in_words(&validity::checked(r.expires_ns, r.disabled));
        Need::Full.changing(import_in_words(&r.key.clone().unwrap_or_default())? + &validity)
    },
    subject = imported_id
);
async fn import_key_with_validity(r: api::ImportKeyWithValidityRequest, process: &Process) -> Result<api::ImportKeyReply> {
    Ok(process.cluster()?.keyring.import(r.key.unwrap_or_default(), validity::checked(r.expires_ns, r.disabled)).await?)
}

/// The id is not logged before it is checked, because the two values may have been swapped.
fn import_in_words(r: &api::ImportKeyRequest) -> Result<String> {
    let (settings, verb) = (r.settings.clone().unwrap_or_default(), if r.dry_run { "check" } else { "create" });
    let policy = if r.policy.is_some() { " and a policy" } else { "" };
    Ok(format!("{verb} the S3 key {:?} with {}{policy}", settings.name, json!(permissions(&settings)?)))
}

fn imported_id(reply: &api::ImportKeyReply) -> String {
    reply.key.as_ref().map(key_id).unwrap_or_default()
}

call!(api::RevealKeysRequest, Process, reveal_keys, |_| Need::Full.setting("export the secrets of all S3 keys"));
async fn reveal_keys(r: api::RevealKeysRequest, process: &Process) -> Result<api::ListKeysReply> {
    let keys = process.cluster()?.keyring.reveal().await?;
    if !r.knows_validity && keys.iter().any(|key| key.expires_ns.is_some() || key.disabled) {
        return Err("some S3 keys expire or are disabled, which this client would not keep; use a newer release".into());
    }
    Ok(api::ListKeysReply { keys })
}

// It needs the rights of a creation, so a token gives a key nothing that it could not give a new one.
call!(api::SetKeyRequest, Process, set_key, |r| Need::Full.changing(change_in_words(r)), subject = key_id);
async fn set_key(r: api::SetKeyRequest, process: &Process) -> Result<api::Key> {
    set_key_validity(api::SetKeyValidityRequest { change: Some(r), ..Default::default() }, process).await
}

call!(
    api::SetKeyValidityRequest,
    Process,
    set_key_validity,
    |r| {
        api::require(r.expires_ns.is_none() || !r.never_expires, "a key either expires or never does")?;
        let ends = validity::in_words(&validity::checked(r.expires_ns, r.disabled == Some(true)));
        let never = if r.never_expires { ", never expires" } else { "" };
        let enabled = if r.disabled == Some(false) { ", enabled" } else { "" };
        Need::Full.changing(format!("{}{ends}{never}{enabled}", change_in_words(&r.change.clone().unwrap_or_default())))
    },
    subject = key_id
);
async fn set_key_validity(r: api::SetKeyValidityRequest, process: &Process) -> Result<api::Key> {
    Ok(process.cluster()?.keyring.set(r).await?)
}

fn change_in_words(r: &api::SetKeyRequest) -> String {
    let policy = if r.policy.is_some() { " and a new policy" } else { "" };
    let mut shown = json!(api::SetKeyRequest { policy: None, ..r.clone() });
    shown.as_object_mut().expect("a message is an object").retain(|field, value| field != "key" && !value.is_null());
    format!("change an S3 key with {shown}{policy}")
}

call!(api::ListKeysRequest, Process, list_keys, |_| Need::ReadCluster.reading());
async fn list_keys(_: api::ListKeysRequest, process: &Process) -> Result<api::ListKeysReply> {
    Ok(api::ListKeysReply { keys: process.cluster()?.keyring.list().await? })
}

// The argument may be a secret that was pasted by mistake, so only the result names the key.
call!(api::DeleteKeyRequest, Process, delete_key, |_| Need::Full.changing("delete an S3 key"), subject = key_id);
async fn delete_key(r: api::DeleteKeyRequest, process: &Process) -> Result<api::Key> {
    Ok(process.cluster()?.keyring.delete(r.key.trim()).await?)
}

call!(api::PlanFolderLinkRequest, Process, plan_link, |r| Need::read(&r.bucket).reading());
async fn plan_link(r: api::PlanFolderLinkRequest, process: &Process) -> Result<api::FolderLinkPlan> {
    process.cluster()?.keyring.plan_link(r).await
}

call!(
    api::CreateFolderLinkRequest,
    Process,
    create_link,
    |r| {
        links::check(r)?;
        Need::Full.changing(format!("create a link to a folder with {}", json!(r)))
    },
    subject = key_id
);
async fn create_link(r: api::CreateFolderLinkRequest, process: &Process) -> Result<api::Key> {
    Ok(process.cluster()?.keyring.create_link(r).await?)
}

fn key_id(key: &api::Key) -> String {
    format!("key {}", key.access_key)
}
