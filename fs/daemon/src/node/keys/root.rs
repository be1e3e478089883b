//! The root key while the process runs. A single process stores it in its `credentials` files, and a member in the metadata too.

use crate::api::{self, Result};
use crate::node::LocalNode;
use crate::node::call::{AnyNode, Need, call, internal_call};
use crate::node::member::Member;
use crate::storage::osds::OsdSet;
use crate::storage::{etcd, format};
use holdfast_fs_node::To;
use holdfast_objstore_host::credentials::{self, Credentials};
use holdfast_objstore_proto::cluster::NodeId;
use holdfast_objstore_s3::RootKey;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;

const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Root {
    /// What the gateway accepts.
    pub accepted: RootKey,
    /// Set if a single process can be recovered from etcd.
    pub recovery: OnceLock<etcd::RootKeyWriter>,
    /// The key's id, once the startup has settled it. The lock orders the changes.
    id: Mutex<Option<String>>,
}

impl Root {
    /// `local` is the content of the `credentials` file. A member publishes an edit of it, and then takes the cluster's key.
    pub async fn start(&self, member: Option<&Member>, local: &Credentials) -> anyhow::Result<()> {
        let mut id = self.id.lock().await;
        let keys = match member {
            Some(member) => {
                member.publish_edited_keys(local).await?;
                member.current_keys().await?
            }
            None => local.clone(),
        };
        *id = Some(keys.access_key.clone());
        self.accepted.set(keys.access_key, keys.secret_key);
        Ok(())
    }

    /// Takes the cluster's key. Before [`Root::start`] it does nothing, because the former key would then look like an edit.
    pub async fn follow(&self, member: &Member) -> anyhow::Result<()> {
        let mut id = self.id.lock().await;
        if id.is_some() {
            let keys = member.current_keys().await?;
            *id = Some(keys.access_key.clone());
            self.accepted.set(keys.access_key, keys.secret_key);
        }
        Ok(())
    }
}

/// Writes the `credentials` file of every data directory. Blocks.
pub(crate) fn store_files(osds: &OsdSet, keys: &Credentials) -> anyhow::Result<()> {
    let layout = osds.layout();
    credentials::store(osds.disk(), &layout.credentials(), keys)?;
    credentials::spread(osds.disk(), &layout.credentials(), &layout.present_dirs(osds.disk()))
}

call!(api::RenewRootSecretRequest, AnyNode, renew, |_| {
    Need::Local("the root key has more rights than any key that a token can create").changing("change the secret of the root key")
});
async fn renew(_: api::RenewRootSecretRequest, node: &LocalNode) -> Result<api::RenewRootSecretReply> {
    let id = node.root.id.lock().await;
    let access_key = id.clone().ok_or("the node is still starting; try again")?;
    let keys = Credentials { access_key, secret_key: format::new_keys().secret_key };
    let mut unconfirmed_nodes = Vec::new();
    if let Some(member) = node.mode.member() {
        member.publish_keys(&keys).await?;
        drop(id);
        let map = member.map();
        let answers = futures::future::join_all(map.nodes.keys().map(|other| confirms(member, *other))).await;
        let silent = map.nodes.values().zip(answers).filter(|(_, has_confirmed)| !has_confirmed);
        unconfirmed_nodes.extend(silent.map(|(entry, _)| entry.host.clone()));
    } else {
        replace_alone(node, keys.clone()).await?;
    }
    let key = api::Key { access_key: keys.access_key, secret_key: Some(keys.secret_key), ..Default::default() };
    Ok(api::RenewRootSecretReply { key: Some(key), unconfirmed_nodes })
}

/// The steps run to their end even if the caller disconnects.
async fn replace_alone(node: &LocalNode, keys: Credentials) -> anyhow::Result<()> {
    let osds = node.storage.osds.clone();
    let accepted = node.root.accepted.clone();
    let recovery = node.root.recovery.get().cloned();
    let replaced = tokio::task::spawn_blocking(move || {
        if let Some(write) = recovery {
            write(&keys)?;
        }
        store_files(&osds, &keys)?;
        accepted.set(keys.access_key, keys.secret_key);
        anyhow::Ok(())
    });
    replaced.await?
}

async fn confirms(member: &Member, node: NodeId) -> bool {
    matches!(timeout(CONFIRMATION_TIMEOUT, member.forward(To::Node(node), FollowRootKey {})).await, Ok(Ok(())))
}

internal_call!(FollowRootKey {} => postcard (), AnyNode, follow);
async fn follow(_: FollowRootKey, node: &LocalNode) -> Result<()> {
    Ok(node.root.follow(node.member()?).await?)
}
