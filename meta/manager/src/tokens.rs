//! Node tokens, client tokens and admin tokens. The cluster stores only the hash of a token's secret.

use crate::Condition;
use crate::protocol::{Result, refused};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::cluster::{ClusterMap, NodeState, Secret, Secrets, TokenEntry, TokenId, TokenKind};
use holdfast_objstore_proto::csi::is_mount_token;
use holdfast_objstore_proto::scope::Scope;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use subtle::ConstantTimeEq;

/// These limits keep a map update far below the size limit of a command.
const TOKENS_MAX: usize = 4096;
const NAME_BYTES_MAX: usize = 128;
const LISTED_BUCKETS_MAX: usize = 4096;
/// Other client tokens may exceed both limits by this much when Kubernetes mounts have reached them, and node and admin tokens twice.
const RESERVE: usize = 128;
/// An expired token stays this long, so that its user is told that it expired.
const EXPIRED_KEPT_NS: u64 = 24 * 3600 * 1_000_000_000;

pub(crate) fn entry(kind: TokenKind, name: String, lifetime: Duration, now_ns: u64) -> TokenEntry {
    let expires = matches!(kind, TokenKind::Node | TokenKind::Admin(_) | TokenKind::MountsOnly(_) | TokenKind::Replica(_));
    TokenEntry { expires_ns: expires.then(|| end_ns(lifetime, now_ns)), kind, name, created_ns: now_ns }
}

pub(crate) fn scoped(scope: Scope) -> TokenKind {
    TokenKind::Scoped { scope: Arc::new(scope), expired: false }
}

pub(crate) fn squashing_root(scope: Scope) -> TokenKind {
    TokenKind::RootSquash { scope: Arc::new(scope), expired: false }
}

pub(crate) fn scoped_entry(kind: TokenKind, name: String, lifetime: Option<Duration>, now_ns: u64) -> TokenEntry {
    TokenEntry { kind, name, created_ns: now_ns, expires_ns: lifetime.map(|lifetime| end_ns(lifetime, now_ns)) }
}

fn end_ns(lifetime: Duration, now_ns: u64) -> u64 {
    now_ns.saturating_add(u64::try_from(lifetime.as_nanos()).unwrap_or(u64::MAX))
}

/// Marks the scoped tokens whose time is over. A token is valid again when a clock that was ahead has been corrected.
pub(crate) fn mark_expired(map: &mut ClusterMap, now_ns: u64) {
    for token in map.tokens.values_mut() {
        if let TokenKind::Scoped { expired, .. } | TokenKind::RootSquash { expired, .. } = &mut token.kind {
            *expired = token.expires_ns.is_some_and(|end| end <= now_ns);
        }
    }
}

/// A clock that is wrongly ahead makes valid tokens look expired. Until it is trusted, those go only to make room.
pub(crate) fn create(
    map: &mut ClusterMap,
    secrets: &mut Secrets,
    token: TokenEntry,
    hash: Secret,
    is_clock_trusted: bool,
) -> Result<TokenId> {
    if token.name.len() > NAME_BYTES_MAX || token.name.contains(char::is_control) {
        return refused(format!("a token's name has at most {NAME_BYTES_MAX} bytes and no control characters"));
    }
    if hash.0.len() != 32 {
        return refused("a token's hash has 32 bytes");
    }
    if let Some((id, _)) = secrets.token_hashes.iter().find(|(_, known)| **known == hash) {
        return Ok(*id);
    }

    if is_clock_trusted || check_room(map, &token).is_err() {
        map.tokens.retain(|_, old| old.expires_ns.is_none_or(|end| end.saturating_add(EXPIRED_KEPT_NS) > token.created_ns));
        secrets.token_hashes.retain(|id, _| map.tokens.contains_key(id));
    }
    check_room(map, &token)?;

    let id = TokenId(map.next_token);
    map.next_token += 1;
    map.tokens.insert(id, token);
    secrets.token_hashes.insert(id, hash);
    Ok(id)
}

fn check_room(map: &ClusterMap, token: &TokenEntry) -> Result<()> {
    let reserve = match token.kind {
        _ if is_mount_token(token) => 0,
        TokenKind::Client | TokenKind::Scoped { .. } | TokenKind::RootSquash { .. } => RESERVE,
        TokenKind::Node | TokenKind::Admin(_) | TokenKind::MountsOnly(_) | TokenKind::Replica(_) => 2 * RESERVE,
    };
    if map.tokens.len() >= TOKENS_MAX + reserve {
        return refused(format!("the cluster has {} tokens already, and its limit is {TOKENS_MAX}; revoke one first", map.tokens.len()));
    }
    if map.tokens.values().chain([token]).map(listed_buckets).sum::<usize>() > LISTED_BUCKETS_MAX + reserve {
        return refused(format!("all tokens together can name {} buckets; revoke one first", LISTED_BUCKETS_MAX + reserve));
    }
    Ok(())
}

fn listed_buckets(token: &TokenEntry) -> usize {
    token.scope().and_then(|scope| scope.buckets.as_ref()).map_or(0, |buckets| buckets.len())
        + token.replicated_buckets().map_or(0, <[_]>::len)
}

