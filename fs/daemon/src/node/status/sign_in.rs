//! The warnings about `--oidc-file`. Only a node that has the file gives them.

use super::Status;
use crate::node::LocalNode;
use crate::node::call::{AnyNode, internal_call};
use crate::node::keys::table;
use crate::node::member::Member;
use crate::sign_in::{Role, Rules};
use holdfast_fs_node::{Condition, To};
use holdfast_objstore_proto::cluster::NodeState;
use std::time::Duration;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn add_status(status: &mut Status, node: &LocalNode) {
    let Some(roles) = node.roles() else { return };
    let mut problems = roles.problems();
    let loaded = roles.loaded();
    let (keys, difference) = futures::future::join(unusable_keys(node, &loaded.rules), difference(node, &loaded.rules)).await;
    problems.extend(keys.into_iter().chain(difference));
    status.verdict.add("", problems.into_iter().map(Condition::SignInImpaired));
}

/// No line has a key's id, because an operator may have written the secret in its place.
async fn unusable_keys(node: &LocalNode, rules: &Rules) -> Vec<String> {
    let ids: Vec<String> = rules.roles.values().filter_map(|role| role.key.clone()).collect();
    // Other conditions report metadata that does not answer.
    let Ok(Ok(existing)) = tokio::time::timeout(ANSWER_TIMEOUT, table::existing(node, &ids)).await else { return Vec::new() };

    let problem = |(name, role): (&String, &Role)| {
        let id = role.key.as_ref().filter(|id| !existing.contains(id))?;
        let cause = if node.root.accepted.has_id(id) { "the root key" } else { "a key that does not exist" };
        Some(format!("the role {name} names {cause}; write an id from `holdfast key list`"))
    };
    rules.roles.iter().filter_map(problem).collect()
}

async fn difference(node: &LocalNode, rules: &Rules) -> Option<String> {
    let member = node.mode.member()?;
    let hosts = hosts_with_other_rules(member, &rules.digest()).await;
    let text = format!("the roles on {} differ from those on {}; give all gateways the same --oidc-file", hosts.join(", "), member.host);
    (!hosts.is_empty()).then_some(text)
}

async fn hosts_with_other_rules(member: &Member, own: &str) -> Vec<String> {
    let map = member.map();
    let asked = map.nodes.iter().filter(|(_, node)| node.state == NodeState::Up).map(|(id, node)| async move {
        let digest = tokio::time::timeout(ANSWER_TIMEOUT, member.forward(To::Node(*id), GetRulesDigest {})).await.ok()?.ok()??;
        (digest != own).then(|| node.host.clone())
    });
    futures::future::join_all(asked).await.into_iter().flatten().collect()
}

internal_call!(
    /// The reply is `None` on a node without a gateway, and empty on a gateway without the file.
    GetRulesDigest {} => postcard Option<String>, AnyNode, own_digest
);
async fn own_digest(_: GetRulesDigest, node: &LocalNode) -> crate::api::Result<Option<String>> {
    Ok(node.sign_in.get().map(|roles| roles.as_ref().map(|roles| roles.loaded().rules.digest()).unwrap_or_default()))
}
