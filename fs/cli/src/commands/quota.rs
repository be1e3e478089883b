//! `holdfast quota …`: sets, lists and removes the limits of buckets and directory trees.

mod owners;
mod show;

use crate::args::quota::{Place, Quota};
use crate::bucket_path::{self, Target};
use crate::output::human;
use crate::prompt::Asking;
use crate::table::{or_dash, print_json, printable, render};
use anyhow::ensure;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::api::directory;
use holdfast_objstore_proto::meta::UNLIMITED;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(200);

pub async fn run(command: Quota) -> anyhow::Result<()> {
    match command {
        Quota::Set { place, bytes, files, live_only, with_versions } => match place.owner() {
            Some(owner) => owners::set(&place, owner, bytes, files).await,
            None => {
                // A directory has no default to override.
                let [bytes, files] = [bytes, files].map(|limit| limit.map(|limit| if limit == UNLIMITED { 0 } else { limit }));
                set(&place, path_of(&place).await?, bytes, files, (live_only || with_versions).then_some(live_only)).await
            }
        },
        Quota::Show { path, json } => show::run(&path, json),
        Quota::Remove(place) => {
            if let Some(owner) = place.owner() {
                return owners::remove(&place, owner).await;
            }
            let path = path_of(&place).await?;
            let get = api::GetQuotaRequest { bucket: place.of.bucket.clone(), path: path.clone() };
            let quota = place.of.cluster.connect().await?.call(get).await?.quota;
            ensure!(quota.is_some(), "{} has no quota; see `holdfast quota list`", name_of(&place, &path));
            set(&place, path, Some(0), Some(0), None).await
        }
        Quota::List { bucket, of, owners: true, json } => {
            let quotas = owners::list(&mut of.connect().await?, bucket).await?;
            if json {
                return print_json(&quotas);
            }
            print!("{}", owners::table(&quotas));
            Ok(())
        }
        Quota::List { bucket, of, owners: false, json } => {
            let mut client = of.connect().await?;
            let quotas = client.call(api::ListQuotasRequest { bucket: bucket.clone() }).await?.quotas;
            if json {
                return print_json(&quotas);
            }
            print!("{}", table(&quotas));
            for quota in &quotas {
                quota.versions.iter().for_each(|kept| println!("{}", super::versions::describe_kept(&quota.bucket, kept, quota.quota)));
            }

            let owners = owners::list(&mut client, bucket).await?;
            if !owners.is_empty() {
                print!("\n{}", owners::table(&owners));
            }
            Ok(())
        }
    }
}

/// Returns when the existing files are counted. The leader goes on counting if the command is interrupted.
async fn set(place: &Place, path: Vec<u8>, bytes: Option<u64>, files: Option<u64>, live_only: Option<bool>) -> anyhow::Result<()> {
    let mut client = place.of.cluster.connect().await?;
    let set = async |client: &mut Client| match live_only {
        Some(live_only) => client.call(api::SetBucketQuotaRequest { bucket: place.of.bucket.clone(), bytes, files, live_only }).await,
        None => client.call(api::SetQuotaRequest { bucket: place.of.bucket.clone(), path: path.clone(), bytes, files }).await,
    };
    let get = api::GetQuotaRequest { bucket: place.of.bucket.clone(), path: path.clone() };
    let (mut reply, mut polls) = (set(&mut client).await?, 0);
    while reply.postponed || reply.quota.as_ref().is_some_and(|quota| quota.counting) {
        polls += 1;
        if polls == 5 {
            eprintln!("counting the existing files");
        }
        tokio::time::sleep(POLL).await;
        reply = if reply.postponed { set(&mut client).await? } else { client.call(get.clone()).await? };
    }
    match (place.json, &reply.quota) {
        (true, quota) => print_json(quota)?,
        (false, None) => println!("{} has no quota now", name_of(place, &path)),
        (false, Some(quota)) => print!("{}", table([quota])),
    }
    if let Some(api::Quota { bytes, files, quota: Some(limits), .. }) = reply.quota {
        warn_if_above(bytes, files, limits);
    }
    Ok(())
}

fn warn_if_above(bytes: u64, files: u64, limits: api::Limits) {
    if limits.bytes.is_some_and(|limit| bytes > limit) || limits.files.is_some_and(|limit| files > limit) {
        eprintln!("warning: the usage is already above the quota; nothing is deleted, and nothing can be added");
    }
}

async fn path_of(place: &Place) -> anyhow::Result<Vec<u8>> {
    let target = Target { cluster: &place.of.cluster, bucket: &place.of.bucket, snapshot: None };
    Ok(directory(&bucket_path::resolve(place.path.as_deref(), target, Asking::OnTerminal).await?)?)
}

fn name_of(place: &Place, path: &[u8]) -> String {
    printable(format!("{}/{}", place.of.bucket, String::from_utf8_lossy(path)).trim_end_matches('/'))
}

/// Both limits in one cell.
pub(super) fn limits(quota: Option<api::Limits>) -> String {
    let parts = |limits: api::Limits| {
        [limits.bytes.map(human), limits.files.map(|files| format!("{files} files")), limits.live_only().then(|| "live only".to_string())]
    };
    or_dash(quota.map(|limits| Vec::from_iter(parts(limits).into_iter().flatten()).join(", ")))
}

fn table<'a>(quotas: impl IntoIterator<Item = &'a api::Quota>) -> String {
    let row = |q: &api::Quota| {
        let limits = q.quota.unwrap_or_default();
        let note = match (q.counting, limits.live_only()) {
            (true, _) => "(counting)",
            (false, true) => "(live only)",
            (false, false) => "",
        };
        let (bytes_max, files_max) = (or_dash(limits.bytes.map(human)), or_dash(limits.files));
        vec![q.bucket.clone(), q.path.clone(), human(q.bytes), bytes_max, q.files.to_string(), files_max, note.into()]
    };
    render(&["BUCKET", "PATH", ">USED", ">LIMIT", ">FILES", ">LIMIT", ""], quotas.into_iter().map(row))
}