/// Set from three quarters of a limit on.
pub fn tokens_warning(map: &ClusterMap) -> Option<Condition> {
    let (count, listed) = (map.tokens.len(), map.tokens.values().map(listed_buckets).sum::<usize>());
    (count >= TOKENS_MAX / 4 * 3 || listed >= LISTED_BUCKETS_MAX / 4 * 3).then_some(Condition::TokensNearlyFull(count, listed, TOKENS_MAX))
}

pub(crate) fn revoke(map: &mut ClusterMap, secrets: &mut Secrets, id: TokenId) -> Result<String> {
    if !(1..map.next_token).contains(&id.0) {
        return refused(format!("there is no token {}", id.0));
    }
    map.tokens.remove(&id);
    secrets.token_hashes.remove(&id);
    Ok(format!("token {} is revoked", id.0))
}

/// A failure may leave `map` changed.
pub(crate) fn set_buckets(
    map: &mut ClusterMap,
    id: TokenId,
    remove: &BTreeSet<BucketId>,
    add: BTreeMap<BucketId, String>,
) -> Result<String> {
    let listed_before = map.tokens.values().map(listed_buckets).sum::<usize>();
    let Some(token) = map.tokens.get_mut(&id) else { return refused(format!("there is no token {}", id.0)) };
    if is_mount_token(token) {
        return refused(format!("token {} belongs to a Kubernetes mount", id.0));
    }

    let scope = match &mut token.kind {
        TokenKind::Scoped { scope, .. } | TokenKind::RootSquash { scope, .. } => Some(Arc::make_mut(scope)),
        _ => None,
    };
    let Some(scope) = scope.filter(|scope| scope.buckets.is_some()) else {
        return refused(format!("token {} is not a client token with a list of buckets", id.0));
    };

    let buckets = scope.buckets.get_or_insert_default();
    buckets.retain(|bucket, _| !remove.contains(bucket));
    buckets.extend(add);
    if buckets.is_empty() {
        return refused(format!("token {0} would have no bucket left; `holdfast token revoke {0}` ends it", id.0));
    }
    if let Err(why) = scope.validate() {
        return refused(why);
    }

    let listed = map.tokens.values().map(listed_buckets).sum::<usize>();
    if listed > listed_before.max(LISTED_BUCKETS_MAX + RESERVE) {
        return refused(format!("all tokens together can name {} buckets; revoke one first", LISTED_BUCKETS_MAX + RESERVE));
    }
    Ok(format!("token {} is changed", id.0))
}

const UNKNOWN: &str = "the token is unknown to this cluster or was revoked";

fn genuine<'a>(map: &'a ClusterMap, secrets: &Secrets, id: TokenId, hash: &[u8]) -> Option<&'a TokenEntry> {
    secrets.token_hashes.get(&id).filter(|known| known.0.ct_eq(hash).into()).and(map.tokens.get(&id))
}

/// The entry of a valid admin token, or why the token is refused.
pub fn verify_admin(map: &ClusterMap, secrets: &Secrets, id: TokenId, hash: &[u8], now_ns: u64) -> Result<TokenEntry, String> {
    let token = genuine(map, secrets, id, hash).ok_or(UNKNOWN)?;
    if token.admin_rights().is_none() {
        return Err("only an admin token can administer the cluster; create one with holdfast token create --admin".into());
    }
    if token.expires_ns.is_none_or(|end| end <= now_ns) {
        return Err("the token has expired; create another on a node with holdfast token create --admin".into());
    }
    Ok(token.clone())
}

/// Checks a token's secret and kind.
pub(crate) fn verify<'a>(map: &'a ClusterMap, secrets: &Secrets, id: TokenId, hash: &[u8], kind: TokenKind) -> Result<&'a TokenEntry> {
    match genuine(map, secrets, id, hash) {
        None => refused(UNKNOWN),
        Some(token) if token.admin_rights().is_some() => refused("an admin token can neither join a node nor mount"),
        Some(token) if token.kind == kind => Ok(token),
        Some(token) if kind == TokenKind::Client && token.has_expired() => {
            refused("the token has expired; create another with holdfast token create --client")
        }
        Some(token) if kind == TokenKind::Client && token.scope().is_some() => Ok(token),
        Some(_) if kind == TokenKind::Node => refused("a client token cannot join a node; create a node token with holdfast token create"),
        Some(_) => refused("a node token cannot mount; create a client token with holdfast token create --client"),
    }
}

/// An expired token still completes a join that began in time.
pub(crate) fn verify_join(map: &ClusterMap, secrets: &Secrets, join: &crate::Join, now_ns: u64) -> Result<()> {
    let token = verify(map, secrets, join.token, &join.hash, TokenKind::Node)?;
    let begun = map.nodes.values().any(|node| node.join_key == join.key && node.state == NodeState::Joining);
    if !begun && token.expires_ns.is_some_and(|end| end <= now_ns) {
        return refused("the token has expired; create another with holdfast token create");
    }
    Ok(())
}
