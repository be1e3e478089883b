//! `admin clients`, `admin locks` and `admin evict`. They run where the metadata service runs.

use super::LocalNode;
use super::buckets::text;
use super::call::{Leader, Need, call};
use super::member::describe_scope;
use crate::api::{self, Result, milliseconds};
use holdfast_meta_client::MetaError;
use holdfast_meta_client::locks::{LockClass, LockMode, OFFSET_MAX};
use holdfast_meta_server::{ClientStatus, LockStatus, Release};
use holdfast_objstore_proto::{InodeId, SessionId};
use holdfast_objstore_rpc::Peer;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The limit on each of the listed holders, waiters and recalls.
const ROWS_MAX: usize = 1000;
/// More than any screen shows.
const CONTENDED_MAX: usize = 100;
const RECALL_OVERDUE: Duration = Duration::from_secs(1);
/// The operator often asks because a mount is silent.
const LOCK_REPORT_WAIT: Duration = Duration::from_secs(1);
const EVICTION_WAIT: Duration = Duration::from_secs(2);

call!(api::ListClientsRequest, Leader, clients, |_| Need::ReadCluster.reading());
async fn clients(_: api::ListClientsRequest, node: &LocalNode) -> Result<api::ListClientsReply> {
    let clients = node.mode.leading()?.service.clients_with_rates().await;
    Ok(super::busiest::reply(&clients, clients.iter().map(|client| describe(node, client)).collect()))
}

call!(api::EvictClientRequest, Leader, evict, |r| Need::Full.setting(format!("evict session.{}", r.session)));
async fn evict(r: api::EvictClientRequest, node: &LocalNode) -> Result<api::EvictClientReply> {
    let release = if r.now { Release::Now } else { Release::AfterLease };
    match node.mode.leading()?.service.evict(SessionId(r.session), release, EVICTION_WAIT).await {
        Ok(released) => Ok(api::EvictClientReply { released }),
        Err(MetaError::NotFound) => Ok(api::EvictClientReply { released: true }),
        Err(e) => Err(api::Error::caused_by(&e, format!("the eviction may be incomplete ({e}); run the command again"))),
    }
}

pub(super) fn describe(node: &LocalNode, client: &ClientStatus) -> api::Client {
    let (session, member) = (&client.session, node.mode.member());
    let map = member.map(|member| member.map());
    let (host, token) = match session.owner {
        Some(Peer::Client(token) | Peer::Scoped(token)) => (client.host.clone(), Some(token)),
        Some(Peer::Node(id)) => (map.as_ref().and_then(|map| Some(map.nodes.get(&id)?.host.clone())), None),
        None => (member.map(|member| member.host.clone()).or_else(crate::hostname), None),
    };
    let entry = token.and_then(|token| map.as_ref()?.tokens.get(&token));
    let release = session.caller.as_ref().map(|caller| &caller.release);

    api::Client {
        session: session.id.to_string(),
        host,
        address: session.caller.as_ref().and_then(|caller| caller.address.clone()),
        token: token.map(|token| token.0),
        token_name: entry.map(|entry| entry.name.clone()),
        scope: entry.and_then(describe_scope),
        release: release.map(|release| release.short_name().into()),
        version: release.map(|release| release.version().number.into()),
        commit: release.and_then(|release| release.version().commit).map(String::from),
        protocol: release.map(|release| release.newest_protocol.0.into()),
        kind: session.client.clone(),
        caching: session.caching,
        state: match (client.is_ending, session.is_lingering) {
            (true, _) => "ending",
            (false, true) => "lingering",
            (false, false) => "active",
        }
        .into(),
        bucket: client.bucket.as_deref().map(text),
        last_contact_ms: client.silence.map(|(silence, _)| milliseconds(silence)),
        lease_ms: client.silence.map(|(_, length)| milliseconds(length)),
        delegations: session.grants as u64,
        open: session.open as u64,
        locks: client.locks as u64,
        calls_per_s: client.calls_per_s,
        read_bytes_per_s: client.rate.map(|rate| rate.read),
        written_bytes_per_s: client.rate.map(|rate| rate.written),
    }
}

