//! Finds the leader. Every target is probed independently, so a silent node delays nothing.

use super::session::TIMEOUT_MIN;
use super::wire::{LeaseRequest, Tenure};
use crate::{MetaError, MetaResult};
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_base::told::Told;
use holdfast_objstore_rpc::{Channel, Error, Message, Network, Service, Target};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The pause between probes of one node. It grows during a long outage.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(super) struct Leader {
    pub tenure: Tenure,
    pub lease: Arc<dyn Channel>,
    pub meta: Arc<dyn Channel>,
}

impl Leader {
    /// One attempt. Transport failures become `NotLeader`, because only discovery can judge them.
    pub async fn ask<T: DeserializeOwned>(&self, request: &LeaseRequest, timeout: Duration) -> MetaResult<T> {
        send(&*self.lease, request, timeout).await.and_then(|reply| reply.value()).unwrap_or(Err(MetaError::NotLeader))
    }
}

async fn send(channel: &dyn Channel, request: &LeaseRequest, timeout: Duration) -> Result<Message, Error> {
    channel.call(Message::new(request, Bytes::new())?, timeout).await
}

pub(super) struct Discovery {
    network: Arc<dyn Network>,
    targets: Arc<Told<Vec<Target>>>,
    channels: Mutex<BTreeMap<Target, Arc<dyn Channel>>>,
}

impl Discovery {
    pub fn new(network: Arc<dyn Network>, targets: Arc<Told<Vec<Target>>>) -> Self {
        Self { network, targets, channels: Mutex::default() }
    }

    /// Waits for a leader later than `after`. Fails with `NotPermitted` if the cluster refuses this identity.
    pub async fn find(&self, after: Option<Tenure>) -> MetaResult<Leader> {
        loop {
            let changed = self.targets.changed();
            tokio::select! {
                biased;
                found = self.search(after) => return found,
                () = changed => {}
            }
        }
    }

    fn current_channels(&self) -> Vec<(Target, Arc<dyn Channel>)> {
        let (targets, mut channels) = (self.targets.get(), self.channels.lock());
        channels.retain(|target, _| targets.contains(target));
        for target in targets {
            channels.entry(target.clone()).or_insert_with(|| self.network.channel(target, Service::Lease));
        }
        channels.clone().into_iter().collect()
    }

    async fn search(&self, after: Option<Tenure>) -> MetaResult<Leader> {
        let (channels, started) = (self.current_channels(), Instant::now());
        let probe = |n: usize, pause: Duration| {
            let channel = channels[n].1.clone();
            async move {
                tokio::time::sleep(pause).await;
                (n, send(&*channel, &LeaseRequest::Probe, TIMEOUT_MIN).await.and_then(|reply| reply.value::<MetaResult<Tenure>>()))
            }
        };
        let mut probes: FuturesUnordered<_> = (0..channels.len()).map(|n| probe(n, Duration::ZERO)).collect();
        let mut failures = vec![None; channels.len()];
        while let Some((n, result)) = probes.next().await {
            if let Ok(Ok(tenure)) = result
                && Some(tenure) > after
            {
                let (target, lease) = channels[n].clone();
                return Ok(Leader { tenure, lease, meta: self.network.channel(target, Service::Meta) });
            }
            failures[n] = result.err();
            if let Some(reason) = refusal(&failures) {
                tracing::warn!("the cluster refuses this client: {reason}");
                return Err(MetaError::NotPermitted);
            }
            probes.push(probe(n, (started.elapsed() / 20).clamp(PAUSE_MIN, PAUSE_MAX)));
        }
        std::future::pending().await
    }
}

/// One refusal may come from another cluster at an old address. It counts once half of the nodes refuse and no node accepts.
fn refusal(failures: &[Option<Error>]) -> Option<&Error> {
    let refusals: Vec<_> = failures.iter().flatten().filter(|error| matches!(error, Error::Refused(_))).collect();
    refusals.first().copied().filter(|_| 2 * refusals.len() >= failures.len() && failures.iter().all(Option::is_some))
}
