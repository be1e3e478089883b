//! `holdfast cluster export` and `import`.

mod earlier;
mod webhooks;

use super::token::make_output_private;
use crate::input;
use crate::table::printable;
use anyhow::{Context, bail};
use earlier::Outdated;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::node::keys::validity::in_words;
use holdfast_fs_daemon::node::transfer::file::{BucketEntry, KeyEntry, SettingsFile, VERSION};
use holdfast_fs_daemon::node::transfer::minio::{self, Conversion};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub async fn export(mut client: Client, with_secrets: bool) -> anyhow::Result<()> {
    let keys = if with_secrets {
        client.call(api::RevealKeysRequest { knows_validity: true }).await?
    } else {
        client.call(api::ListKeysRequest {}).await?
    };
    // A link names a directory of this cluster.
    let mut keys: Vec<KeyEntry> = keys.keys.into_iter().filter(|key| key.link.is_none()).map(KeyEntry::of).collect::<Result<_, _>>()?;
    keys.sort_by(|a, b| a.access_key.cmp(&b.access_key));
    let (new_buckets, mut buckets) = (Some(client.call(api::GetS3SettingsRequest {}).await?.new_buckets), Vec::new());
    for api::Bucket { name, .. } in client.call(api::ListBucketsRequest {}).await?.buckets {
        let entry = client.call(api::GetBucketSettingsRequest { name }).await?.json;
        buckets.push(serde_json::from_str(&entry).context("the cluster has settings that this release does not know")?);
    }
    let webhooks = webhooks::export(&mut client, with_secrets).await?;
    if with_secrets {
        make_output_private().context("other users could read the secrets")?;
    } else if !keys.is_empty() {
        eprintln!("note: the secret keys are left out; pass --with-secrets if another cluster is to take over the keys");
    }
    if !with_secrets && !webhooks.is_empty() {
        eprintln!("note: the URLs and secrets of the webhooks are left out; pass --with-secrets if another cluster is to use them");
    }
    print!("{}", SettingsFile { holdfast_settings: VERSION, new_buckets, buckets, keys, webhooks }.to_text()?);
    Ok(())
}

pub fn read(path: &Path) -> anyhow::Result<Conversion> {
    let settings = SettingsFile::parse(&input::read(path)?).with_context(|| format!("{} is not a valid settings file", path.display()))?;
    Ok(Conversion { settings, ..Conversion::default() })
}

pub fn read_minio(top: &Path, root_user: Option<&str>) -> anyhow::Result<Conversion> {
    let mut directories = BTreeMap::new();
    for (name, directory) in entries(top)?.into_iter().filter(|(_, path)| path.is_dir()) {
        let files = entries(&directory)?.into_iter().map(|(name, path)| Ok((name, input::read(&path)?)));
        directories.insert(name, files.collect::<anyhow::Result<minio::Files>>()?);
    }
    minio::convert(&directories, root_user).with_context(|| format!("cannot import {}", top.display()))
}

/// Leaves out hidden files, which editors and file managers add.
fn entries(directory: &Path) -> anyhow::Result<Vec<(String, PathBuf)>> {
    let entries = std::fs::read_dir(directory).and_then(|entries| entries.collect::<Result<Vec<_>, _>>());
    let entries = entries.with_context(|| format!("cannot list the directory {}", directory.display()))?;
    let named = entries.iter().map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()));
    Ok(named.filter(|(name, _)| !name.starts_with('.')).collect())
}

