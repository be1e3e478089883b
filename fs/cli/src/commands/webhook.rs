//! `holdfast webhook`: the receivers of notifications and health messages.

use crate::args::duration::counted;
use crate::args::events::Webhook;
use crate::output::span;
use crate::table::{print_json, render};
use anyhow::Context;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use serde_json::{Value, json};
use std::path::PathBuf;

pub async fn run(command: Webhook) -> anyhow::Result<()> {
    match command {
        Webhook::Create { name, url, bucket, health, secret_file, standard_secret, bearer_token_file, of } => {
            let request = api::CreateWebhookRequest {
                name: name.clone(),
                url,
                secret: secret(secret_file)?,
                buckets: bucket,
                health,
                standard_secret,
                bearer_token: bearer_token(bearer_token_file)?,
            };

            let reply = of.connect().await?.call(request).await?;
            if reply.secret.is_some()
                && let Err(e) = super::token::make_output_private()
            {
                tracing::warn!("other users may be able to read the secret: {e}");
            }

            eprintln!("created the webhook {name}; notification rules name it as arn:minio:sqs::{name}:webhook");
            if let Some(secret) = reply.secret {
                eprintln!("its messages are signed with this secret, which is not shown again");
                println!("{secret}");
            }
        }
        Webhook::Set {
            name,
            url,
            secret_file,
            bearer_token_file,
            no_bearer_token,
            add_bucket: add_buckets,
            remove_bucket: remove_buckets,
            health,
            no_health,
            of,
        } => {
            let health = if health || no_health { Some(health) } else { None };
            let bearer_token = if no_bearer_token { Some(String::new()) } else { bearer_token(bearer_token_file)? };

            let request = api::SetWebhookRequest {
                name: name.clone(),
                url,
                secret: secret(secret_file)?,
                add_buckets,
                remove_buckets,
                health,
                bearer_token,
            };
            of.connect().await?.call(request).await?;
            println!("changed the webhook {name}");
        }
        Webhook::List { data, json } => list(data.connect().await?, json).await?,
        Webhook::Test { name, of } => println!("{}", of.connect().await?.call(api::TestWebhookRequest { name }).await?.message),
        Webhook::Delete { name, removal, of } => {
            let mut client = of.connect().await?;
            if removal.permits("delete the webhook", async || deletion_losses(&mut client, &name).await).await? {
                client.call(api::DeleteWebhookRequest { name: name.clone() }).await?;
                println!("deleted the webhook {name}");
            }
        }
    }
    Ok(())
}

/// One line for each webhook.
pub fn table(webhooks: &[api::Webhook]) -> String {
    let row = |webhook: &api::Webhook| {
        vec![
            webhook.name.clone(),
            webhook.origin.clone(),
            cell(webhook.buckets.join(",")),
            if webhook.health { "yes" } else { "no" }.into(),
            webhook.backlog.to_string(),
            span(webhook.lag_s),
            webhook.lost.to_string(),
            cell(webhook.failure.clone().unwrap_or_default()),
        ]
    };
    render(&["WEBHOOK", "RECEIVER", "BUCKETS", "HEALTH", ">BACKLOG", ">LAG", ">LOST", "FAILURE"], webhooks.iter().map(row))
}

async fn list(mut client: Client, json: bool) -> anyhow::Result<()> {
    let webhooks = client.call(api::ListWebhooksRequest {}).await?.webhooks;
    let mut entries: Vec<Value> = webhooks.iter().map(|webhook| json!(webhook)).collect();
    let mut rules = Vec::new();
    for (webhook, entry) in webhooks.iter().zip(&mut entries) {
        let own = rules_of(&mut client, webhook).await?;
        entry["rules"] = json!(own);
        rules.extend(own);
    }
    if json {
        return print_json(&entries);
    }
    print!("{}", table(&webhooks));
    if !rules.is_empty() {
        let row = |r: api::NotificationRule| [r.webhook, r.bucket, r.prefix, r.suffix, r.access_key, r.events.join(",")].map(cell).to_vec();
        print!("\n{}", render(&["WEBHOOK", "BUCKET", "PREFIX", "SUFFIX", "SET BY", "EVENTS"], rules.into_iter().map(row)));
    }
    Ok(())
}

async fn rules_of(client: &mut Client, webhook: &api::Webhook) -> anyhow::Result<Vec<api::NotificationRule>> {
    let mut rules = Vec::new();
    for bucket in &webhook.buckets {
        rules.extend(client.call(api::ListNotificationRulesRequest { bucket: bucket.clone() }).await?.rules);
    }
    rules.retain(|rule| rule.webhook == webhook.name);
    Ok(rules)
}

async fn deletion_losses(client: &mut Client, name: &str) -> anyhow::Result<Vec<String>> {
    let webhooks = client.call(api::ListWebhooksRequest {}).await?.webhooks;
    let webhook = webhooks.iter().find(|webhook| webhook.name == name).with_context(|| format!("there is no webhook {name}"))?;
    let rules = counted(rules_of(client, webhook).await?.len() as u64, "rule");
    Ok(vec![format!("this would delete the webhook {name} with {rules} and a backlog of {}", counted(webhook.backlog, "event"))])
}

fn secret(file: Option<PathBuf>) -> anyhow::Result<Option<String>> {
    file.map(|path| Ok(crate::input::read(&path)?.trim().into())).transpose()
}

fn bearer_token(file: Option<PathBuf>) -> anyhow::Result<Option<String>> {
    let token = secret(file)?;
    anyhow::ensure!(token.as_deref() != Some(""), "the file with the bearer token is empty");
    Ok(token)
}

fn cell(text: String) -> String {
    if text.is_empty() { "-".into() } else { text }
}
