//! The warnings about `--oidc-file`. Only a node that has the file gives them.

use super::Status;
use crate::node::LocalNode;
use crate::node::call::{AnyNode, internal_call};
use crate::node::member::Member;
use holdfast_fs_node::{Condition, To};
use holdfast_objstore_base::level::Feature;
use holdfast_objstore_proto::cluster::NodeState;
use std::time::Duration;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn add_status(status: &mut Status, node: &LocalNode) {
    let Some(roles) = node.roles() else { return };
    let mut problems = roles.problems();
    if let Err(why) = node.storage.layout.level.require(Feature::SignIn) {
        problems.push(why.to_string());
    } else if let Some(member) = node.mode.member() {
        let digest = roles.loaded().rules.digest();
        let hosts = hosts_with_other_rules(member, &digest).await;
        if !hosts.is_empty() {
            problems.push(format!(
                "the roles on {} differ from those on {}; give all gateways the same --oidc-file",
                hosts.join(", "),
                member.host
            ));
        }
    }
    status.verdict.add("", problems.into_iter().map(Condition::SignInImpaired));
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
