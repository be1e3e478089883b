//! `holdfast quota …` for users and groups. The cluster knows only ids, and the names are this machine's.

use super::{POLL, warn_if_above};
use crate::args::quota::Place;
use crate::output::human;
use crate::table::{or_dash, print_json, printable, render};
use anyhow::ensure;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use holdfast_objstore_proto::meta::{QuotaOwner, UNLIMITED};
use nix::unistd::{Group, User};

fn get(place: &Place, owner: QuotaOwner) -> api::GetOwnerQuotaRequest {
    api::GetOwnerQuotaRequest { bucket: place.of.bucket.clone(), kind: owner.kind().into(), id: owner.id() }
}

/// Returns when the existing files are counted. The leader goes on counting if the command is interrupted.
pub async fn set(place: &Place, owner: QuotaOwner, bytes: Option<u64>, files: Option<u64>) -> anyhow::Result<()> {
    let mut client = place.of.cluster.connect().await?;
    let set = api::SetOwnerQuotaRequest { bucket: place.of.bucket.clone(), kind: owner.kind().into(), id: owner.id(), bytes, files };
    let mut reply = client.call(set.clone()).await?;
    let mut polls = 0;
    while reply.postponed || reply.quota.as_ref().is_some_and(|quota| quota.counting) {
        polls += 1;
        if polls == 5 {
            eprintln!("counting the existing files");
        }
        tokio::time::sleep(POLL).await;
        reply = if reply.postponed { client.call(set.clone()).await? } else { client.call(get(place, owner)).await? };
    }

    let quota = reply.quota.filter(|quota| quota.own.or(quota.quota).is_some());
    match &quota {
        _ if place.json => print_json(&quota)?,
        None => println!("{owner} has no quota in {} now", printable(&place.of.bucket)),
        Some(quota) => print!("{}", table(std::slice::from_ref(quota))),
    }
    if let Some(api::OwnerQuota { bytes, files, quota: Some(limits), .. }) = quota {
        warn_if_above(bytes, files, limits);
    }
    Ok(())
}

pub async fn remove(place: &Place, owner: QuotaOwner) -> anyhow::Result<()> {
    let quota = place.of.cluster.connect().await?.call(get(place, owner)).await?.quota;
    let has_own = quota.is_some_and(|quota| quota.own.is_some());
    ensure!(has_own, "no quota is set for {owner} in {}; see `holdfast quota list`", printable(&place.of.bucket));
    set(place, owner, Some(0), Some(0)).await
}

/// The owners of one bucket or of all.
pub async fn list(client: &mut Client, only: Option<String>) -> anyhow::Result<Vec<api::OwnerQuota>> {
    let buckets = match only {
        Some(bucket) => vec![bucket],
        None => client.call(api::ListOwnerQuotaBucketsRequest {}).await?.buckets,
    };

    let mut quotas = Vec::new();
    for bucket in buckets {
        let mut start = None;
        loop {
            let page = client.call(api::ListOwnerQuotasRequest { bucket: bucket.clone(), start }).await?;
            quotas.extend(page.quotas);
            start = page.next;
            if start.is_none() {
                break;
            }
        }
    }
    Ok(quotas)
}

/// Such as `user 1001 (alice)`.
pub fn describe(quota: &api::OwnerQuota) -> String {
    let Some(owner) = QuotaOwner::from_parts(&quota.kind, quota.id) else { return printable(&quota.kind) };
    let name = match owner {
        QuotaOwner::DefaultUser => return "each user".into(),
        QuotaOwner::User(uid) => User::from_uid(uid.into()).ok().flatten().map(|user| user.name),
        QuotaOwner::Group(gid) => Group::from_gid(gid.into()).ok().flatten().map(|group| group.name),
    };
    name.map_or(owner.to_string(), |name| format!("{owner} ({})", printable(&name)))
}

pub fn is_full(quota: &api::OwnerQuota) -> bool {
    let limits = quota.quota.unwrap_or_default();
    limits.bytes.is_some_and(|limit| quota.bytes >= limit) || limits.files.is_some_and(|limit| quota.files >= limit)
}

/// Within a bucket and a kind, the largest usage comes first.
pub fn table(quotas: &[api::OwnerQuota]) -> String {
    let mut sorted = Vec::from_iter(quotas);
    sorted.sort_by_key(|&q| (&q.bucket, q.id.is_some(), q.kind != "user", std::cmp::Reverse(q.bytes)));

    let row = |q: &api::OwnerQuota| {
        let limits = q.quota.unwrap_or_default();
        let own = q.own.unwrap_or_default();
        let limit = |applied: Option<String>, own: Option<u64>| if own == Some(UNLIMITED) { "unlimited".into() } else { or_dash(applied) };
        let used = |text: String| or_dash(q.id.map(|_| text));

        let has_default = (own.bytes.is_none() && limits.bytes.is_some()) || (own.files.is_none() && limits.files.is_some());
        let notes = [(q.counting, "(counting)"), (has_default, "(default)"), (is_full(q), "(full)")];
        vec![
            q.bucket.clone(),
            describe(q),
            used(human(q.bytes)),
            limit(limits.bytes.map(human), own.bytes),
            used(q.files.to_string()),
            limit(limits.files.map(|files| files.to_string()), own.files),
            Vec::from_iter(notes.into_iter().filter_map(|(applies, note)| applies.then_some(note))).join(" "),
        ]
    };
    render(&["BUCKET", "OWNER", ">USED", ">LIMIT", ">FILES", ">LIMIT", ""], sorted.into_iter().map(row))
}
