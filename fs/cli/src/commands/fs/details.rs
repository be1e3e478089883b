//! What `holdfast bucket info` shows below the bucket's row.

use crate::args::duration::in_words;
use crate::table::printable;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use serde_json::Value;
use std::time::Duration;

pub async fn describe(client: &mut Client, bucket: &str) -> anyhow::Result<String> {
    let settings: Value = serde_json::from_str(&client.call(api::GetBucketSettingsRequest { name: bucket.into() }).await?.json)?;
    let keys = client.call(api::ListKeysRequest {}).await?.keys;
    let covers = |key: &&api::Key| key.buckets.as_ref().is_none_or(|buckets| buckets.names.iter().any(|name| name == bucket));
    let label = |key: &api::Key| if key.name.is_empty() { key.access_key.clone() } else { key.name.clone() };
    let mut names = Vec::from_iter(keys.iter().filter(covers).map(label));
    let links = keys.iter().filter(|key| key.link.as_ref().is_some_and(|link| link.bucket == bucket));
    names.extend(links.map(|key| format!("the link {}", label(key))));
    names.extend(keys.iter().any(|key| key.policy.is_some() && key.link.is_none()).then(|| "perhaps keys with a policy".to_string()));
    let words = |seconds: &Value| in_words(Duration::from_secs(seconds.as_u64().unwrap_or(0)));
    let schedule = |entry: &Value| format!("every {} for {}", words(&entry["every_seconds"]), words(&entry["keep_seconds"]));
    let schedules = Vec::from_iter(settings["schedules"].as_array().into_iter().flatten().map(schedule));
    let lines = [
        ("keys", names.join(", ")),
        ("policy", if settings["s3"]["policy"].is_null() { String::new() } else { "set; `holdfast cluster export` shows it".into() }),
        ("versioning", settings["s3"]["versioning"].as_str().unwrap_or("off").to_lowercase()),
        ("schedules", schedules.join(", ")),
    ];
    let line = |(name, value): (&str, String)| format!("{name:<11}{}\n", if value.is_empty() { "none".into() } else { printable(&value) });
    let keep_s = client.call(api::ListNotificationRulesRequest { bucket: bucket.into() }).await?.keep_s;
    let events = keep_s.map(|seconds| ("events", format!("kept for {}", in_words(Duration::from_secs(seconds)))));
    Ok(format!("\n{}", lines.into_iter().chain(events).map(line).collect::<String>()))
}

/// A line for each rule that the bucket has.
pub fn describe_rules(rules: api::BucketRules) -> String {
    let lifecycle = rules.lifecycle.into_iter().map(|rule| format!("{} ({})", rule.effect, rule.id)).collect();
    let subjects = [
        ("access", rules.access),
        ("lifecycle", lifecycle),
        ("lock", Vec::from_iter(rules.lock)),
        ("cors", rules.cors),
        ("events", rules.events),
        ("replica", rules.replication),
    ];
    let lines = subjects.iter().flat_map(|(name, phrases)| phrases.iter().map(move |phrase| format!("{name:<11}{}\n", printable(phrase))));
    lines.collect()
}
