//! `holdfast cluster ok-to-stop`: whether the cluster keeps serving while a node restarts.
//!
//! The leader examines every stripe. Release `1b00535` cannot, so during an upgrade from it the answer comes from `status`.

use anyhow::ensure;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::node::Status;
use serde_json::json;
use std::time::Duration;

/// The first protocol version that has the request.
const PROTOCOL_MIN: u16 = 2;
/// A leader of release `1b00535` shows a stopped node as up for 5 s, and longer under load.
const DETECTION_WAIT: Duration = Duration::from_secs(8);
const LEADER_CHANGED: &str = "the leader changed; try again";

pub async fn run(mut client: Client, name: String, reserve: bool, as_json: bool) -> anyhow::Result<()> {
    let status = client.typed_status().await?;
    let (id, obstacles) = if status.lacks_leader() {
        (None, vec![status.verdict.reasons.first().map_or("no leader answers".into(), String::clone)])
    } else {
        let id = client.call(api::FindNodeRequest { name: name.clone() }).await?.node;
        let protocol = status.nodes.iter().find(|node| node.entry.leader).and_then(|leader| leader.release.protocol);
        match protocol.is_some_and(|protocol| protocol.0 >= PROTOCOL_MIN) {
            _ if reserve => (Some(id), client.call(api::ReserveStopRequest { node: id }).await?.obstacles),
            true => (Some(id), client.call(api::CheckStopRequest { node: id }).await?.obstacles),
            false => (Some(id), ask_older_leader(&mut client, &status, id).await?),
        }
    };
    if as_json {
        println!("{:#}", json!({ "node": id, "ok_to_stop": obstacles.is_empty(), "reasons": obstacles }));
    } else if obstacles.is_empty() {
        println!("node {name} can stop now");
    }
    ensure!(obstacles.is_empty(), "node {name} cannot stop now: {}", obstacles.join("; "));
    Ok(())
}

async fn ask_older_leader(client: &mut Client, first: &Status, id: u64) -> anyhow::Result<Vec<String>> {
    let obstacles = obstacles_by_status(first, id);
    if !obstacles.is_empty() {
        return Ok(obstacles);
    }
    tokio::time::sleep(DETECTION_WAIT).await;
    let second = client.typed_status().await?;
    // A new leader begins its count anew.
    Ok(if second.term == first.term { obstacles_by_status(&second, id) } else { vec![LEADER_CHANGED.into()] })
}

/// `status` has only the tolerance for the worst host, so this may refuse a node that could stop.
fn obstacles_by_status(status: &Status, id: u64) -> Vec<String> {
    let node = status.nodes.iter().map(|node| &node.entry).find(|node| node.id.0 == id);
    let Some(node) = node.filter(|_| status.leader.is_some()) else { return vec![LEADER_CHANGED.into()] };
    if node.state == "down" {
        return Vec::new();
    }

    let tolerance = status.tolerance.unwrap_or_default();
    let may_lead = node.voter || (status.etcd.is_some() && node.roles.iter().any(|role| role == "meta"));
    let mut obstacles = Vec::new();
    if may_lead && tolerance.metadata.hosts == 0 {
        obstacles.push("the metadata would not survive the loss of a host".to_string());
    }

    if status.osds.iter().any(|osd| osd.node == Some(node.id)) {
        let is_incomplete =
            status.repair.state != "idle" || status.metadata.missing > 0 || status.osds.iter().any(|osd| osd.state == "damaged");
        if tolerance.data.hosts == 0 {
            obstacles.push("the stored data or the default code would not survive the loss of a host".into());
        } else if is_incomplete {
            obstacles.push("repair has not finished".into());
        }
    }

    if !obstacles.is_empty() {
        obstacles.extend(status.verdict.reasons.clone());
    }
    obstacles
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_leader_is_judged_by_its_tolerance_and_its_repair() {
        let node = |id, voter| json!({ "id": id, "host": "", "address": "", "roles": [], "voter": voter, "leader": voter, "state": "up" });
        let healthy = json!({
            "leader": 1, "repair": { "state": "idle" }, "metadata": { "missing": 0 }, "osds": [{ "node": 1, "state": "up" }],
            "nodes": [node(1, true), node(2, false)],
            "tolerance": { "data": { "hosts": 1, "disks": 1 }, "metadata": { "hosts": 1, "disks": 1 } },
        });
        assert_eq!(obstacles_by_status(&serde_json::from_value(healthy.clone()).unwrap(), 1), [""; 0]);
        let troubles = [
            ("/tolerance/metadata/hosts", json!(0)),
            ("/tolerance/data/hosts", json!(0)),
            ("/repair/state", json!("walking")),
            ("/metadata/missing", json!(3)),
            ("/osds/0/state", json!("damaged")),
        ];
        for (field, value) in troubles {
            let mut status = healthy.clone();
            *status.pointer_mut(field).unwrap() = value;
            let status = serde_json::from_value(status).unwrap();
            assert_eq!((obstacles_by_status(&status, 1).len(), obstacles_by_status(&status, 2).len()), (1, 0), "{field}");
        }
    }
}
