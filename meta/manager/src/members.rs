//! Adding nodes and OSDs to the map, and finding them in it.

use crate::protocol::{Error, Join, Member, Result, refused};
use holdfast_objstore_proto::cluster::{ClusterMap, HostId, NodeEntry, NodeId, NodeState, OsdEntry, OsdHealth, OsdState};
use holdfast_objstore_proto::{Code, DeviceId, OsdId};

const NODES_MAX: usize = 2048;
const JOIN_OSDS_MAX: u16 = 4096;
const NAME_BYTES_MAX: usize = 255;

/// The uncommitted first map. Each OSD comes with its device and whether it is draining.
pub fn founding_map(founder: &Member, code: Code, osds: &[(OsdId, DeviceId, bool)], next_osd: u16) -> Result<ClusterMap> {
    if !founder.roles.meta {
        return refused("the first node of a cluster needs the meta role");
    }
    let mut map = ClusterMap { next_osd: next_osd.into(), ..ClusterMap::empty(code) };
    let node = add_node(&mut map, founder, [0; 32])?;
    map.nodes.entry(node).and_modify(|entry| (entry.voter, entry.state) = (true, NodeState::Up));
    for &(id, device, draining) in osds {
        let state = if draining { OsdState::Draining } else { OsdState::In };
        map.osds.insert(id, OsdEntry { node, device, state, health: OsdHealth::Up });
    }
    map.validate().map_err(Error::Refused)?;
    Ok(map)
}

/// Finds a node by host name, address or id. Of several matches it picks the only one that is down, as after a host was wiped and rejoined.
pub fn find_node(map: &ClusterMap, name: &str) -> Result<NodeId> {
    let name = name.trim();
    let number = name.strip_prefix("node.").unwrap_or(name).parse().ok().map(NodeId);
    let named = |id: &NodeId, node: &NodeEntry| node.host.eq_ignore_ascii_case(name) || node.address == name || Some(*id) == number;
    let found: Vec<_> = map.nodes.iter().filter(|(id, node)| named(id, node)).collect();
    let down: Vec<_> = found.iter().copied().filter(|(_, node)| node.state == NodeState::Down).collect();
    let list = |nodes: Vec<(&NodeId, &NodeEntry)>| nodes.iter().map(|(id, node)| label(**id, node)).collect::<Vec<_>>().join(", ");
    match (&found[..], &down[..]) {
        ([(id, _)], _) | (_, [(id, _)]) => Ok(**id),
        ([], _) => refused(format!("there is no node {name}; this cluster has {}", list(map.nodes.iter().collect()))),
        _ => refused(format!("{name} matches {}; name one by its id", list(found))),
    }
}

/// A node as messages name it.
pub fn label(id: NodeId, node: &NodeEntry) -> String {
    format!("{id} (host {}, {})", node.host, node.address)
}

/// Whether the node is down and another node has taken its address.
///
/// The other node may be the older one: a host that boots without its data disk joins as a new node, and later returns as the old one.
/// If both are down, the address belongs to the one that ran last. That node still has its OSDs and its vote.
pub(crate) fn is_replaced(map: &ClusterMap, id: NodeId) -> bool {
    let Some(down) = map.nodes.get(&id).filter(|node| node.state == NodeState::Down) else { return false };
    let claim = |id: NodeId, node: &NodeEntry| {
        let has_osds = map.osds.values().any(|osd| osd.node == id && osd.health != OsdHealth::Out);
        (node.state == NodeState::Up, has_osds, node.voter, id)
    };
    let mut rivals = map.nodes.iter().filter(|(other, node)| **other != id && node.address == down.address);
    rivals.any(|(other, node)| node.state != NodeState::Joining && claim(*other, node) > claim(id, down))
}

