//! The `holdfast replica` commands for several buckets at once.

use super::{end_of_round, promotion, report_demotion, round_summary};
use crate::args::duration::counted;
use crate::args::replica::Selection;
use crate::table::{print_json, printable};
use anyhow::{Context, ensure};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use std::collections::BTreeSet;

pub async fn sync(which: Selection, resync: bool, json: bool) -> anyhow::Result<()> {
    let mut client = which.cluster.connect().await?;
    let mut requested = Vec::new();
    for bucket in select(&mut client, &which, |replica| replica.state != "promoted").await? {
        requested.push(client.call(api::SyncReplicaRequest { bucket, resync }).await?);
    }
    let mut synced = Vec::new();
    for before in &requested {
        match end_of_round(&mut client, before).await {
            Ok(after) => {
                if !json {
                    print!("{}", round_summary(before, &after));
                }
                synced.push(after);
            }
            Err(why) => eprintln!("holdfast: {}: {why:#}", before.bucket),
        }
    }
    if json {
        print_json(&synced)?;
    }
    ensure!(synced.len() == requested.len(), "only {} of {} replicas are up to date", synced.len(), requested.len());
    Ok(())
}

pub async fn promote(which: Selection, request: api::PromoteReplicasRequest, json: bool) -> anyhow::Result<()> {
    let mut client = which.cluster.connect().await?;
    // With the promoted ones, so that a repetition finishes them and does not turn to another source.
    let buckets = select(&mut client, &which, |_| true).await?;
    let reply = client.call(api::PromoteReplicasRequest { buckets, ..request }).await?;

    for promoted in &reply.buckets {
        promoted.warnings.iter().for_each(|warning| eprintln!("warning: {}: {}", promoted.bucket, printable(warning)));
    }
    if let Some(keys) = &reply.keys {
        keys.warnings.iter().for_each(|warning| eprintln!("warning: {}", printable(warning)));
        for key in &keys.only_here {
            eprintln!("warning: the other site has deleted the key {}, or never had it; it still works here", label(key));
        }
    }

    if json {
        return print_json(&reply);
    }
    for api::PromotedBucket { bucket, point, age_s, .. } in &reply.buckets {
        println!("{}", point.as_ref().map_or(format!("{bucket} was promoted before"), |point| promotion(bucket, point, *age_s)));
    }
    if let Some(keys) = &reply.keys {
        keys.created.iter().for_each(|key| println!("activated the key {}", label(key)));
        keys.changed.iter().for_each(|key| println!("updated the key {}", label(key)));
    }

    println!("writes are allowed in {}; mount each again where it is mounted", counted(reply.buckets.len() as u64, "bucket"));
    Ok(())
}

fn label(key: &api::Key) -> String {
    if key.name.is_empty() { key.access_key.clone() } else { format!("{} ({})", key.access_key, printable(&key.name)) }
}

pub fn report_followed(reply: &api::FollowedBuckets) -> anyhow::Result<()> {
    for api::FollowedBucket { bucket, outcome, snapshot } in &reply.buckets {
        match (outcome.as_str(), snapshot) {
            (_, Some(snapshot)) => report_demotion(bucket, snapshot),
            ("created", _) => println!("created the replica {bucket}"),
            ("absent", _) => eprintln!("warning: there is no bucket {bucket} here; `holdfast replica create` copies it"),
            _ => println!("{bucket} already follows that source"),
        }
    }
    ensure!(reply.buckets.iter().any(|followed| followed.outcome != "absent"), "this cluster has none of the token's buckets");
    Ok(())
}

/// The named buckets, or all those of one source. Each is one of the replicas that `applies` accepts.
async fn select(client: &mut Client, which: &Selection, applies: fn(&api::Replica) -> bool) -> anyhow::Result<Vec<String>> {
    let mut replicas = client.call(api::ListReplicasRequest {}).await?.replicas;
    replicas.retain(applies);
    if !which.all {
        for bucket in &which.buckets {
            ensure!(replicas.iter().any(|replica| replica.bucket == *bucket), "{bucket} is not a replica; nothing was changed");
        }
        return Ok(which.buckets.clone());
    }
    let sources = sources(&replicas);
    ensure!(!sources.is_empty(), "this cluster has no replicas");
    let names = Vec::from_iter(sources.iter().filter_map(|source| source.first().copied())).join(", ");
    let is_wanted = |source: &&BTreeSet<&str>| which.from.as_ref().is_none_or(|from| from.all.iter().any(|node| source.contains(&**node)));
    let wanted = Vec::from_iter(sources.iter().filter(is_wanted));
    ensure!(wanted.len() <= 1, "the replicas have several sources; choose one with --from: {names}");
    let source = wanted.first().with_context(|| format!("no replica has that source; --from takes one of: {names}"))?;
    Ok(replicas.iter().filter(|replica| !source.is_disjoint(&nodes(replica))).map(|replica| replica.bucket.clone()).collect())
}

fn nodes(replica: &api::Replica) -> BTreeSet<&str> {
    replica.source.split('/').next().unwrap_or_default().split(',').collect()
}

/// The nodes of each source. Replicas that name a common node have the same source.
fn sources(replicas: &[api::Replica]) -> Vec<BTreeSet<&str>> {
    let mut sources: Vec<BTreeSet<&str>> = Vec::new();
    for own in replicas.iter().map(nodes) {
        let overlapping = Vec::from_iter(sources.extract_if(.., |source| !source.is_disjoint(&own)).flatten());
        sources.push(own.into_iter().chain(overlapping).collect());
    }
    sources
}
