//! Creates, lists and checks tokens. A secret is generated here, and only its hash goes to the leader.

use super::Member;
use crate::api::{self, Result};
use crate::node::LocalNode;
use crate::node::buckets::ListBucketNames;
use crate::node::call::{AnyNode, Need, Policy, call};
use holdfast_fs_node::{Condition, NewScopedToken, To, verify_admin};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_base::units::format_duration;
use holdfast_objstore_proto::cluster::{self, AdminRights, ClusterMap, TokenEntry, TokenId, TokenKind};
use holdfast_objstore_proto::csi::is_mount_token_name;
use holdfast_objstore_proto::scope::SCOPE_BUCKETS_MAX;
use holdfast_objstore_rpc::token::{Kind, Secret, Token};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

call!(
    api::CreateNodeTokenRequest,
    AnyNode,
    create_for_node,
    |r| {
        lifetime(r.lifetime_ms)?;
        Need::Local("a node receives the key of the certificate authority").changing(format!("create the node token {:?}", r.name))
    },
    subject = subject
);
async fn create_for_node(r: api::CreateNodeTokenRequest, node: &LocalNode) -> Result<api::NewToken> {
    node.member()?.create_token(TokenKind::Node, r.name, lifetime(r.lifetime_ms)?).await
}

call!(
    api::CreateAdminTokenRequest,
    AnyNode,
    create_for_admin,
    |r| {
        let rights = AdminRights { prefix: r.prefix.clone(), read_only: r.read_only }.to_string();
        let change = format!("create the admin token {:?} with {rights:?} for {}", r.name, format_duration(lifetime(r.lifetime_ms)?));
        Need::Local("the new token could outlast this one").changing(change)
    },
    subject = subject
);
async fn create_for_admin(r: api::CreateAdminTokenRequest, node: &LocalNode) -> Result<api::NewToken> {
    let (member, rights) = (node.member()?, AdminRights { prefix: r.prefix, read_only: r.read_only });
    rights.validate().map_err(|why| api::Kind::Invalid.because(why))?;
    member.create_token(TokenKind::Admin(rights), r.name, lifetime(r.lifetime_ms)?).await
}

call!(
    api::CreateMountsOnlyTokenRequest,
    AnyNode,
    create_for_mounts,
    |r| {
        let change =
            format!("create the mounts-only token {:?} on {:?} for {}", r.name, r.prefix, format_duration(lifetime(r.lifetime_ms)?));
        Need::Local("the new token could outlast this one").changing(change)
    },
    subject = subject
);
async fn create_for_mounts(r: api::CreateMountsOnlyTokenRequest, node: &LocalNode) -> Result<api::NewToken> {
    let (member, rights) = (node.member()?, AdminRights { prefix: Some(r.prefix), read_only: false });
    rights.validate().map_err(|why| api::Kind::Invalid.because(why))?;
    member.create_token(TokenKind::MountsOnly(rights), r.name, lifetime(r.lifetime_ms)?).await
}

fn replica_policy(name: &str, reach: String, lifetime_ms: u64) -> Result<Policy> {
    Ok(Need::Full.changing(format!("create the replica token {name:?} on {reach} for {}", format_duration(lifetime(lifetime_ms)?))))
}

call!(
    api::CreateReplicaTokenRequest,
    AnyNode,
    create_for_replica,
    |r| replica_policy(&r.name, format!("{:?}", r.buckets), r.lifetime_ms)?,
    subject = subject
);
async fn create_for_replica(r: api::CreateReplicaTokenRequest, node: &LocalNode) -> Result<api::NewToken> {
    let member = node.member()?;
    let buckets = replicated_buckets(&r.buckets, member).await?;
    member.create_token(TokenKind::Replica(buckets), r.name, lifetime(r.lifetime_ms)?).await
}

call!(
    api::CreateReplicaTokenWithKeysRequest,
    AnyNode,
    create_with_keys,
    |r| replica_policy(&r.name, format!("{:?} and all S3 keys", r.buckets), r.lifetime_ms)?,
    subject = subject
);
async fn create_with_keys(r: api::CreateReplicaTokenWithKeysRequest, node: &LocalNode) -> Result<api::NewToken> {
    let member = node.member()?;
    let mut entries = replicated_buckets(&r.buckets, member).await?;
    entries.push(KEYS_ENTRY.into());
    member.create_token(TokenKind::Replica(entries), r.name, lifetime(r.lifetime_ms)?).await
}

/// Stands among the buckets of a replica token that also copies the S3 keys.
const KEYS_ENTRY: &str = "+keys";

pub(crate) fn copies_keys(token: &TokenEntry) -> bool {
    token.replicated_buckets().is_some_and(|entries| entries.iter().any(|entry| entry == KEYS_ENTRY))
}

