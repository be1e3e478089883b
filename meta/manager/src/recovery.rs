//! The nodes and OSDs that joined after the map from which a cluster was recovered.
//!
//! They may hold the only shards of restored files. An id below the map's next one counts as removed, so a recovered map skips no node or
//! OSD id until it assigns one or is confirmed. Until then, a node that returns with a later map of the lost history adds its members.

use crate::Manager;
use crate::protocol::{Error, Result};
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::cluster::{ClusterMap, NodeEntry, NodeId, NodeState, OsdEntry, OsdHealth};
use std::sync::atomic::Ordering;

/// A recovery skips this many node, OSD and token ids, because lost commands may have assigned some.
pub(crate) const IDS_SKIPPED: u32 = 256;

pub(crate) fn skip_member_ids(map: &mut ClusterMap) {
    map.next_node += u64::from(IDS_SKIPPED);
    map.next_osd += IDS_SKIPPED;
}

/// Whether `lost`, a map from before a recovery, has members that `recovered` has never heard of.
pub fn knows_more(lost: &ClusterMap, recovered: &ClusterMap) -> bool {
    lost.version.incarnation < recovered.version.incarnation && (lost.next_node > recovered.next_node || lost.next_osd > recovered.next_osd)
}

/// Adds those members. They are down until their node reports.
pub(crate) fn add_lost_members(map: &mut ClusterMap, lost: &ClusterMap) {
    if !knows_more(lost, map) || lost.validate().is_err() {
        return;
    }
    for (id, node) in lost.nodes.range(NodeId(map.next_node)..) {
        let state = if node.state == NodeState::Up { NodeState::Down } else { node.state };
        map.nodes.insert(*id, NodeEntry { state, voter: false, ..node.clone() });
    }
    for (id, osd) in &lost.osds {
        if u32::from(id.0) >= map.next_osd && map.nodes.contains_key(&osd.node) {
            map.osds.insert(*id, OsdEntry { health: OsdHealth::Down, ..osd.clone() });
        }
    }
    (map.next_node, map.next_osd) = (map.next_node.max(lost.next_node), map.next_osd.max(lost.next_osd));
}

/// Runs `assign` after a skip. The skip is undone if `assign` needs no new id, as for a repeated request.
pub(crate) fn assign_after_skip<T>(map: &mut ClusterMap, assign: impl FnOnce(&mut ClusterMap) -> Result<T>) -> Result<T> {
    let before = (map.next_node, map.next_osd);
    skip_member_ids(map);
    let skipped = (map.next_node, map.next_osd);
    let assigned = assign(map);
    if (map.next_node, map.next_osd) == skipped {
        (map.next_node, map.next_osd) = before;
    }
    assigned
}

/// Why a working OSD may not be removed or replaced before a restore is confirmed.
pub fn unconfirmed_refusal(osd: OsdId) -> String {
    format!("{osd} may hold data that the restored metadata does not know; run `holdfast meta confirm` first; nothing was changed")
}

impl Manager {
    /// Refuses to give up a working OSD while it may hold data that only another backup refers to.
    pub(crate) fn check_confirmed(&self, osds: &[OsdId]) -> Result<()> {
        let serving = self.availability(&self.store.map()).serving;
        match osds.iter().find(|osd| serving.contains_key(osd) && self.deps.unconfirmed.load(Ordering::Acquire)) {
            Some(osd) => Err(Error::Refused(unconfirmed_refusal(*osd))),
            None => Ok(()),
        }
    }

    /// A later leader skips again, because it cannot know of this skip.
    fn owes_skip(&self, map: &ClusterMap) -> bool {
        let has_skipped = self.skipped_to.lock().is_some_and(|next_node| map.next_node >= next_node);
        !has_skipped && self.deps.unconfirmed.load(Ordering::Acquire)
    }

    /// Why no id may be assigned now. The skip would shut out a node that may have the shards of unreadable stripes.
    pub(crate) async fn obstacle_to_new_ids(&self) -> Result<Option<Error>> {
        const WHY: &str = "some recovered data is unreadable, and may be on a node that a new member would shut out; \
                           first start all surviving nodes, or run holdfast meta confirm";
        let map = self.store.map();
        if !self.owes_skip(&map) {
            return Ok(None);
        }
        let (osds, has_lost) = (self.availability(&map), self.deps.repair.progress().lost > 0);
        match self.census_for(&osds).filter(|census| !census.is_provisional) {
            Some(census) => return Ok((has_lost || census.unreadable > 0).then(|| Error::Refused(WHY.into()))),
            None if has_lost => return Ok(Some(Error::Unavailable(WHY.into()))),
            None => {}
        }
        let mut after = None;
        while let Some(page) = self.next_stripes(&mut after).await? {
            if page
                .iter()
                .any(|stripe| stripe.osds.iter().filter(|osd| osds.serving.contains_key(*osd)).count() < usize::from(stripe.code.k))
            {
                return Ok(Some(Error::Unavailable(WHY.into())));
            }
        }
        Ok(None)
    }

    /// Runs a change that may assign node or OSD ids. The caller discards the map after an error.
    pub(crate) fn assign_ids<T>(
        &self,
        map: &mut ClusterMap,
        obstacle: Option<Error>,
        assign: impl FnOnce(&mut ClusterMap) -> Result<T>,
    ) -> Result<T> {
        if !self.owes_skip(map) {
            return assign(map);
        }
        let next_node = map.next_node;
        let assigned = assign_after_skip(map, assign)?;
        if map.next_node != next_node {
            obstacle.map_or(Ok(()), Err)?;
            *self.skipped_to.lock() = Some(map.next_node);
        }
        Ok(assigned)
    }

    /// Confirms recovered metadata. Members that no node has reported count as removed from now on. Not cancel-safe.
    pub async fn confirm_recovery(&self) -> Result<()> {
        let skip = self.store.update(|map, _| {
            if self.owes_skip(map) {
                skip_member_ids(map);
            }
            Ok(())
        });
        skip.await?;
        Ok(self.store.service.set_unconfirmed(false).await?)
    }
}
