//! The webhooks of a settings file.

use super::Report;
use anyhow::ensure;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::admin::webhooks::check_change;
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::node::transfer::file::{SettingsFile, WebhookEntry};

pub async fn export(client: &mut Client, with_secrets: bool) -> anyhow::Result<Vec<WebhookEntry>> {
    let listed = client.call(api::ListWebhooksRequest {}).await?.webhooks;
    if !with_secrets || listed.is_empty() {
        let entry = |api::Webhook { name, buckets, health, .. }| WebhookEntry { name, buckets, health, ..WebhookEntry::default() };
        return Ok(listed.into_iter().map(entry).collect());
    }
    let entry = |api::CreateWebhookRequest { name, url, secret, bearer_token, buckets, health, .. }| WebhookEntry {
        name,
        url: Some(url).filter(|url| !url.is_empty()),
        secret,
        bearer_token,
        buckets,
        health,
    };
    Ok(client.call(api::RevealWebhooksRequest {}).await?.webhooks.into_iter().map(entry).collect())
}

impl Report {
    /// Creates the webhook, or replaces the values that the entry has. `known` are the cluster's webhooks before this pass.
    pub(super) async fn webhook(
        &mut self,
        client: &mut Client,
        entry: &WebhookEntry,
        known: &[api::CreateWebhookRequest],
    ) -> anyhow::Result<()> {
        let WebhookEntry { name, url, secret, bearer_token, health, .. } = entry;
        let change = api::SetWebhookRequest {
            name: name.clone(),
            url: url.clone(),
            secret: secret.clone(),
            bearer_token: bearer_token.clone(),
            health: Some(*health),
            ..Default::default()
        };
        check_change(&change)?;

        if let Some(stored) = known.iter().find(|stored| stored.name == *name) {
            let values = [(url, Some(&stored.url)), (secret, stored.secret.as_ref()), (bearer_token, stored.bearer_token.as_ref())];
            if stored.health != *health || values.iter().any(|(given, stored)| given.is_some() && given.as_ref() != *stored) {
                if !self.dry_run {
                    client.call(change).await?;
                }
                self.changes.push(format!("webhook {name}: change it"));
            }
            return Ok(());
        }

        let api::SetWebhookRequest { url: Some(url), secret: secret @ Some(_), bearer_token, .. } = change else {
            self.notes.push(format!("webhook {name} stays behind, because the file lacks its URL or its secret"));
            return Ok(());
        };

        if !self.dry_run {
            let request =
                api::CreateWebhookRequest { name: name.clone(), url, secret, bearer_token, health: *health, ..Default::default() };
            client.call(request).await?;
        }
        self.new_webhooks.push(name.clone());
        self.changes.push(format!("webhook {name}: create it"));
        Ok(())
    }

    pub(super) async fn webhook_buckets(
        &mut self,
        client: &mut Client,
        entry: &WebhookEntry,
        known: &[api::CreateWebhookRequest],
        settings: &SettingsFile,
    ) -> anyhow::Result<()> {
        let listed = match known.iter().find(|stored| stored.name == entry.name) {
            Some(stored) => &stored.buckets[..],
            None if self.new_webhooks.contains(&entry.name) => &[],
            None => return Ok(()),
        };

        let add_buckets = Vec::from_iter(entry.buckets.iter().filter(|bucket| !listed.contains(bucket)).cloned());
        if add_buckets.is_empty() {
            return Ok(());
        }

        self.changes.push(format!("webhook {}: add the buckets {}", entry.name, add_buckets.join(", ")));
        if !self.dry_run {
            return client.call(api::SetWebhookRequest { name: entry.name.clone(), add_buckets, ..Default::default() }).await.map(drop);
        }

        let existing = client.call(api::ListBucketsRequest {}).await?.buckets;
        for name in add_buckets {
            let exists = existing.iter().any(|bucket| bucket.name == name) || settings.buckets.iter().any(|bucket| bucket.name == name);
            ensure!(exists, "there is no bucket {name}");
        }
        Ok(())
    }
}
