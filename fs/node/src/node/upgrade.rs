//! Raises the format level of a networked cluster.
//!
//! The leader takes every node through three steps. Between the second and the third it logs `RaiseFormatLevel`, which is the only
//! commit point. Three things keep an older process from arriving after the check:
//!
//! - The leader admits no node and no older session until it has finished.
//! - An older release refuses the files of a node that has announced the level.
//! - From the commit on, the transport refuses older releases.
//!
//! A failure before the commit leaves the level unchanged. After it, a node that missed the last step learns the level from any reply.

use super::{Leader, Node, STORE_RETRY};
use crate::wire::Call;
use futures::future::join_all;
use holdfast_meta_manager::{Error, Result, label};
use holdfast_meta_server::SessionStatus;
use holdfast_objstore_base::exec;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::cluster::{ClusterMap, NodeId, NodeState};
use holdfast_objstore_rpc::{Caller, Peer, Release, Version};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// A step writes a small file to each disk of a node, and gives up on a disk after 15 s.
const STEP_TIMEOUT: Duration = Duration::from_secs(40);
/// Covers the three steps and the commit.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(180);
/// A loaded node may need seconds for a TLS handshake.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(10);

/// What a node does with its cluster files. Every step may be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LevelStep {
    /// Fails unless every file is readable. Changes nothing.
    Check,
    /// Makes older releases refuse the files.
    Announce,
    /// Records a level that the metadata has reached.
    Commit,
}

impl Node {
    /// Raises the cluster to the newest level of this build, and returns the previous level.
    pub async fn upgrade(&self) -> Result<FormatLevel> {
        let (previous, level) = (self.client.level().get(), FormatLevel::NEWEST);
        if previous < level {
            // The leader checks again, but an older leader could not.
            refuse_if(self.unfit_nodes(level).await)?;
        }
        self.client.link.call_leader(Call::Upgrade { level: level.0 }, UPGRADE_TIMEOUT).await.map(|_| previous)
    }

    /// The release of each of `nodes` that answers within `timeout`.
    pub async fn releases(&self, nodes: Vec<NodeId>, timeout: Duration) -> BTreeMap<NodeId, Release> {
        let asked: Vec<_> = nodes.into_iter().map(|id| self.release_of(id, timeout)).collect();
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn release_of(&self, id: NodeId, timeout: Duration) -> Option<(NodeId, Release)> {
        Some((id, self.client.link.release_of(self.target_of(id).ok()?, timeout).await.ok()?))
    }

    pub(super) async fn lead_upgrade(&self, leader: Arc<Leader>, level: FormatLevel) -> Result<()> {
        let _no_joins = leader.joins.write().await;
        if self.client.level().allows(level) {
            return Ok(());
        }

        refuse_if(self.unfit_nodes(level).await)?;
        let service = leader.background.service.clone();
        let (_no_older_sessions, older) = service.exclude_older_sessions(level).await;

        let map = self.client.map();
        refuse_if(older.iter().filter_map(|session| describe_mount(&map, session)).collect())?;

        refuse_if(self.on_every_node(LevelStep::Check, level).await)?;
        let failures = self.on_every_node(LevelStep::Announce, level).await;
        if !failures.is_empty() {
            let outcome = "the format level is unchanged, but older releases may refuse some nodes; run the upgrade again";
            return Err(Error::Refused(format!("{}; {outcome}", failures.join("; "))));
        }

        // The service reads the metadata database, which can block.
        let raised = self.data.spawn(exec::background(async move { service.raise_format_level(level).await }));
        raised.await.map_err(|e| Error::Unavailable(format!("the upgrade was interrupted: {e}")))??;
        tracing::info!("the cluster is now at format level {level}");
        for failure in self.on_every_node(LevelStep::Commit, level).await {
            tracing::warn!("{failure}; the node records format level {level} as soon as it can");
        }
        Ok(())
    }

    /// Keeps the cluster files at the level that this node has learnt. Runs until dropped.
    pub(super) async fn store_levels(&self) {
        let mut stored = FormatLevel::OLDEST_SERVED;
        loop {
            let level = self.client.level().get();
            if level > stored {
                match self.machine.store_level(LevelStep::Commit, level).await {
                    Ok(()) => stored = level,
                    Err(why) => {
                        tracing::warn!("cannot record format level {level}: {why}");
                        sleep(STORE_RETRY).await;
                    }
                }
            }
            sleep(self.config.heartbeat_every).await;
        }
    }

    /// A sentence for each node that is not running a release for `level`.
    async fn unfit_nodes(&self, level: FormatLevel) -> Vec<String> {
        let map = self.client.map();
        let up = map.nodes.iter().filter(|(_, node)| node.state == NodeState::Up).map(|(id, _)| *id).collect();
        let releases = self.releases(up, SURVEY_TIMEOUT).await;
        let unfit = map.nodes.iter().filter_map(|(id, node)| {
            let trouble = match releases.get(id) {
                Some(release) if release.supports(level) => return None,
                Some(release) => format!("runs release {}: restart it with this release", release.version()),
                None if node.state == NodeState::Joining => "has not finished joining: start it, or remove it".into(),
                None => "is down: start it, or remove it".into(),
            };
            Some(format!("{} {trouble}", label(*id, node)))
        });
        unfit.collect()
    }

    /// Returns a sentence for each node that failed.
    async fn on_every_node(&self, step: LevelStep, level: FormatLevel) -> Vec<String> {
        let map = self.client.map();
        let calls: Vec<_> =
            map.nodes.keys().map(|id| self.call_node(*id, Call::LevelStep { step, level: level.0 }, STEP_TIMEOUT)).collect();
        let outcomes = join_all(calls).await;
        map.nodes
            .iter()
            .zip(outcomes)
            .filter_map(|((id, node), outcome)| Some(format!("{}: {}", label(*id, node), outcome.err()?)))
            .collect()
    }
}

pub(super) fn known_level(level: u32) -> Result<FormatLevel> {
    match FormatLevel(level) {
        level if level <= FormatLevel::NEWEST => Ok(level),
        _ => Err(Error::Refused(format!("release {} does not support format level {level}", Version::current()))),
    }
}

fn refuse_if(obstacles: Vec<String>) -> Result<()> {
    match obstacles.is_empty() {
        true => Ok(()),
        false => Err(Error::Refused(format!("cannot raise the format level: {}; nothing was changed", obstacles.join("; ")))),
    }
}

/// `None` for the session of a node. Every node runs a newer release by now, so the process that opened it is gone.
fn describe_mount(map: &ClusterMap, session: &SessionStatus) -> Option<String> {
    let Some(Peer::Client(token) | Peer::Scoped(token)) = session.owner else { return None };
    let label = map.tokens.get(&token).filter(|entry| !entry.name.is_empty()).map(|entry| format!(" {:?}", entry.name));
    let name = format!("the mount with {} and client token {}{}", session.id, token.0, label.unwrap_or_default());
    Some(match session.caller.as_deref() {
        Some(Caller { release, address: Some(address) }) => {
            format!("{name} on {address} runs release {}: unmount it, or wait for its lease to end if it was killed", release.version())
        }
        _ => format!("{name} has not reached this leader yet: wait until it has, or until its lease ends"),
    })
}