pub async fn import(mut client: Client, mut given: Conversion, dry_run: bool) -> anyhow::Result<()> {
    let outdated = earlier::find(&mut client, &mut given).await.context("nothing was changed")?;
    let mut report =
        Report { changes: Vec::new(), notes: given.notes, obstacles: given.obstacles, new_webhooks: Vec::new(), dry_run: true };
    let checked = report.pass(&mut client, &given.settings, &outdated).await;
    report.notes.iter().for_each(|note| eprintln!("note: {}", printable(note)));
    report.obstacles.extend(checked.err().map(|e| format!("{e:#}")));

    if let Some(last) = report.obstacles.pop() {
        report.obstacles.iter().for_each(|obstacle| eprintln!("holdfast: {}", printable(obstacle)));
        bail!("nothing was changed: {}", printable(&last));
    }
    if report.changes.is_empty() {
        println!("nothing to change");
        return Ok(());
    }

    let mut outcome = Ok(());
    if !dry_run {
        report = Report::default();
        outcome = report.pass(&mut client, &given.settings, &outdated).await;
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
    obstacles: Vec<String>,
    /// The webhooks that this pass has created, or would create.
    new_webhooks: Vec<String>,
    dry_run: bool,
}

impl Report {
    /// Revocations come first. New keys come last, so that none works before the policies that restrict it.
    async fn pass(&mut self, client: &mut Client, settings: &SettingsFile, outdated: &Outdated) -> anyhow::Result<()> {
        for id in &outdated.revoked {
            if !self.dry_run {
                client.call(api::DeleteKeyRequest { key: id.clone() }).await.with_context(|| format!("key {id}"))?;
            }
            self.changes.push(format!("key {id}: delete it"));
        }

        for (id, validity) in &outdated.shortened {
            let change = Some(api::SetKeyRequest { key: id.clone(), ..Default::default() });
            let disabled = validity.is_disabled.then_some(true);
            if !self.dry_run {
                let request = api::SetKeyValidityRequest { change, expires_ns: validity.expires_ns, never_expires: false, disabled };
                client.call(request).await.with_context(|| format!("key {id}"))?;
            }
            self.changes.push(format!("key {id}: limit it{}", in_words(validity)));
        }

        if let Some(shape) = &settings.new_buckets
            && !client.call(api::GetS3SettingsRequest {}).await?.new_buckets.eq_ignore_ascii_case(shape.trim())
        {
            if !self.dry_run {
                client.call(api::SetS3SettingsRequest { new_buckets: Some(shape.clone()), disks_encrypted: None }).await?;
            }
            self.changes.push(format!("cluster: set new-buckets to {shape}"));
        }

        // A rule needs its webhook, and a webhook can list only buckets that exist.
        let known = if settings.webhooks.is_empty() { Vec::new() } else { client.call(api::RevealWebhooksRequest {}).await?.webhooks };
        for webhook in &settings.webhooks {
            let result = self.webhook(client, webhook, &known).await;
            self.record(result.with_context(|| format!("webhook {}", webhook.name)))?;
        }

        for bucket in &settings.buckets {
            let result = self.bucket(client, bucket).await;
            self.record(result.with_context(|| format!("bucket {}", bucket.name)))?;
        }
        for webhook in &settings.webhooks {
            let result = self.webhook_buckets(client, webhook, &known, settings).await;
            self.record(result.with_context(|| format!("webhook {}", webhook.name)))?;
        }

        for key in &settings.keys {
            let result = self.key(client, key, outdated).await;
            self.record(result.with_context(|| format!("key {}", key.access_key)))?;
        }
        Ok(())
    }

    /// A dry run goes on after an error, so that it finds all obstacles. It stops if the cluster does not answer.
    fn record(&mut self, result: anyhow::Result<()>) -> anyhow::Result<()> {
        let is_outage = |e: &anyhow::Error| e.downcast_ref::<api::Error>().is_some_and(|e| e.kind == api::Kind::Unavailable);
        match result {
            Err(e) if self.dry_run && !is_outage(&e) => self.obstacles.push(format!("{e:#}")),
            other => other?,
        }
        Ok(())
    }

    async fn bucket(&mut self, client: &mut Client, bucket: &BucketEntry) -> anyhow::Result<()> {
        let new_webhooks = self.new_webhooks.clone();
        let reply =
            client.call(api::ImportBucketRequest { json: serde_json::to_string(bucket)?, dry_run: self.dry_run, new_webhooks }).await?;
        self.changes.extend(reply.changes.iter().map(|change| format!("bucket {}: {change}", bucket.name)));
        self.notes.extend(reply.notes.iter().map(|note| format!("bucket {}: {note}", bucket.name)));
        Ok(())
    }

    async fn key(&mut self, client: &mut Client, key: &KeyEntry, outdated: &Outdated) -> anyhow::Result<()> {
        let id = &key.access_key;
        let Some((mut request, validity)) = key.request()? else {
            self.notes.push(format!("key {id} is skipped, because the file lacks its secret; export with --with-secrets"));
            return Ok(());
        };
        request.dry_run = self.dry_run;
        let is_replaced = outdated.replaced.contains(id);
        let is_shortened = outdated.shortened.contains_key(id);
        if (is_replaced || is_shortened) && self.dry_run {
            // The id is still taken, so the check uses a generated one.
            request.access_key.clear();
            request.secret_key.clear();
        } else if is_replaced {
            client.call(api::DeleteKeyRequest { key: id.clone() }).await?;
        }
        if !super::key::import_key(client, request, &validity).await?.existed && (is_replaced || !is_shortened) {
            let change = if is_replaced { "replace its policy" } else { "create it" };
            self.changes.push(format!("key {id}: {change}{}", in_words(&validity)));
        }
        Ok(())
    }
}
