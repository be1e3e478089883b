//! `holdfast cluster …` and `holdfast node …`: settings, voters, node removal and recovery.

use super::status::repair_line;
use super::transfer;
use crate::args::{Cluster, Node, Removal, Target};
use crate::output::text;
use crate::prompt;
use anyhow::Context;
use holdfast_fs_daemon::admin::client::{Client, data_directory};
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::node::Status;
use holdfast_fs_daemon::node::member::Recovery;
use holdfast_fs_daemon::storage::offline::Run;
use std::path::Path;
use std::time::{Duration, Instant};

const ELECTION_WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A removal reports its progress once in this many polls.
const POLLS_PER_REPORT: u64 = 20;

pub async fn run(command: Cluster) -> anyhow::Result<()> {
    match command {
        Cluster::Token(args) => super::token::run_released(*args).await,
        Cluster::Set {
            code: None,
            rebuild_after: None,
            repair_share: None,
            compress: None,
            new_buckets: None,
            disks_encrypted: None,
            data,
        } => {
            let mut client = data.connect().await?;
            let status = status_from_leader(&mut client).await?;
            print_settings(&status);
            print_s3_settings(&client.call(api::GetS3SettingsRequest {}).await?);
            Ok(())
        }
        Cluster::Set { code, rebuild_after, repair_share, compress, new_buckets, disks_encrypted, data } => {
            let mut client = data.connect().await?;

            if let Some(code) = code {
                println!("{}", client.call(api::SetDefaultCodeRequest { code: code.to_string() }).await?.message);
            }
            if let Some(delay) = rebuild_after {
                println!("{}", client.call(api::SetRebuildAfterRequest { delay_ms: api::milliseconds(delay) }).await?.message);
            }
            if let Some(percent) = repair_share {
                println!("{}", client.call(api::SetRepairShareRequest { percent: percent.into() }).await?.message);
            }
            if let Some(method) = compress {
                println!("{}", client.call(api::SetCompressionRequest { method }).await?.message);
            }
            if new_buckets.is_some() || disks_encrypted.is_some() {
                print_s3_settings(&client.call(api::SetS3SettingsRequest { new_buckets, disks_encrypted }).await?);
            }

            Ok(())
        }
        Cluster::Id { data } => {
            println!("{}", data.connect().await?.cluster_id().await?);
            Ok(())
        }
        Cluster::Export { with_secrets, data } => transfer::export(data.connect().await?, with_secrets).await,
        Cluster::Import { file, from_minio, without_quotas, minio_root_user, dry_run, of } => {
            let mut given = if from_minio { transfer::read_minio(&file, minio_root_user.as_deref())? } else { transfer::read(&file)? };

            if without_quotas {
                for bucket in &mut given.settings.buckets {
                    bucket.quotas.clear();
                    bucket.owner_quotas.clear();
                }
            }

            transfer::import(of.connect().await?, given, dry_run).await
        }
        Cluster::Voters { count, yes, of } => voters(of.connect().await?, count, yes).await,
        Cluster::Rotate { force, data } => super::rotate::run(&data.path()?, force),
        // Recovery blocks and runs its own runtime.
        Cluster::Recover { yes, dry_run, data } => tokio::task::spawn_blocking(move || recover(&data.path()?, yes, dry_run)).await?,
    }
}

pub async fn run_for_node(command: Node) -> anyhow::Result<()> {
    match command {
        Node::List { data, json } => list_nodes(data.connect().await?, json).await,
        Node::OkToStop { node, reserve, json, of } => super::ok_to_stop::run(of.connect().await?, node, reserve, json).await,
        Node::Maintenance { node, lasts, end, of } => {
            let mut client = of.connect().await?;
            let node = client.call(api::FindNodeRequest { name: node }).await?.node;
            let duration_ms = if end { 0 } else { api::milliseconds(lasts) };
            println!("{}", client.call(api::SetMaintenanceRequest { node, duration_ms }).await?.message);
            Ok(())
        }
        Node::Rebuild { node, of } => {
            let mut client = of.connect().await?;
            let node = client.call(api::FindNodeRequest { name: node }).await?.node;
            println!("{}", client.call(api::RebuildNodeRequest { node }).await?.message);
            Ok(())
        }
        Node::Remove { node, detach, removal, of } => remove(of.target()?, node, detach, removal).await,
    }
}

async fn list_nodes(mut client: Client, json: bool) -> anyhow::Result<()> {
    let status: Status = serde_json::from_value(client.cluster_status().await?)?;
    if json {
        return crate::table::print_json(&status.nodes);
    }
    if status.nodes.is_empty() {
        println!("this cluster is a standalone process; restart it with --listen ADDRESS:PORT to let nodes join");
    }
    print!("{}", super::status::node_table(&status).trim_start());
    Ok(())
}