async fn replicated_buckets(names: &[String], member: &Member) -> Result<Vec<String>> {
    api::require((1..=SCOPE_BUCKETS_MAX).contains(&names.len()), "a replica token names 1 to 64 buckets")?;
    let existing: Vec<(u32, String)> = member.forward(To::Leader, ListBucketNames {}).await?;
    let mut buckets = Vec::new();
    for name in names {
        // The cluster's own buckets start with a dot.
        let Some((id, _)) = existing.iter().find(|(_, known)| known == name && !name.starts_with('.')) else {
            return Err(api::Kind::NotFound.because(format!("there is no bucket {name}")));
        };
        buckets.push(format!("{name}#{id}"));
    }
    Ok(buckets)
}

/// A replica token stores each bucket as `NAME#ID`, so that it does not cover another bucket that takes the name.
pub(crate) fn replicated_ids(stored: &[String]) -> BTreeMap<String, u32> {
    let parts = stored.iter().filter_map(|bucket| bucket.rsplit_once('#'));
    parts.filter_map(|(name, id)| Some((name.to_owned(), id.parse().ok()?))).collect()
}

/// A client token that is scoped even if it has no limits.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct CreateScopedToken(pub api::CreateClientTokenRequest);

api::rpc!("CreateScopedToken", postcard CreateScopedToken => protobuf api::NewToken);
call!(CreateScopedToken, AnyNode, create_scoped, |r| client_policy(&r.0)?, subject = subject);
async fn create_scoped(CreateScopedToken(r): CreateScopedToken, node: &LocalNode) -> Result<api::NewToken> {
    let (member, secret) = (node.member()?, Secret::generate().map_err(anyhow::Error::from)?);
    let (buckets, lifetime) = (r.buckets.map(|buckets| buckets.names.into_iter().collect()), r.lifetime_ms.map(Duration::from_millis));
    let new = NewScopedToken { name: r.name, buckets, read_only: r.read_only, lifetime, hash: cluster::Secret(secret.hash().into()) };
    Ok(member.new_token(Kind::Client, member.node.create_scoped_token(new).await?, secret))
}

call!(api::CreateRootSquashTokenRequest, AnyNode, create_squashing, |r| squashing_policy(r)?, subject = subject);
async fn create_squashing(r: api::CreateRootSquashTokenRequest, node: &LocalNode) -> Result<api::NewToken> {
    let member = node.member()?;
    let secret = Secret::generate().map_err(anyhow::Error::from)?;

    let new = NewScopedToken {
        name: r.name,
        buckets: r.buckets.map(|buckets| buckets.names.into_iter().collect()),
        read_only: false,
        lifetime: r.lifetime_ms.map(Duration::from_millis),
        hash: cluster::Secret(secret.hash().into()),
    };
    Ok(member.new_token(Kind::Client, member.node.create_root_squash_token(new).await?, secret))
}

fn squashing_policy(r: &api::CreateRootSquashTokenRequest) -> Result<Policy> {
    r.lifetime_ms.map(lifetime).transpose()?;
    let (need, reach) = match &r.buckets {
        Some(api::BucketNames { names }) => (Need::ChangeBuckets(names.clone()), format!("{names:?}")),
        None => (Need::Full, "all buckets".into()),
    };
    Ok(need.changing(format!("create the root-squashing client token {:?} for {reach}", r.name)))
}

pub(crate) fn client_policy(r: &api::CreateClientTokenRequest) -> Result<Policy> {
    r.lifetime_ms.map(lifetime).transpose()?;
    let (need, reach) = match &r.buckets {
        Some(api::BucketNames { names }) if is_mount_token_name(&r.name) => (Need::MountBuckets(names.clone()), format!("{names:?}")),
        Some(api::BucketNames { names }) => (Need::ChangeBuckets(names.clone()), format!("{names:?}")),
        None => (Need::Full, "all buckets".into()),
    };
    Ok(need.changing(format!("create the {} client token {:?} for {reach}", if r.read_only { "read-only" } else { "read-write" }, r.name)))
}

pub(crate) fn subject(reply: &api::NewToken) -> String {
    format!("token {}", reply.id)
}

/// A field that the caller forgot reads as zero.
fn lifetime(milliseconds: u64) -> Result<Duration> {
    api::require(milliseconds > 0, "a token's lifetime must be above zero").map(|()| Duration::from_millis(milliseconds))
}

impl Member {
    pub(crate) async fn create_token(&self, kind: TokenKind, name: String, lifetime: Duration) -> Result<api::NewToken> {
        let (secret, text_kind) = (Secret::generate().map_err(anyhow::Error::from)?, kind_of(&kind));
        let id = self.node.create_token(kind, name, lifetime, secret.hash()).await?;
        Ok(self.new_token(text_kind, id, secret))
    }

    /// A token's scope keeps the names that its buckets had at its creation. This replaces those of buckets that were renamed since.
    pub(crate) async fn map_with_present_names(&self) -> Result<ClusterMap> {
        let mut map = ClusterMap::clone(&*self.node.current_map().await?);
        let names: HashMap<u32, String> = self.forward(To::Leader, ListBucketNames {}).await?.into_iter().collect();
        for token in map.tokens.values_mut() {
            let (TokenKind::Scoped { scope, .. } | TokenKind::RootSquash { scope, .. }) = &mut token.kind else { continue };
            for (id, name) in Arc::make_mut(scope).buckets.iter_mut().flatten() {
                if let Some(present) = names.get(&id.0) {
                    name.clone_from(present);
                }
            }
        }
        Ok(map)
    }

