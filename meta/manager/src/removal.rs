//! Draining and removing OSDs and nodes.
//!
//! An OSD is sealed in the map before the final check of the stripe records. No record can come to rely on a sealed OSD, so the result
//! of the check still holds when the removal commits.

mod checks;
mod uncommitted;

pub use uncommitted::uncommitted_refusal;

use crate::manager::Manager;
use crate::members::label;
use crate::protocol::{Error, Result, refused};
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::cluster::{ClusterMap, NodeId, NodeState, OsdEntry, OsdHealth, OsdState};
use std::time::Duration;

/// The pause after a final check has found stripes on a draining node.
const RECHECK_AFTER: Duration = Duration::from_secs(5);

/// No record names unsynced data, and a write can arrive after any check. Without parity, only a drained OSD is safe to erase.
pub fn unsynced_refusal(id: OsdId) -> String {
    format!(
        "{id} is needed: it may have the only copy of unsynced data, because a bucket has no parity; drain it (holdfast disk drain {}) \
         and let its writers sync; nothing was changed",
        id.0
    )
}

fn entry(map: &ClusterMap, id: OsdId) -> Result<&OsdEntry> {
    map.osds.get(&id).ok_or_else(|| Error::Refused(format!("there is no {id}; holdfast status lists the OSDs")))
}

fn set_state(map: &mut ClusterMap, osds: &[OsdId], state: OsdState) {
    for id in osds {
        map.osds.entry(*id).and_modify(|osd| osd.state = state);
    }
}

impl Manager {
    pub(crate) async fn drain_osd(&self, id: OsdId) -> Result<String> {
        let drain = self.store.update(|map, _| {
            if entry(map, id)?.state == OsdState::In {
                self.check_capacity_without(map, &[id])?;
                set_state(map, &[id], OsdState::Draining);
            }
            Ok(format!("{id} is draining and receives no new data: holdfast status shows the progress"))
        });
        drain.await
    }

    /// If the OSD's node is being removed, this cancels the whole removal.
    pub(crate) async fn cancel_drain(&self, id: OsdId) -> Result<String> {
        let _removing = self.removing.lock().await;
        let cancel = self.store.update(|map, _| {
            let OsdEntry { node, state, .. } = *entry(map, id)?;
            if !matches!(state, OsdState::Draining | OsdState::Sealed) {
                return Ok(format!("{id} is not being drained; nothing was changed"));
            }
            if map.nodes.get_mut(&node).is_some_and(|node| std::mem::take(&mut node.leaving)) {
                let osds = map.osds_of(node);
                set_state(map, &osds, OsdState::In);
                return Ok(format!("the removal of {node} is cancelled, and all of its OSDs are back in service"));
            }
            set_state(map, &[id], OsdState::In);
            Ok(format!("{id} is back in service"))
        });
        cancel.await
    }

    pub(crate) async fn remove_osd(&self, id: OsdId) -> Result<String> {
        let _removing = self.removing.lock().await;
        self.store.confirm().await?;
        let map = self.store.map();
        self.check_confirmed(&[id])?;
        if map.osds.contains_key(&id) || u32::from(id.0) >= map.next_osd {
            if !entry(&map, id)?.is_leaving() {
                self.check_capacity_without(&map, &[id])?;
            }
            // A stripe may have been published on the OSD after repair had passed it.
            self.remove_empty(&[id]).await.inspect_err(|_| self.deps.repair.look_at_all())?;
        }
        Ok(format!("{id} is out of the cluster"))
    }

    pub(crate) async fn release_osd(&self, id: OsdId) -> Result<String> {
        let _removing = self.removing.lock().await;
        let map = self.store.map();
        let osd = entry(&map, id)?;
        self.check_confirmed(&[id])?;
        let has_sole_copies =
            osd.health == OsdHealth::Up && self.store.service.status().buckets.iter().any(|(bucket, _)| bucket.code.m == 0);
        // This comes before the records are read, so a stripe that is published meanwhile is counted there.
        let may_have_unsynced = has_sole_copies && (!osd.is_leaving() || !self.await_writes_in_flight(&[id]).await?);
        let refusal = match may_have_unsynced {
            true => Some(unsynced_refusal(id)),
            false => uncommitted_refusal(&self.store.service, &*self.deps.objects, id, &self.erasing()).await?,
        };
        self.check_readable_without(&[id]).await?;
        if let Some(why) = refusal {
            return refused(why);
        }
        self.released.lock().insert(id, tokio::time::Instant::now());
        Ok(format!("every stripe can be read without {id}"))
    }

