//! `holdfast snapshot …`: takes, lists, schedules, restores and deletes snapshots of a bucket.

mod diff;
mod restore;
mod schedule;

use crate::args::snapshot::Snapshot;
use crate::bucket_path::{self, Target};
use crate::output::human;
use crate::prompt::Asking;
use crate::table::{or_dash, print_json};
use anyhow::Context;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::date;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_base::units::format_duration;
use std::time::Duration;

pub async fn run(command: Snapshot) -> anyhow::Result<()> {
    match command {
        Snapshot::Create { of, name } => {
            let name = name.unwrap_or_else(|| date::compact(RealClock.wall_ns()));
            of.cluster.connect().await?.call(api::CreateSnapshotRequest { bucket: of.bucket.clone(), name: name.clone() }).await?;
            println!("created the snapshot {name} of {}", of.bucket);
        }
        Snapshot::List { bucket: Some(bucket), of, json } => print(&list(&mut of.connect().await?, &bucket).await?[..], json, table)?,
        Snapshot::List { bucket: None, of, json } => print(&list_all(of.connect().await?).await?[..], json, table_of_all)?,
        Snapshot::Diff { of, first, second, json } => {
            let request = api::DiffSnapshotsRequest { bucket: of.bucket.clone(), first, second, after: None };
            diff::run(of.cluster.connect().await?, request, json).await?;
        }
        Snapshot::Delete { of, names, removal } => {
            let mut client = of.cluster.connect().await?;
            let losses = async || deletion_losses(&of.bucket, &list(&mut client, &of.bucket).await?, &names);
            if !removal.permits("delete", losses).await? {
                return Ok(());
            }

            for name in names {
                client.call(api::DeleteSnapshotRequest { bucket: of.bucket.clone(), name: name.clone() }).await?;
                println!("deleted the snapshot {name} of {}", of.bucket);
            }
        }
        Snapshot::Schedule { of, every, keep, removal, json, .. } => {
            let mut client = of.cluster.connect().await?;
            let reply = match every {
                Some(every) => schedule::change(&mut client, &of, every, keep, removal).await?,
                None => Some(client.call(api::ListSchedulesRequest { bucket: of.bucket }).await?),
            };
            reply.map_or(Ok(()), |reply| print(&reply.schedules[..], json, schedules))?;
        }
        Snapshot::Restore { of, name, path, removal, json } => {
            let target = Target { cluster: &of.cluster, bucket: &of.bucket, snapshot: Some(&name) };
            let path = bucket_path::resolve(path.as_deref(), target, Asking::only_if(!removal.yes)).await?;
            restore::run(&of, name, path, removal, json).await?;
        }
    }
    Ok(())
}

fn deletion_losses(bucket: &str, snapshots: &[api::Snapshot], names: &[String]) -> anyhow::Result<Vec<String>> {
    let loss = |name: &String| {
        let found = snapshots.iter().find(|snapshot| snapshot.name == *name);
        let found = found.with_context(|| format!("{bucket} has no snapshot named {name}; see `holdfast snapshot list {bucket}`"))?;
        let frees = found.unique_bytes.map_or(String::new(), |bytes| format!(", with {} that nothing else has", human(bytes)));
        Ok(format!("this would delete the snapshot {name} of {bucket}, taken {}{frees}", time(found.created_ns)))
    };
    names.iter().map(loss).collect()
}

async fn list(client: &mut Client, bucket: &str) -> anyhow::Result<Vec<api::Snapshot>> {
    Ok(client.call(api::ListSnapshotsRequest { bucket: bucket.into() }).await?.snapshots)
}

#[derive(serde::Serialize)]
struct InBucket {
    bucket: String,
    #[serde(flatten)]
    snapshot: api::Snapshot,
}

async fn list_all(mut client: Client) -> anyhow::Result<Vec<InBucket>> {
    let mut all = Vec::new();
    for api::Bucket { name, .. } in client.call(api::ListBucketsRequest {}).await?.buckets {
        match list(&mut client, &name).await {
            // The bucket was deleted meanwhile.
            Err(error) if error.downcast_ref::<api::Error>().is_some_and(|error| error.kind == api::Kind::NotFound) => {}
            listed => all.extend(listed?.into_iter().map(|snapshot| InBucket { bucket: name.clone(), snapshot })),
        }
    }
    Ok(all)
}

fn table_of_all(all: &[InBucket]) -> String {
    let buckets = ["BUCKET"].into_iter().chain(all.iter().map(|row| row.bucket.as_str()));
    let width = buckets.clone().map(str::len).max().unwrap_or(0);
    let rest = table(&Vec::from_iter(all.iter().map(|row| row.snapshot.clone())));
    buckets.zip(rest.lines()).map(|(bucket, rest)| format!("{bucket:<width$}  {rest}\n")).collect()
}

fn print<Reply: serde::Serialize + ?Sized>(reply: &Reply, json: bool, for_people: fn(&Reply) -> String) -> anyhow::Result<()> {
    if json {
        return print_json(&reply);
    }
    print!("{}", for_people(reply));
    Ok(())
}

pub(super) fn time(wall_ns: i64) -> String {
    or_dash(u64::try_from(wall_ns).ok().map(date::iso))
}

fn table(snapshots: &[api::Snapshot]) -> String {
    let row = |snapshot: &api::Snapshot| {
        let frees = or_dash(snapshot.unique_bytes.map(human));
        let expires = match (snapshot.expires_ns, snapshot.every_s) {
            (None, None) => "never".into(),
            (None, Some(_)) => "by its schedule".into(),
            (Some(expires), _) => time(expires),
        };
        format!("{:<32} {:<20} {frees:>10}  {expires}\n", snapshot.name, time(snapshot.created_ns))
    };
    let rows: String = snapshots.iter().map(row).collect();
    format!("{:<32} {:<20} {:>10}  EXPIRES\n{rows}", "NAME", "TAKEN", "FREES")
}

fn schedules(all: &[api::Schedule]) -> String {
    let shown = |seconds: i64| format_duration(Duration::from_secs(seconds.unsigned_abs()));
    let row = |schedule: &api::Schedule| format!("{:<8} {}\n", shown(schedule.every_s), shown(schedule.keep_s));
    format!("EVERY    KEEP\n{}", all.iter().map(row).collect::<String>())
}