fn print_settings(status: &Status) {
    println!("code           {}", text(&status.more["code"]));
    if let Some(ms) = status.more["settings"]["rebuild_after_ms"].as_u64() {
        println!("rebuild-after  {}", holdfast_objstore_base::units::format_duration(Duration::from_millis(ms)));
    }
    if let Some(percent) = Some(status.repair.share_percent).filter(|percent| *percent > 0) {
        println!("repair-share   {percent}%");
    }
    if let Some(method) = status.more["compression"].as_str() {
        println!("compress       {method}");
    }
}

fn print_s3_settings(settings: &api::S3Settings) {
    println!("new-buckets    {}", settings.new_buckets);
    println!(
        "disks          {}",
        if settings.disks_encrypted { "declared encrypted; `holdfast status` shows which are verified" } else { "not declared encrypted" }
    );
}

async fn voters(mut client: Client, count: u8, yes: bool) -> anyhow::Result<()> {
    let status = status_from_leader(&mut client).await?;
    let current = status.nodes.iter().filter(|node| node.entry.voter).count();
    let (before, after) = (status.tolerance.unwrap_or_default().metadata.disks, u32::from(count / 2));
    if current > 0 && current != usize::from(count) && after < before {
        println!("the number of disk failures that the metadata survives would fall from {before} to {after}");
        prompt::confirm("change the voters", yes)?;
    }
    println!("{}", client.call(api::SetVotersRequest { count: count.into() }).await?.message);
    Ok(())
}

/// Only a leader knows the fault tolerance, so this waits out an election.
async fn status_from_leader(client: &mut Client) -> anyhow::Result<Status> {
    let started = Instant::now();
    loop {
        let status: Status = serde_json::from_value(client.cluster_status().await?)?;
        if !status.lacks_leader() {
            return Ok(status);
        }
        anyhow::ensure!(
            started.elapsed() < ELECTION_WAIT,
            "{}",
            status.verdict.reasons.first().map_or("no leader answers", String::as_str)
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn remove(cluster: Target, node: String, detach: bool, removal: Removal) -> anyhow::Result<()> {
    let mut client = cluster.connect().await?;
    let data = cluster.dir().map(data_directory);
    let api::FindNodeReply { node: id, local } = client.call(api::FindNodeRequest { name: node.clone() }).await?;
    let loss = format!("node.{id} ({node}) leaves the cluster for good, after its data is moved or rebuilt; its directories cannot rejoin");
    let change = api::ListClassRisksRequest { node: Some(id), ..Default::default() };
    let risks = super::class_risks::for_removal(&mut client, change, "remove the node", removal).await?;
    if !removal.permits("remove the node", async || Ok([vec![loss], risks].concat())).await? {
        return Ok(());
    }
    let removal = async {
        println!("{}", client.call(api::RemoveNodeRequest { node: id }).await?.message);
        if detach { Ok(()) } else { wait_for_removal(&mut client, id).await }
    };
    // A node that removes itself exits, possibly before it has replied.
    if let Err(e) = removal.await
        && !(local && data.is_some_and(|data| holdfast_fs_daemon::storage::files::was_removed(&data)))
    {
        return Err(e);
    }
    if !detach {
        println!("node {node} has left the cluster; empty its data directories before it joins again");
    }
    Ok(())
}

async fn wait_for_removal(client: &mut Client, id: u64) -> anyhow::Result<()> {
    for poll in 1u64.. {
        let status = client.typed_status().await.context("the removal continues; follow it with `holdfast status` on another node")?;
        if status.nodes.iter().all(|node| node.entry.id.0 != id) {
            break;
        }
        if poll.is_multiple_of(POLLS_PER_REPORT) {
            eprintln!("waiting for node.{id}; repair: {}", repair_line(&status));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn recover(data: &Path, yes: bool, dry_run: bool) -> anyhow::Result<()> {
    let recovery = Recovery::prepare(if dry_run { Run::Dry } else { Run::Real }, &data_directory(data))?;
    println!("this node becomes the only voter; the other voters were: {}", recovery.other_voters());
    if let Some((index, wall_ns)) = recovery.newest_command()? {
        println!("this node has the metadata up to command {index}, {}", crate::output::when(wall_ns));
    }
    println!("any later change is permanently lost, even if it was acknowledged");
    println!("files with too many shards on the lost hosts stay unreadable");
    println!("keys, tokens and policies that were removed in those changes are valid again; check them before you confirm");
    println!("keep the other voters stopped until this node is ready");
    if dry_run {
        println!("{}", prompt::DRY_RUN_ENDED);
        return Ok(());
    }
    prompt::confirm("recover", yes)?;
    println!("recovered up to command {}", recovery.run()?);
    println!("next: start this node, then the other survivors; check the data; run `holdfast meta confirm`; remove the lost nodes");
    Ok(())
}
