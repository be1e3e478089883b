//! `holdfast token set`: a token of its own exchanges one bucket for another, beside whatever else goes on.
//!
//! A verdict counts only if no host or link has failed meanwhile.

use crate::Broken;
use crate::search::plan::Values;
use crate::search::run::Run;
use crate::search::site::Site;
use bytes::Bytes;
use holdfast_fs_node::{Change, NewScopedToken};
use holdfast_meta_client::{Meta, MetaError, MetaService, NoEvents};
use holdfast_objstore_proto::cluster::{Secret, TokenId};
use holdfast_objstore_rpc::Peer;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Every node has a new map by then.
const MAP_WAIT: Duration = Duration::from_secs(2);
const CLIENT_TIME_MAX: Duration = Duration::from_secs(120);

/// Whether sessions of the token reach the removed and the added bucket.
#[derive(Debug, PartialEq, Eq)]
struct Reached {
    before: [bool; 2],
    after: [bool; 2],
    /// The session that was open during the change still reaches the removed bucket.
    by_open_session: bool,
}

pub async fn set_buckets(run: &Run, step: &Values) -> Result<(), Broken> {
    let _operator = run.operator.lock().await;
    let (site, place) = (run.site(0), step.index("place"));
    let Some(world) = site.world().filter(|_| !run.settings.is("previous_level")) else { return Ok(()) };
    let (Some(removed), Some(added)) = (run.bucket_name(place), run.bucket_name((place + 1) % 3)) else { return Ok(()) };
    let Some((host, _)) = world.leading() else { return Ok(()) };

    let number = run.clients.new_number();
    let hash = Secret(format!("{number:032}").into_bytes());
    let new = NewScopedToken { name: String::new(), buckets: Some(only(&removed)), read_only: false, lifetime: None, hash };
    let created = world.devices(host).power().clone().during(world.node(host).create_scoped_token(new)).await;
    let Some(Ok(token)) = created else { return Ok(()) };
    sleep(MAP_WAIT).await;

    let address = format!("client{number}");
    let mut reached = None;
    if let Ok((client, service)) = world.connect(&world.client_deps(&address, Peer::Scoped(token))).await {
        reached = timeout(CLIENT_TIME_MAX, exchange(site, &*service, token, &[removed, added])).await.ok().flatten();
        client.stop();
    }
    world.network.crash(&address);
    let is_undisturbed = site.is_whole.get() && run.is_calm();

    let revoked = site.change_map(Change::RevokeToken(token)).await;
    run.note(format_args!("the token has reached {reached:?}: {revoked:?}"));

    let Some(reached) = reached.filter(|_| is_undisturbed) else { return Ok(()) };
    if reached != (Reached { before: [true, false], after: [false, true], by_open_session: false }) {
        return Err(("Truthful", format!("a token that has exchanged its bucket has {reached:?}")));
    }
    run.count("changed tokens judged");
    Ok(())
}

/// `None` if a call has failed for another reason than the token's scope.
async fn exchange(site: &Site, service: &dyn MetaService, token: TokenId, buckets: &[Bytes; 2]) -> Option<Reached> {
    let [removed, added] = buckets;
    let open = service.connect("token", false, Arc::new(NoEvents)).await.ok()?;
    let before = [reaches(&*open, removed).await?, reaches(&*open, added).await?];

    let id = site.background()?.service.bucket(removed).ok()?.id;
    site.change_map(Change::SetTokenBuckets { token, remove: BTreeSet::from([id]), add: only(added) }).await.ok()?;
    sleep(MAP_WAIT).await;
    let by_open_session = open.bucket(removed.clone()).await.is_ok();
    open.close_session().await;

    let fresh = service.connect("token", false, Arc::new(NoEvents)).await.ok()?;
    let after = [reaches(&*fresh, removed).await?, reaches(&*fresh, added).await?];
    fresh.close_session().await;
    Some(Reached { before, after, by_open_session })
}

async fn reaches(session: &dyn Meta, bucket: &Bytes) -> Option<bool> {
    match session.bucket(bucket.clone()).await {
        Ok(_) => Some(true),
        Err(MetaError::NotPermitted | MetaError::NoSuchBucket) => Some(false),
        Err(_) => None,
    }
}

fn only(bucket: &[u8]) -> BTreeSet<String> {
    BTreeSet::from([String::from_utf8_lossy(bucket).into_owned()])
}
