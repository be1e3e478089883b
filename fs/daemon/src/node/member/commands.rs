//! The `holdfast cluster` commands of a running node.

use super::Member;
use crate::node::setting::Setting;
use holdfast_fs_node::{Change, NewScopedToken, find_node};
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::cluster::{self, NodeId, TokenEntry, TokenId, TokenKind};
use holdfast_objstore_rpc::token::{Kind, Secret, Token};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// The reply is a sentence for the operator, unless stated otherwise.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClusterCommand {
    /// Replies with the token's text.
    CreateToken {
        client: bool,
        name: String,
        lifetime: Duration,
    },
    /// Replies with the token's text. It is a command of its own, because an older node would ignore unknown fields.
    CreateScopedToken {
        name: String,
        buckets: Option<BTreeSet<String>>,
        read_only: bool,
        lifetime: Option<Duration>,
    },
    /// Replies with an array.
    ListTokens,
    RevokeToken(u64),
    SetCode(Code),
    SetRebuildAfter(Duration),
    SetVoters(u8),
    /// Replies with the `node` id, and whether that is the `local` node.
    FindNode(String),
    /// Starts a removal.
    RemoveNode(u64),
    /// Replies with an array of the reasons why the node cannot stop now.
    CheckStop(u64),
    /// Also works in a single process.
    Set(Setting),
}

impl ClusterCommand {
    pub(crate) async fn run(self, member: &Member) -> anyhow::Result<Value> {
        let change = match self {
            Self::CreateToken { client, name, lifetime } => return create_token(member, client, name, lifetime).await,
            Self::CreateScopedToken { name, buckets, read_only, lifetime } => {
                let secret = Secret::generate()?;
                let new = NewScopedToken { name, buckets, read_only, lifetime, hash: cluster::Secret(secret.hash().into()) };
                return Ok(token_text(member, Kind::Client, member.node.create_scoped_token(new).await?, secret));
            }
            Self::Set(_) => unreachable!("the control channel sends a setting to the leader"),
            Self::ListTokens => return list_tokens(member).await,
            Self::FindNode(name) => return find(member, &name).await,
            Self::CheckStop(id) => return Ok(member.node.obstacles_to_stopping(NodeId(id)).await?.into()),
            Self::RemoveNode(id) => Change::RemoveNode(NodeId(id)),
            Self::RevokeToken(id) => Change::RevokeToken(TokenId(id)),
            Self::SetCode(code) => Change::SetCode(code),
            Self::SetRebuildAfter(delay) => Change::SetRebuildAfter(delay),
            Self::SetVoters(count) => Change::SetVoters(count),
        };
        Ok(member.node.change(change).await?.into())
    }
}

async fn create_token(member: &Member, client: bool, name: String, lifetime: Duration) -> anyhow::Result<Value> {
    let (kind, stored_kind) = if client { (Kind::Client, TokenKind::Client) } else { (Kind::Node, TokenKind::Node) };
    let secret = Secret::generate()?;
    let id = member.node.create_token(stored_kind, name, lifetime, secret.hash()).await?;
    Ok(token_text(member, kind, id, secret))
}

fn token_text(member: &Member, kind: Kind, id: TokenId, secret: Secret) -> Value {
    let identity = &member.machine.file.lock().identity;
    Token { kind, cluster: identity.cluster, ca: identity.ca.clone(), id, secret }.encode().into()
}

/// Null for a token without a scope.
pub(crate) fn describe_scope(token: &TokenEntry) -> Value {
    token.scope().map(|scope| json!({ "buckets": scope.bucket_names(), "read_only": scope.read_only, "summary": scope.to_string() })).into()
}

async fn list_tokens(member: &Member) -> anyhow::Result<Value> {
    let map = member.node.current_map().await?;
    let tokens = map.tokens.iter().map(|(id, token)| {
        let kind = if token.kind == TokenKind::Node { "node" } else { "client" };
        let (created_ns, expires_ns, scope) = (token.created_ns, token.expires_ns, describe_scope(token));
        json!({ "id": id, "kind": kind, "name": token.name, "created_ns": created_ns, "expires_ns": expires_ns, "scope": scope })
    });
    Ok(tokens.collect())
}

async fn find(member: &Member, name: &str) -> anyhow::Result<Value> {
    let map = member.node.current_map().await?;
    let node = find_node(&map, name)?;
    Ok(json!({ "node": node, "local": node == member.machine.osds.layout().node() }))
}
