//! The leader's part of a rotation of the cluster's keys: one update of the map stores the new CA and ends all tokens.

use holdfast_objstore_proto::cluster::{ClusterMap, Secret, Secrets, TokenEntry, TokenKind};

/// Which of a node's sealing keys opens the stored CA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Sealed {
    WithCurrentKey,
    /// The metadata predates a rotation. `replacement` is the node's own CA, sealed with its current key.
    WithRetiredKey {
        replacement: Secret,
    },
    /// The operator has declared the key lost. `replacement` is the same as for a retired key.
    WithLostKey {
        replacement: Secret,
    },
    /// The node has missed a rotation, so it must not lead.
    WithUnknownKey,
}

pub const MISSED_ROTATION: &str = "the cluster's keys were rotated, and this node lacks the new ones; start it with --rotate-to and the \
    newest file of `holdfast cluster rotate`. If every copy of those keys is lost, create that file with `holdfast cluster rotate \
    --force`";

/// Whoever had the former keys may have created tokens, and a node token would fetch the new keys.
///
/// A replica token keeps its entry, because a revocation would delete the snapshot that its next sync needs. Without a hash it is useless.
pub(crate) fn rotate(map: &mut ClusterMap, secrets: &mut Secrets, authority: Secret) {
    // Before the commit, so that no crash can lose the list.
    for (id, token) in &map.tokens {
        tracing::warn!("the rotation of the keys ends the token {} {:?}: {}", id.0, token.name, describe(token));
    }

    secrets.authority = authority;
    secrets.token_hashes.clear();
    map.tokens.retain(|_, token| token.replicated_buckets().is_some());
}

fn describe(token: &TokenEntry) -> String {
    match &token.kind {
        TokenKind::Node => "node".into(),
        TokenKind::Client => "client".into(),
        TokenKind::Scoped { scope, .. } => format!("client, {scope}"),
        TokenKind::RootSquash { scope, .. } => format!("client, {scope}, root squash"),
        TokenKind::Admin(rights) => format!("admin, {rights}"),
        TokenKind::MountsOnly(rights) => format!("mounts only, {rights}"),
        TokenKind::Replica(buckets) => format!("replica, {}", buckets.join(",")),
    }
}