    /// Checks an admin token against this node's own replica and clock, which may not know of a revocation.
    /// `None` if the node cannot tell.
    pub(crate) async fn check_admin_token_locally(&self, token: &Token) -> Option<TokenEntry> {
        let replica = self.replica.clone()?;
        let secrets = tokio::task::spawn_blocking(move || replica.read_local(holdfast_meta_core::cluster_secrets)).await.ok()?.ok()??;
        // The tokens of a replica that predates a rotation are about to end.
        self.sealing.current.open(&secrets.authority.0).ok()?;
        verify_admin(&self.map(), &secrets, token.id, &token.secret.hash(), RealClock.wall_ns()).ok()
    }

    fn new_token(&self, kind: Kind, id: TokenId, secret: Secret) -> api::NewToken {
        let identity = &self.machine.file.lock().identity;
        api::NewToken { id: id.0, token: Token { kind, cluster: identity.cluster, ca: identity.ca.clone(), id, secret }.encode() }
    }
}

/// Two weeks outlast a holiday. A token with a short life warns in its second half.
const EXPIRY_NOTICE_NS: u64 = 14 * 86_400 * 1_000_000_000;

pub(crate) fn expiry_warning(id: TokenId, token: &TokenEntry) -> Option<Condition> {
    let end = token.admin_rights().and(token.expires_ns)?;
    let notice = EXPIRY_NOTICE_NS.min(end.saturating_sub(token.created_ns) / 2);
    (end - notice..end).contains(&RealClock.wall_ns()).then(|| Condition::AdminTokenExpiring(id.0, holdfast_objstore_base::date::iso(end)))
}

fn kind_of(stored: &TokenKind) -> Kind {
    match stored {
        TokenKind::Node => Kind::Node,
        TokenKind::Client | TokenKind::Scoped { .. } | TokenKind::RootSquash { .. } => Kind::Client,
        TokenKind::Admin(_) | TokenKind::MountsOnly(_) | TokenKind::Replica(_) => Kind::Admin,
    }
}

call!(api::ListTokensRequest, AnyNode, list, |_| Need::List.reading(), filter = keep_within);
async fn list(_: api::ListTokensRequest, node: &LocalNode) -> Result<api::ListTokensReply> {
    let map = node.member()?.map_with_present_names().await?;
    let describe = |(id, token): (&TokenId, &TokenEntry)| api::Token {
        id: id.0,
        kind: if token.replicated_buckets().is_some() { "replica" } else { kind_of(&token.kind).name() }.into(),
        name: token.name.clone(),
        created_ns: token.created_ns,
        expires_ns: token.expires_ns,
        scope: describe_scope(token),
    };
    Ok(api::ListTokensReply { tokens: map.tokens.iter().map(describe).collect() })
}

fn keep_within(reply: &mut api::ListTokensReply, prefix: &str) {
    let is_within = |buckets: &api::BucketNames| !buckets.names.is_empty() && buckets.names.iter().all(|name| name.starts_with(prefix));
    reply.tokens.retain(|token| token.scope.as_ref().and_then(|scope| scope.buckets.as_ref()).is_some_and(is_within));
}

pub(crate) fn describe_scope(token: &TokenEntry) -> Option<api::Scope> {
    match &token.kind {
        TokenKind::Node | TokenKind::Client => None,
        TokenKind::Scoped { scope, .. } => {
            let buckets = scope.bucket_names().map(FromIterator::from_iter);
            Some(api::Scope { buckets, read_only: scope.read_only, summary: scope.to_string(), ..Default::default() })
        }
        TokenKind::RootSquash { scope, .. } => {
            let buckets = scope.bucket_names().map(FromIterator::from_iter);
            Some(api::Scope { buckets, root_squash: Some(true), summary: format!("root-squash:{scope}"), ..Default::default() })
        }
        TokenKind::Replica(buckets) => {
            let names = Vec::from_iter(replicated_ids(buckets).into_keys());
            let keys = if copies_keys(token) { KEYS_ENTRY } else { "" };
            Some(api::Scope { read_only: true, summary: format!("replica:{}{keys}", names.join(",")), ..Default::default() })
        }
        TokenKind::Admin(rights) | TokenKind::MountsOnly(rights) => {
            let mounts_only = token.is_mounts_only().then_some(true);
            let summary = if token.is_mounts_only() { format!("mounts-only:{rights}") } else { rights.to_string() };
            Some(api::Scope {
                buckets: None,
                read_only: rights.read_only,
                summary,
                prefix: rights.prefix.clone(),
                mounts_only,
                root_squash: None,
            })
        }
    }
}
