//! `holdfast info` on the leader: what the metadata says about a path, with the names and states of the OSDs and sessions.

use super::buckets::{absent_snapshot, explain, text};
use super::call::{Leader, Need, call};
use super::{LocalNode, Osd, sessions};
use crate::api;
use bytes::Bytes;
use holdfast_meta_client::MetaError;
use holdfast_objstore_client::Objects;
use holdfast_objstore_proto::meta::Kind;
use holdfast_objstore_proto::{OsdId, SessionId};
use std::collections::BTreeSet;

// It shows hosts, disks and other tenants' gateways.
call!(api::GetPathInfoRequest, Leader, describe, |_| Need::ReadCluster.reading());
async fn describe(request: api::GetPathInfoRequest, node: &LocalNode) -> api::Result<api::PathInfo> {
    let leading = node.mode.leading()?;
    let up: BTreeSet<OsdId> = leading.packs.objects.osds().into_iter().filter(|(_, failure)| failure.is_none()).map(|(id, _)| id).collect();
    let (service, asked) = (leading.service.clone(), request.clone());
    let survey = node.data.spawn(async move {
        service.confirm().await?;
        service.path_info(&Bytes::from(asked.bucket), asked.snapshot.as_deref().map(str::as_bytes), &asked.path, up).await
    });
    let info = survey.await?.map_err(|error| match error {
        MetaError::NotFound | MetaError::NotDir | MetaError::Stale => {
            let why = absent_snapshot(&leading.service, &request.bucket, request.snapshot.as_slice());
            api::Kind::NotFound.because(why.unwrap_or(format!("{} has no file or directory /{}", request.bucket, text(&request.path))))
        }
        other => explain(other, &leading.service, &request.bucket, &[]),
    })?;

    let known = node.mode.topology(&leading.service.status(), Some(&leading), true).await.osds;
    let osds = info.osds.iter().map(|(id, used)| {
        let (id, removed) = (id.to_string(), || Osd { state: "removed".into(), ..Osd::default() });
        let Osd { host, path, state, .. } = known.iter().find(|osd| osd.id == id).cloned().unwrap_or_else(removed);
        api::OsdUse { id, host, path, state, shards: used.shards, bytes: used.bytes, missing: used.missing }
    });
    let clients = leading.service.clients();
    let opener = |session: SessionId, path: &[u8]| {
        let client = clients.iter().find(|client| client.session.id == session)?;
        let api::Client { session, kind, host, address, .. } = sessions::describe(node, client);
        Some(api::Opener { session, kind, host, address, path: text(path), raw_path: api::raw(path) })
    };
    let kind = match info.attr.as_ref().map(|attr| attr.kind) {
        None | Some(Kind::Dir) => "directory",
        Some(Kind::File) => "file",
        Some(Kind::Symlink) => "symlink",
        Some(_) => "special",
    };
    let health = match (info.unreadable_stripes, info.degraded_stripes) {
        (0, 0) => "ok",
        (0, _) => "degraded",
        _ => "unreadable",
    };
    Ok(api::PathInfo {
        bucket: request.bucket.clone(),
        snapshot: request.snapshot.clone(),
        path: text(&request.path),
        raw_path: api::raw(&request.path),
        kind: kind.into(),
        bytes: info.bytes,
        files: info.files,
        directories: info.directories,
        partial: info.is_partial,
        health: health.into(),
        degraded_stripes: info.degraded_stripes,
        unreadable_stripes: info.unreadable_stripes,
        spare_shards: info.spare_shards,
        codes: info
            .codes
            .iter()
            .map(|(code, used)| api::CodeUse { code: code.to_string(), stripes: used.stripes, bytes: used.bytes })
            .collect(),
        inline_bytes: info.inline_bytes,
        store_bytes: info.external_bytes,
        osds: osds.collect(),
        open: info.opens.iter().filter_map(|(path, session)| opener(*session, path)).collect(),
        silent: info.silent.iter().filter_map(|session| opener(*session, &request.path)).collect(),
    })
}
