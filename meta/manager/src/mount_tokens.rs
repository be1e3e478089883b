//! The expiry of the tokens that Kubernetes node plugins create for their mounts. A machine that vanishes cannot revoke its own.
//!
//! A token stays valid while a session uses it, so it needs no renewal. Unused time is counted in the leader's own checks. Neither an
//! outage nor a wrong clock adds to it, and a new leader starts at zero.

use crate::manager::Manager;
use crate::protocol::{Result, refused};
use crate::tokens;
use holdfast_objstore_proto::cluster::{ClusterMap, TokenId};
use holdfast_objstore_proto::csi::is_mount_token;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(60);
/// A mount that is cut off from the cluster can return for this long.
const UNUSED_MAX: Duration = Duration::from_secs(24 * 3600);
/// The same near the limit of tokens, where new mounts matter more.
const UNUSED_MAX_WHEN_SHORT: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(crate) struct Unused(BTreeMap<TokenId, Duration>);

impl Unused {
    /// Counts one check, and returns the tokens that have expired.
    pub fn advance(&mut self, map: &ClusterMap, in_use: &BTreeSet<TokenId>) -> Vec<TokenId> {
        let unused = map.tokens.iter().filter(|(id, token)| is_mount_token(token) && !in_use.contains(id));
        self.0 = unused.map(|(id, _)| (*id, self.0.get(id).map_or(Duration::ZERO, |time| *time + CHECK_EVERY))).collect();
        let limit = if tokens::tokens_warning(map).is_some() { UNUSED_MAX_WHEN_SHORT } else { UNUSED_MAX };
        self.0.iter().filter(|(_, time)| **time >= limit).map(|(id, _)| *id).collect()
    }
}

impl Manager {
    /// Runs until it is dropped.
    pub(crate) async fn expire_mount_tokens(&self) {
        let mut unused = Unused::default();
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let expire = self.store.update(|map, secrets| {
                let expired = unused.advance(map, &self.store.service.scoped_tokens_in_use());
                expired.iter().try_for_each(|id| tokens::revoke(map, secrets, *id).map(drop)).map(|()| expired.len())
            });
            match expire.await {
                Ok(0) => {}
                Ok(count) => tracing::info!("{count} unused tokens of Kubernetes mounts have expired"),
                Err(error) => tracing::debug!("the expiry of tokens is postponed: {error}"),
            }
        }
    }

    pub(crate) async fn release_mount_token(&self, id: TokenId) -> Result<String> {
        let service = self.store.service.clone();
        let release = self.store.update_in_batch(move |map, secrets| {
            if map.tokens.get(&id).is_some_and(|token| !is_mount_token(token) || service.scoped_tokens_in_use().contains(&id)) {
                return refused(format!("token {} does not belong to a Kubernetes mount that has ended", id.0));
            }
            tokens::revoke(map, secrets, id)
        });
        release.await
    }
}
