//! `holdfast cluster export` and `import`.

use super::token::make_output_private;
use crate::input;
use crate::table::printable;
use anyhow::Context;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::node::transfer::file::{KeyEntry, SettingsFile, VERSION};
use holdfast_fs_daemon::node::transfer::minio;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub async fn export(mut client: Client, with_secrets: bool) -> anyhow::Result<()> {
    let keys = if with_secrets { client.call(api::RevealKeysRequest {}).await? } else { client.call(api::ListKeysRequest {}).await? };
    let mut keys: Vec<KeyEntry> = keys.keys.into_iter().map(KeyEntry::of).collect::<Result<_, _>>()?;
    keys.sort_by(|a, b| a.access_key.cmp(&b.access_key));
    let (new_buckets, mut buckets) = (Some(client.call(api::GetS3SettingsRequest {}).await?.new_buckets), Vec::new());
    for api::Bucket { name, .. } in client.call(api::ListBucketsRequest {}).await?.buckets {
        let entry = client.call(api::GetBucketSettingsRequest { name }).await?.json;
        buckets.push(serde_json::from_str(&entry).context("the cluster has settings that this release does not know")?);
    }
    if with_secrets {
        make_output_private().context("other users could read the secrets")?;
    } else if !keys.is_empty() {
        eprintln!("note: the secret keys are left out; pass --with-secrets if another cluster is to take over the keys");
    }
    println!("{}", serde_json::to_string_pretty(&SettingsFile { holdfast_settings: VERSION, new_buckets, buckets, keys })?);
    Ok(())
}

pub fn read(path: &Path) -> anyhow::Result<SettingsFile> {
    SettingsFile::parse(&input::read(path)?).with_context(|| format!("{} is not a valid settings file", path.display()))
}

pub fn read_minio(top: &Path) -> anyhow::Result<SettingsFile> {
    let mut directories = BTreeMap::new();
    for (name, directory) in entries(top)?.into_iter().filter(|(_, path)| path.is_dir()) {
        let files = entries(&directory)?.into_iter().map(|(name, path)| Ok((name, input::read(&path)?)));
        directories.insert(name, files.collect::<anyhow::Result<minio::Files>>()?);
    }
    let (settings, notes) = minio::convert(&directories).with_context(|| format!("cannot import {}", top.display()))?;
    notes.iter().for_each(|note| eprintln!("note: {}", printable(note)));
    Ok(settings)
}

/// Leaves out hidden files, which editors and file managers add.
fn entries(directory: &Path) -> anyhow::Result<Vec<(String, PathBuf)>> {
    let entries = std::fs::read_dir(directory).and_then(|entries| entries.collect::<Result<Vec<_>, _>>());
    let entries = entries.with_context(|| format!("cannot list the directory {}", directory.display()))?;
    let named = entries.iter().map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()));
    Ok(named.filter(|(name, _)| !name.starts_with('.')).collect())
}

pub async fn import(mut client: Client, settings: &SettingsFile, dry_run: bool) -> anyhow::Result<()> {
    let mut report = Report::default();
    report.pass(&mut client, settings, true).await.context("nothing was changed")?;
    report.notes.iter().for_each(|note| eprintln!("note: {}", printable(note)));
    if report.changes.is_empty() {
        println!("nothing to change");
        return Ok(());
    }
    let mut outcome = Ok(());
    if !dry_run {
        report = Report::default();
        outcome = report.pass(&mut client, settings, false).await;
    }
    report.changes.iter().for_each(|change| println!("{}", printable(change)));
    outcome.context("the import is incomplete; run it again to continue")?;
    println!("{}", if dry_run { "this was a dry run; nothing was changed" } else { "the import is complete" });
    Ok(())
}

#[derive(Default)]
struct Report {
    changes: Vec<String>,
    notes: Vec<String>,
}

impl Report {
    /// The keys come last, so that none works before the policies that restrict it.
    async fn pass(&mut self, client: &mut Client, settings: &SettingsFile, dry_run: bool) -> anyhow::Result<()> {
        if let Some(shape) = &settings.new_buckets
            && !client.call(api::GetS3SettingsRequest {}).await?.new_buckets.eq_ignore_ascii_case(shape.trim())
        {
            if !dry_run {
                client.call(api::SetS3SettingsRequest { new_buckets: Some(shape.clone()), disks_encrypted: None }).await?;
            }
            self.changes.push(format!("cluster: set new-buckets to {shape}"));
        }
        for bucket in &settings.buckets {
            let (subject, json) = (format!("bucket {}", bucket.name), serde_json::to_string(bucket)?);
            let reply = client.call(api::ImportBucketRequest { json, dry_run }).await.context(subject.clone())?;
            self.changes.extend(reply.changes.iter().map(|change| format!("{subject}: {change}")));
            self.notes.extend(reply.notes.iter().map(|note| format!("{subject}: {note}")));
        }
        for key in &settings.keys {
            let subject = format!("key {}", key.access_key);
            let Some(request) = key.request().context(subject.clone())? else {
                self.notes.push(format!("{subject} is skipped, because the file lacks its secret; export with --with-secrets"));
                continue;
            };
            if !client.call(api::ImportKeyRequest { dry_run, ..request }).await.context(subject.clone())?.existed {
                self.changes.push(format!("{subject}: create it"));
            }
        }
        Ok(())
    }
}
