//! The webhooks that want health messages. A member keeps them in a file, so that it can post after a restart without a leader.

use crate::node::LocalNode;
use crate::node::webhooks::GetHealthWebhooks;
use crate::storage::files;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_proto::cluster::Secret;
use holdfast_objstore_proto::events::{Endpoint, Webhook};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// How soon a follower learns of a new or a deleted webhook.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Target {
    pub name: String,
    sealed_url: Vec<u8>,
    sealed_secret: Vec<u8>,
}

/// The last list that a leader has given.
#[derive(Default)]
pub struct Targets(Mutex<Vec<Target>>);

impl Target {
    fn of(Webhook { name, endpoint, .. }: Webhook) -> Self {
        Self { name, sealed_url: endpoint.url.0, sealed_secret: endpoint.secret.0 }
    }

    pub fn endpoint(&self) -> Endpoint {
        Endpoint { url: Secret(self.sealed_url.clone()), secret: Secret(self.sealed_secret.clone()) }
    }
}

impl Targets {
    pub fn current(&self, node: &LocalNode) -> Vec<Target> {
        if let Some(webhooks) = node.mode.leading().ok().and_then(|leading| leading.service.health_webhooks().ok()) {
            *self.0.lock() = webhooks.into_iter().map(Target::of).collect();
        }
        self.0.lock().clone()
    }

    /// Returns at once in a single process, which always leads.
    pub async fn keep_current(&self, node: &LocalNode) {
        if node.mode.member().is_none() {
            return;
        }

        let mut stored: Vec<Target> = with_file(node, files::read).await.unwrap_or_default();
        *self.0.lock() = stored.clone();
        let mut stored_in = node.storage.osds.layout().home().to_owned();
        let mut has_warned = false;

        loop {
            sleep(REFRESH_INTERVAL).await;
            if let Ok(Ok(webhooks)) = timeout(REFRESH_INTERVAL, node.call(GetHealthWebhooks {})).await {
                *self.0.lock() = webhooks.into_iter().map(Target::of).collect();
            }

            let targets = self.0.lock().clone();
            // The metadata can move to another disk.
            let home = node.storage.osds.layout().home().to_owned();
            if targets == stored && home == stored_in {
                continue;
            }

            match with_file(node, move |disk, path| Ok(disk.write_small(path, &files::encode(&targets)?, 0o600).map(|()| targets)?)).await {
                Ok(written) => {
                    stored = written;
                    stored_in = home;
                }
                Err(error) if !std::mem::replace(&mut has_warned, true) => tracing::warn!("cannot write {}: {error:#}", files::WEBHOOKS),
                Err(_) => {}
            }
        }
    }
}

/// Uses a thread of its own, because the device may hang.
async fn with_file<T: Send + 'static>(
    node: &LocalNode,
    work: impl FnOnce(&dyn Disk, &Path) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let osds = node.storage.osds.clone();
    let (sender, result) = oneshot::channel();
    let run = move || drop(sender.send(work(osds.disk(), &osds.layout().home().join(files::WEBHOOKS))));
    std::thread::Builder::new().name("webhook-file".into()).spawn(run)?;
    result.await?
}
