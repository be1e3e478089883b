//! `holdfast fs …`: buckets that are filesystems, each with a code of its own.

mod create;
mod details;
pub mod jobs;

use crate::args::Fs;
use crate::args::bucket::{CloneBucket, RenameBucket};
use crate::prompt;
use crate::table::{or_dash, print_json, render};
use anyhow::ensure;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api::{self, Bucket};
use holdfast_objstore_proto::Code;

pub async fn run(command: Fs) -> anyhow::Result<()> {
    match command {
        Fs::Create(args) => create::run(args).await,
        Fs::Set { name, code, class, fast_class, keep_versions, keep_events, group, yes, of } => {
            let mut client = of.connect().await?;
            if let Some(gid) = group {
                create::give_to_group(&mut client, &name, gid).await?;
            }
            if let Some(keeping) = keep_versions {
                super::versions::keep(&mut client, &name, keeping, yes).await?;
            }
            if let Some(period) = keep_events {
                super::events::keep(&mut client, &name, prompt::Asking::only_if(!yes).duration("--keep-events", period)?).await?;
            }
            // A fast class ends before the other changes, and begins after them.
            let (removed, added) = fast_class.into_iter().partition::<Vec<_>, _>(|fast| fast.eq_ignore_ascii_case("none"));
            for fast in removed {
                set_fast_class(&mut client, name.clone(), fast).await?;
            }
            // The class must be able to hold the new code.
            if let Some(code) = code {
                set_code(&mut client, name.clone(), code, yes).await?;
            }
            if let Some(class) = class {
                set_class(&mut client, name.clone(), class, yes).await?;
            }
            for fast in added {
                set_fast_class(&mut client, name.clone(), fast).await?;
            }
            Ok(())
        }
        Fs::Clone(CloneBucket { source, name, snapshot, shape, allow_keys, no_wait, of }) => {
            jobs::clone(of.connect().await?, api::CloneBucketRequest { source, name, snapshot, allow_keys }, shape, no_wait).await
        }
        Fs::Rename(RenameBucket { name, new_name, allow_keys, of }) => {
            of.connect().await?.call(api::RenameBucketRequest { name: name.clone(), new_name: new_name.clone(), allow_keys }).await?;
            println!("renamed the bucket {name} to {new_name}");
            Ok(())
        }
        Fs::Jobs { data, json } => {
            let running = data.connect().await?.call(api::ListBucketJobsRequest {}).await?.jobs;
            if json {
                return print_json(&running);
            }
            print!("{}", jobs::table(&running));
            Ok(())
        }
        Fs::Delete { name, recursive: true, keep_keys, no_wait, removal, of } => {
            jobs::delete(of.connect().await?, api::DeleteBucketRecursivelyRequest { name, keep_keys }, removal, no_wait).await
        }
        Fs::Delete { name, removal, of, .. } => {
            let mut client = of.connect().await?;
            if removal.permits("delete the bucket", async || deletion_losses(&find(&mut client, &name).await?)).await? {
                client.call(api::DeleteBucketRequest { name }).await?;
            }
            Ok(())
        }
        Fs::Info { of, json } => {
            let mut client = of.cluster.connect().await?;
            let bucket = find(&mut client, &of.bucket).await?;
            // The bucket is also shown without a leader, which this call needs.
            let rules = client.call(api::GetBucketRulesRequest { name: of.bucket.clone() }).await.ok();
            if json {
                let mut document = serde_json::json!(bucket);
                if let Some(rules) = rules.filter(|rules| *rules != api::BucketRules::default()) {
                    document["rules"] = serde_json::json!(rules);
                }
                return print_json(&document);
            }
            bucket.warning.iter().chain(&bucket.class_warning).for_each(|warning| eprintln!("warning: {warning}"));
            let (versions, quota, fast_class) = (bucket.versions, bucket.quota, bucket.fast_class.clone());
            let verb = if bucket.class_warning.is_some() { "are meant for" } else { "go to" };
            print!("{}", table(vec![bucket]));
            fast_class.iter().for_each(|class| println!("short writes {verb} OSDs of the class {class}"));
            versions.iter().for_each(|kept| println!("{}", super::versions::describe_kept(&of.bucket, kept, quota)));
            // A token with a prefix cannot read these.
            print!("{}", details::describe(&mut client, &of.bucket).await.unwrap_or_default());
            print!("{}", details::describe_rules(rules.unwrap_or_default()));
            Ok(())
        }
        Fs::List { data, json } => {
            let buckets = data.connect().await?.call(api::ListBucketsRequest {}).await?.buckets;
            if json {
                return print_json(&buckets);
            }
            print!("{}", table(buckets));
            Ok(())
        }
    }
}

async fn find(client: &mut Client, name: &str) -> anyhow::Result<Bucket> {
    client.call(api::GetBucketRequest { name: name.into() }).await
}

fn deletion_losses(Bucket { name, bytes, .. }: &Bucket) -> anyhow::Result<Vec<String>> {
    ensure!(bytes.unwrap_or(0) == 0, "the bucket {name} is not empty");
    Ok(vec![format!(
        "this would delete the bucket {name} with its settings, quotas and schedules, unless it has files or snapshots or is mounted"
    )])
}

async fn set_class(client: &mut Client, name: String, class: String, yes: bool) -> anyhow::Result<()> {
    let set = |confirmed| api::SetBucketClassRequest { name: name.clone(), device_class: class.clone(), confirmed };
    let mut reply = client.call(set(false)).await?;
    if !reply.risks.is_empty() {
        reply.risks.iter().for_each(|risk| println!("{risk}"));
        prompt::confirm("change the class", yes)?;
        reply = client.call(set(true)).await?;
    }
    println!("{}", reply.message);
    Ok(())
}

async fn set_fast_class(client: &mut Client, name: String, device_class: String) -> anyhow::Result<()> {
    println!("{}", client.call(api::SetBucketFastClassRequest { name, device_class }).await?.message);
    Ok(())
}

async fn set_code(client: &mut Client, name: String, code: Code, yes: bool) -> anyhow::Result<()> {
    let set = |confirmed| api::SetBucketCodeRequest { name: name.clone(), code: code.to_string(), confirmed };
    let mut reply = client.call(set(false)).await?;
    if !reply.risks.is_empty() {
        reply.risks.iter().for_each(|risk| println!("{risk}"));
        prompt::confirm("change the code", yes)?;
        reply = client.call(set(true)).await?;
    }
    println!("{}", reply.message);
    if let Ok(Bucket { warning: Some(warning), .. }) = find(client, &name).await {
        eprintln!("warning: {warning}");
    }
    Ok(())
}

/// One line for each bucket.
pub fn table(buckets: Vec<Bucket>) -> String {
    let columns = ["BUCKET", "CODE", "SHAPE", "MOUNT", ">USED", ">FILES", "QUOTA", "NOTES"];
    let count = columns.len() - usize::from(buckets.iter().all(|bucket| bucket.marks.is_empty()));
    let row = |b: Bucket| {
        let (used, files) = (or_dash(b.bytes.map(crate::output::human)), or_dash(b.files));
        let note = if b.reencoding == Some(true) { " (re-encoding)" } else { "" };
        let class = b.device_class.map_or(String::new(), |class| format!("/{class}"));
        let marks = or_dash((!b.marks.is_empty()).then(|| b.marks.join(",")));
        [b.name, b.code + class.as_str(), b.shape, or_dash(b.mount) + note, used, files, super::quota::limits(b.quota), marks][..count]
            .to_vec()
    };
    render(&columns[..count], buckets.into_iter().map(row))
}
