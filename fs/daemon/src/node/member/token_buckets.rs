//! `holdfast token set`: changes the buckets of a client token, which keeps its secret.

use crate::api::{self, Kind, Result};
use crate::node::LocalNode;
use crate::node::call::{AnyNode, Need, call};
use holdfast_fs_node::Change;
use holdfast_meta_client::MetaError;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::cluster::TokenId;
use holdfast_objstore_proto::scope::SCOPE_BUCKETS_MAX;

call!(api::SetTokenBucketsRequest, AnyNode, set, |r| {
    api::require(r.add.len().max(r.remove.len()) <= SCOPE_BUCKETS_MAX, "a token names at most 64 buckets")?;
    api::require(r.add.iter().all(|name| !r.remove.contains(name)), "a bucket cannot be both added and removed")?;
    let change = format!("change the buckets of the token {}: add {:?}, remove {:?}", r.id, r.add, r.remove);
    Need::ChangeToken(TokenId(r.id), r.add.clone()).changing(change)
});
async fn set(r: api::SetTokenBucketsRequest, node: &LocalNode) -> Result<api::Outcome> {
    let (member, token) = (node.member()?, TokenId(r.id));
    // An older leader would let open sessions keep the former list.
    if !node.storage.layout.level.allows(FormatLevel::V10) {
        return Err(MetaError::NeedsUpgrade.into());
    }

    let map = member.map_with_present_names().await?;
    let entry = map.tokens.get(&token).ok_or_else(|| Kind::NotFound.because(format!("there is no token {}", r.id)))?;
    let Some(listed) = entry.scope().and_then(|scope| scope.buckets.as_ref()) else {
        return Err(Kind::Refused.because(format!("token {} is not a client token with a list of buckets", r.id)));
    };
    if let Some(absent) = r.remove.iter().find(|name| listed.values().all(|known| known != *name)) {
        return Err(Kind::NotFound.because(format!("token {} does not list the bucket {absent:?}", r.id)));
    }

    // An added bucket replaces a deleted one of the same name.
    let remove = listed.iter().filter(|(_, name)| r.remove.contains(name) || r.add.contains(name)).map(|(id, _)| *id).collect();
    let change = Change::SetTokenBuckets { token, remove, add: r.add.into_iter().collect() };
    Ok(api::Outcome { message: member.node.change(change).await? })
}