    pub(crate) async fn remove_node(&self, id: NodeId) -> Result<String> {
        let alive = self.is_alive(id).await?;

        let _removing = self.removing.lock().await;
        let map = self.store.map();
        let Some(node) = map.nodes.get(&id) else {
            return if map.is_removed(id) { Ok(format!("{id} is out of the cluster")) } else { refused(format!("there is no {id}")) };
        };
        let name = label(id, node);
        if alive {
            self.check_confirmed(&map.osds_of(id))?;
        }

        if node.voter {
            let staying =
                || map.nodes.iter().filter(|(other, node)| **other != id && node.roles.meta && !node.leaving).map(|(_, node)| node);
            let running = staying().filter(|node| node.state == NodeState::Up).count();
            if running <= staying().filter(|node| node.voter && node.state != NodeState::Up).count() {
                return refused(format!(
                    "the metadata would have no majority without {name}; first start or join another node with the meta role. Nothing was changed"
                ));
            }
        }

        if !alive {
            let osds = map.osds_of(id);
            self.seal_and_remove(&osds, self.check_readable_without(&osds)).await?;
        }

        let leave = self.store.update(|map, _| {
            let osds = map.osds_of(id);
            if osds.iter().any(|osd| !map.osds[osd].is_leaving()) {
                self.check_capacity_without(map, &osds)?;
            }
            set_state(map, &osds, OsdState::Draining);
            map.nodes.entry(id).and_modify(|node| node.leaving = true);
            Ok(())
        });
        leave.await?;

        Ok(match alive {
            true => format!("{name} is being drained and will then be removed"),
            false => format!("{name} is down and is being removed; its shards are rebuilt from the other nodes"),
        })
    }

    /// Removes the OSDs of leaving nodes once they are empty, and then the nodes once they have left the Raft group.
    pub(crate) async fn continue_removals(&self) -> Result<()> {
        let removing = self.removing.lock().await;
        let (map, mut blocked) = (self.store.map(), false);
        for (id, node) in map.nodes.iter().filter(|(_, node)| node.leaving) {
            let osds = map.osds_of(*id);
            if !osds.is_empty() {
                let census = self.census_for(&self.availability(&map));
                if census.is_some_and(|census| osds.iter().all(|osd| !census.refers_to(*osd))) {
                    blocked |= self.remove_empty(&osds).await.is_err();
                }
            } else if self.store.log.members().iter().all(|member| member.node != *id) {
                self.store.update(|map, _| Ok(map.nodes.remove(id))).await?;
                tracing::info!("{} is removed", label(*id, node));
            }
        }
        drop(removing);
        if blocked {
            // A write that began before the drain was published after repair had passed it.
            self.deps.repair.look_at_all();
            tokio::time::sleep(RECHECK_AFTER).await;
        }
        Ok(())
    }

    async fn remove_empty(&self, osds: &[OsdId]) -> Result<()> {
        // Sealing costs writes in flight their shards there, so it comes only when the removal is all but certain.
        self.check_unreferenced(osds).await?;
        self.await_writes_in_flight(osds).await?;
        self.seal_and_remove(osds, self.check_unreferenced(osds)).await
    }

    /// Seals the OSDs, and removes them if `check` then passes. The caller holds `removing`.
    async fn seal_and_remove(&self, osds: &[OsdId], check: impl Future<Output = Result<()>>) -> Result<()> {
        if osds.is_empty() {
            return Ok(());
        }
        let seal = self.store.update(|map, _| {
            let before = map.osds.clone();
            set_state(map, osds, OsdState::Sealed);
            Ok(before)
        });
        let before = seal.await?;
        let checked = check.await;
        let finish = self.store.update(|map, _| {
            for (id, osd) in before.iter().filter(|(id, _)| osds.contains(id)) {
                if checked.is_ok() {
                    map.osds.remove(id);
                } else {
                    set_state(map, &[*id], osd.state);
                }
            }
            Ok(())
        });
        finish.await?;
        checked
    }
}