call!(api::ListLocksRequest, Leader, locks, |_| Need::ReadCluster.reading());
async fn locks(_: api::ListLocksRequest, node: &LocalNode) -> Result<api::ListLocksReply> {
    let service = node.mode.leading()?.service.clone();
    service.refresh_locks(LOCK_REPORT_WAIT).await;
    let ((locks, total), recalls) = (service.locks(ROWS_MAX), service.overdue_recalls(RECALL_OVERDUE));
    let (omitted, recalls) = (total - locks.len() + recalls.len().saturating_sub(ROWS_MAX), &recalls[..recalls.len().min(ROWS_MAX)]);

    let clients = BTreeMap::from_iter(service.clients().iter().map(|client| (client.session.id, describe(node, client))));
    let inodes = BTreeSet::from_iter(locks.iter().map(|entry| entry.lock.owner.ino).chain(recalls.iter().map(|recall| recall.ino)));
    let places = tokio::task::spawn_blocking(move || service.locate(&inodes)).await;
    let places = places?.map_err(|e| format!("cannot read the metadata: {e}"))?;

    // Locks and recalls name their session and their file by the same fields.
    let subject = |session: SessionId, ino: InodeId| {
        let api::Client { host, address, token, token_name, scope, .. } = clients.get(&session).cloned().unwrap_or_default();
        let place = places.get(&ino).cloned().unwrap_or_default();
        let (bucket, path) = (place.bucket.as_deref().map(text), place.path.as_deref().map(text));
        api::Lock {
            session: session.to_string(),
            host,
            address,
            token,
            token_name,
            scope,
            inode: ino.0,
            bucket,
            path,
            raw_path: place.path.as_deref().and_then(api::raw),
            ..Default::default()
        }
    };

    let locks = locks.iter().map(|entry @ LockStatus { lock, .. }| api::Lock {
        state: if entry.waited.is_some() { "waiting" } else { "held" }.into(),
        waited_ms: entry.waited.map(milliseconds),
        kind: if lock.owner.class == LockClass::Flock { "flock" } else { "fcntl" }.into(),
        mode: if lock.mode == LockMode::Exclusive { "exclusive" } else { "shared" }.into(),
        start: lock.start,
        end: Some(lock.end).filter(|end| *end < OFFSET_MAX),
        pid: lock.pid,
        ..subject(entry.session, lock.owner.ino)
    });
    let recalls = recalls.iter().map(|recall| {
        let api::Lock { session, host, address, token, token_name, scope, inode, bucket, path, raw_path, .. } =
            subject(recall.session, recall.ino);
        api::Recall { session, host, address, token, token_name, scope, inode, bucket, path, raw_path, age_ms: milliseconds(recall.age) }
    });

    Ok(api::ListLocksReply { locks: locks.collect(), recalls: recalls.collect(), omitted: omitted as u64 })
}

call!(api::ListContendedRequest, Leader, contended, |_| Need::ReadCluster.reading());
async fn contended(r: api::ListContendedRequest, node: &LocalNode) -> Result<api::ListContendedReply> {
    let service = node.mode.leading()?.service.clone();
    let mut contended = Vec::from_iter(service.contended());
    contended.sort_by_key(|(_, sessions)| std::cmp::Reverse(sessions.len()));
    contended.truncate(CONTENDED_MAX);
    let wanted = BTreeSet::from_iter(contended.iter().map(|(ino, _)| *ino).filter(|ino| r.locate.contains(&ino.0)));
    let places = tokio::task::spawn_blocking(move || service.locate(&wanted)).await;
    let mut places = places?.map_err(|e| format!("cannot read the metadata: {e}"))?;
    let inodes = contended.into_iter().map(|(ino, sessions)| {
        let place = places.remove(&ino).unwrap_or_default();
        api::Contended {
            inode: ino.0,
            sessions: sessions.iter().map(SessionId::to_string).collect(),
            bucket: place.bucket.as_deref().map(text),
            path: place.path.as_deref().map(text),
            raw_path: place.path.as_deref().and_then(api::raw),
        }
    });
    Ok(api::ListContendedReply { inodes: inodes.collect() })
}