/// Adds a node with reserved OSD ids. A repeated request gets the same node.
pub(crate) fn admit(map: &mut ClusterMap, join: &Join) -> Result<NodeId> {
    let Member { host, address, roles } = &join.member;
    if join.osds > JOIN_OSDS_MAX || (join.osds > 0 && !roles.osd) {
        return refused(format!("a node joins with at most {JOIN_OSDS_MAX} OSDs, and with none unless it has the osd role"));
    }

    if let Some((&id, node)) = map.nodes.iter().find(|(id, node)| node.join_key == join.key && **id != NodeId::FOUNDER) {
        if (&node.host, &node.address, &node.roles, map.osds_of(id).len()) == (host, address, roles, join.osds.into()) {
            return Ok(id);
        }
        if node.state != NodeState::Joining {
            return refused(format!("this node has already joined as {}", label(id, node)));
        }
    }

    // An unfinished join holds no data and no vote. It gives way to a new attempt with other flags or a new key.
    map.nodes.retain(|_, node| node.state != NodeState::Joining || (node.join_key != join.key && node.address != *address));
    map.osds.retain(|_, osd| map.nodes.contains_key(&osd.node));
    if let Some((id, node)) = map.nodes.iter().find(|(_, node)| node.address == *address && node.state == NodeState::Up) {
        return refused(format!("the address {address} belongs to {}, which is running", label(*id, node)));
    }

    let id = add_node(map, &join.member, join.key)?;
    for _ in 0..join.osds {
        add_osd(map, id)?;
    }
    Ok(id)
}

/// An id for a new OSD. It is the same until the node reports that OSD.
pub(crate) fn reserve_osd(map: &mut ClusterMap, node: NodeId) -> Result<OsdId> {
    match map.nodes.get(&node) {
        Some(entry) if !entry.roles.osd => return refused(format!("{} does not have the osd role", label(node, entry))),
        Some(entry) if !entry.leaving => {}
        _ => return refused(format!("{node} is leaving the cluster")),
    }
    match map.osds.iter().find(|(_, osd)| osd.node == node && osd.state == OsdState::Reserved) {
        Some((id, _)) => Ok(*id),
        None => add_osd(map, node),
    }
}

pub(crate) fn check_address(address: &str) -> Result<()> {
    match address.rsplit_once(':') {
        Some((host, port)) if is_name(host) && port.len() <= 5 && port.parse::<std::num::NonZeroU16>().is_ok() => Ok(()),
        _ => refused("a node's address has the form HOST:PORT"),
    }
}

fn is_name(text: &str) -> bool {
    !text.trim().is_empty() && text.len() <= NAME_BYTES_MAX && !text.contains(char::is_control)
}

fn add_node(map: &mut ClusterMap, member: &Member, join_key: [u8; 32]) -> Result<NodeId> {
    let Member { host, address, roles } = member.clone();
    check_address(&address)?;
    if !is_name(&host) {
        return refused(format!("a host name has 1 to {NAME_BYTES_MAX} bytes and no control characters"));
    }
    if map.nodes.len() >= NODES_MAX {
        return refused(format!("the cluster has {NODES_MAX} nodes already"));
    }
    let id = NodeId(map.next_node);
    let neighbour = map.nodes.values().find(|node| node.host.eq_ignore_ascii_case(&host));
    // A host is numbered after its first node.
    let host_id = neighbour.map_or(HostId((id.0 - NodeId::FOUNDER.0) as u32), |node| node.host_id);
    map.next_node += 1;
    map.nodes.insert(id, NodeEntry { host, host_id, address, roles, state: NodeState::Joining, leaving: false, voter: false, join_key });
    Ok(id)
}

fn add_osd(map: &mut ClusterMap, node: NodeId) -> Result<OsdId> {
    let Some(id) = u16::try_from(map.next_osd).ok().filter(|id| *id < u16::MAX).map(OsdId) else {
        return refused("the cluster has used all of its 65,535 OSD ids");
    };
    map.next_osd += 1;
    map.osds.insert(id, OsdEntry { node, device: DeviceId(0), state: OsdState::Reserved, health: OsdHealth::Down });
    Ok(id)
}
