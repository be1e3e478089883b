//! Linearizable access to the stored keys from any node. Secrets pass through here only sealed.

use crate::data::Running;
use crate::images::Answer;
use crate::member::forward::Request;
use holdfast_fs_node::To;
use holdfast_meta_client::MetaResult;
use holdfast_meta_core::{access_key, access_keys};
use holdfast_meta_server::Service;
use holdfast_objstore_proto::access::{AccessKey, StoredKey};
use holdfast_objstore_proto::cluster::Secret;
use holdfast_objstore_proto::meta::Command;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Every request is idempotent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum KeyRequest {
    /// The reply's bytes are the sealed secret.
    Get(String),
    List,
    Create {
        key: AccessKey,
        sealed_secret: Vec<u8>,
    },
    Delete(String),
}

pub(super) async fn get(r: &Arc<Running>, id: &str) -> anyhow::Result<Option<StoredKey>> {
    if let Some(single) = r.single()
        && let Ok(stored) = single.service.read(|kv| access_key(kv, id))
    {
        return Ok(stored);
    }
    let (key, sealed) = KeyRequest::Get(id.into()).send(r).await?;
    Ok(serde_json::from_value::<Option<AccessKey>>(key)?.map(|key| StoredKey { key, sealed_secret: Secret(sealed) }))
}

pub(super) async fn list(r: &Arc<Running>) -> anyhow::Result<Vec<AccessKey>> {
    let mut keys: Vec<AccessKey> = serde_json::from_value(KeyRequest::List.send(r).await?.0)?;
    keys.sort_by_key(|key| key.created_ns);
    Ok(keys)
}

impl KeyRequest {
    /// Runs the request on the leader, and repeats it through elections.
    pub(super) async fn send(self, r: &Arc<Running>) -> anyhow::Result<(Value, Vec<u8>)> {
        let has_elections = r.member().is_some() || r.layout.backends.etcd.is_some();
        let deadline = Instant::now() + r.limits.for_requests();
        loop {
            let answer = match r.member() {
                Some(member) => member.forward(To::Leader, &Request::Key(self.clone())).await,
                None => self.clone().run(r).await,
            };
            if answer.is_ok() || !has_elections || Instant::now() >= deadline {
                return answer.map_err(anyhow::Error::msg);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    pub(crate) async fn run(self, r: &Running) -> Answer {
        let task = r.data.spawn(self.execute(r.leading()?.service));
        task.await.map_err(|_| "the node is stopping; try again")?.map_err(|e| e.to_string())
    }

    async fn execute(self, service: Arc<Service>) -> MetaResult<(Value, Vec<u8>)> {
        service.confirm().await?;
        let command = match self {
            Self::Get(id) => {
                let stored = service.read(|kv| access_key(kv, &id))?;
                return Ok(stored.map(|stored| (json!(stored.key), stored.sealed_secret.0)).unwrap_or_default());
            }
            Self::List => return Ok((json!(service.read(access_keys)?), Vec::new())),
            Self::Create { key, sealed_secret } => {
                Command::CreateAccessKey(Box::new(StoredKey { key, sealed_secret: Secret(sealed_secret) }))
            }
            Self::Delete(id) => Command::DeleteAccessKey { id },
        };
        service.propose(command).await.map(|_| Default::default())
    }
}
