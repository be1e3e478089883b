//! `holdfast cluster ok-to-stop`: whether the cluster keeps serving while a node restarts.

use anyhow::ensure;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use serde_json::json;

pub async fn run(mut client: Client, name: String, reserve: bool, as_json: bool) -> anyhow::Result<()> {
    let status = client.typed_status().await?;
    let (id, obstacles) = if status.lacks_leader() {
        (None, vec![status.verdict.reasons.first().map_or("no leader answers".into(), String::clone)])
    } else {
        let id = client.call(api::FindNodeRequest { name: name.clone() }).await?.node;
        let obstacles = match reserve {
            true => client.call(api::ReserveStopRequest { node: id }).await?.obstacles,
            false => client.call(api::CheckStopRequest { node: id }).await?.obstacles,
        };
        (Some(id), obstacles)
    };
    if as_json {
        println!("{:#}", json!({ "node": id, "ok_to_stop": obstacles.is_empty(), "reasons": obstacles }));
    } else if obstacles.is_empty() {
        println!("node {name} can stop now");
    }
    ensure!(obstacles.is_empty(), "node {name} cannot stop now: {}", obstacles.join("; "));
    Ok(())
}
