//! The requests of a startup: which cluster owns the prefix, whether it is running, and the secrets that an empty directory needs.
//!
//! These calls block. They must not run on an async runtime.

use crate::Etcd;
use crate::client::{Error, RETRY_PAUSE, Result};
use crate::format::{CLUSTER, SECRETS, TERM, encode};
use crate::view::{View, content};
use etcd_client::{GetOptions, Txn};
use holdfast_objstore_proto::cluster::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Long enough for etcd to elect a leader of its own.
const RETRY_TIME: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub cluster: u128,
    /// The S3 location of the data. `None` stands for local OSDs.
    pub store: Option<String>,
    /// The node whose local database the log continues, if etcd once lost this cluster.
    pub seed: Option<NodeId>,
}

/// The contents of a prefix.
#[derive(Debug)]
pub enum Contents {
    Empty,
    /// One of the keys of another program.
    Foreign(String),
    /// A first startup ended before any election, so nothing is stored.
    Unused(Identity),
    Cluster(Identity),
}

impl Etcd {
    pub fn contents(self: &Arc<Self>) -> Result<Contents> {
        self.try_endpoints(async || {
            let view = View::read(self).await?;
            Ok(match (view.identity, view.holder) {
                (Some(identity), Some(_)) => Contents::Cluster(identity),
                (Some(identity), None) => Contents::Unused(identity),
                (None, _) => match self.get("", GetOptions::new().with_prefix().with_keys_only().with_limit(1)).await?.first() {
                    Some(stored) => Contents::Foreign(stored.key().escape_ascii().to_string()),
                    None => Contents::Empty,
                },
            })
        })
    }

    /// Waits for a dead leader's lease to expire. Returns the address of a live leader, which is empty if it does not listen.
    pub fn live_leader(self: &Arc<Self>) -> Result<Option<String>> {
        self.try_endpoints(async || {
            let Some(lease) = View::read(self).await?.lease else { return Ok(None) };
            self.examine_lease(lease).await?;
            let deadline = Instant::now() + self.takeover_wait();
            loop {
                let last_look = Instant::now() >= deadline;
                let view = View::read(self).await?;
                if view.lease.is_none() || last_look {
                    return Ok(view.lease.and(view.holder).map(|holder| holder.address));
                }
                sleep(RETRY_PAUSE).await;
            }
        })
    }

    /// Gives an empty or unused prefix to a cluster. Of two that race, only the last one can win an election.
    pub fn claim(self: &Arc<Self>, identity: &Identity) -> Result<()> {
        self.write_if_unchanged(Txn::new().when([self.holds(TERM, None)]).and_then([self.put(CLUSTER, encode(identity))]))
    }

    pub fn store_secrets(self: &Arc<Self>, identity: &Identity, node: NodeId, secrets: &[u8]) -> Result<()> {
        let put = self.put(&format!("{SECRETS}{:020}", node.0), encode(&secrets));
        self.write_if_unchanged(Txn::new().when([self.holds(CLUSTER, Some(encode(identity)))]).and_then([put]))
    }

    /// The stored secrets of all nodes, in the order of their ids.
    pub fn secrets(self: &Arc<Self>) -> Result<Vec<Vec<u8>>> {
        self.try_endpoints(async || self.get(SECRETS, GetOptions::new().with_prefix()).await?.iter().map(content).collect())
    }

    fn write_if_unchanged(self: &Arc<Self>, txn: Txn) -> Result<()> {
        match self.try_endpoints(async || self.txn(txn.clone()).await)?.succeeded() {
            true => Ok(()),
            false => Err(Error::Fatal("another process has just taken the prefix".into())),
        }
    }

    /// Tries every endpoint at least twice. The error lists the causes.
    fn try_endpoints<T>(&self, request: impl AsyncFn() -> Result<T>) -> Result<T> {
        self.runtime.block_on(async {
            let (started, mut attempts, mut causes) = (Instant::now(), 0, BTreeSet::new());
            while attempts < 2 * self.address.endpoints.len() || started.elapsed() < RETRY_TIME {
                match request().await {
                    Err(Error::Unavailable(cause)) => causes.insert(cause),
                    done => return done,
                };
                attempts += 1;
                sleep(RETRY_PAUSE).await;
            }
            Err(Error::Unavailable(Vec::from_iter(causes).join("; ")))
        })
    }
}
