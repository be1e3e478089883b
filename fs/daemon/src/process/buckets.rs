//! `--create-bucket`: buckets that a startup creates unless they exist.
//!
//! A failure never stops the startup, because a full or degraded cluster must still serve its other buckets.

use super::{Outcome, POLL_INTERVAL};
use crate::api::{self, Kind};
use crate::node::{LocalNode, check_name};
use crate::settings::NewBuckets;
use holdfast_meta_client::NoEvents;
use holdfast_objstore_proto::cluster::{NodeState, OsdState};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A startup waits this long for the buckets. Each attempt opens a session, so this is also the pause after a failure.
const ATTEMPT_TIME: Duration = Duration::from_secs(10);

pub fn check(wanted: &NewBuckets) -> Outcome {
    Ok(wanted.names.iter().try_for_each(|name| check_name(name))?)
}

/// Returns once the buckets exist, or with the task that creates them later.
pub async fn create(node: Arc<LocalNode>, wanted: NewBuckets) -> Option<impl Future<Output = Outcome>> {
    if wanted.names.is_empty() {
        return None;
    }
    if !has_nodes(&node, wanted.nodes) {
        tracing::info!("--create-bucket waits until {} nodes have joined", wanted.nodes.unwrap_or(1));
    } else if let Ok(Ok(())) = timeout(ATTEMPT_TIME, create_missing(&node, &wanted)).await {
        return None;
    }
    Some(async move {
        while !has_nodes(&node, wanted.nodes) {
            sleep(POLL_INTERVAL).await;
        }
        let mut logged = None;
        while let Err(error) = create_missing(&node, &wanted).await {
            if logged.replace(error.clone()).as_ref() != Some(&error) {
                tracing::warn!("--create-bucket has failed, and keeps trying: {error}");
            }
            sleep(ATTEMPT_TIME).await;
        }
        Ok(())
    })
}

/// A node counts once the default code allows for all of its OSDs.
fn has_nodes(node: &LocalNode, wanted: Option<u16>) -> bool {
    let Some((member, wanted)) = node.mode.member().zip(wanted) else { return true };
    let map = member.map();
    let has_reserved = |id| map.osds.values().any(|osd| osd.node == id && osd.state == OsdState::Reserved);
    map.nodes.iter().filter(|(id, entry)| entry.state != NodeState::Joining && !has_reserved(**id)).count() >= usize::from(wanted)
}

async fn create_missing(node: &LocalNode, wanted: &NewBuckets) -> api::Result<()> {
    let service = node.mode.meta();
    let listing = node.data.spawn(async move {
        let meta = service.connect("start", false, Arc::new(NoEvents)).await?;
        let buckets = meta.buckets().await;
        meta.close_session().await;
        buckets
    });
    let existing = listing.await??;
    for name in wanted.names.iter().filter(|name| existing.iter().all(|bucket| bucket.name != name.as_bytes())) {
        match node.call(api::CreateBucketRequest { name: name.clone(), code: String::new() }).await {
            Ok(_) if wanted.nodes.is_none() && node.mode.member().is_some() => tracing::warn!(
                "created the bucket {name} with the code {}, which stays when nodes join; --create-bucket-nodes waits for them",
                node.mode.code()
            ),
            Ok(_) => tracing::info!("created the bucket {name}"),
            // Another node has the same flag.
            Err(error) if error.kind == Kind::Exists => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
