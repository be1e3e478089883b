//! Translates between S3's notification configuration and the stored rules.

use super::names;
use crate::portable::{reason, xml};
use holdfast_objstore_proto::events::{RULES_MAX, Rule, Syntax, check_webhook_name};
use s3s::dto::{FilterRule, NotificationConfiguration, NotificationConfigurationFilter, QueueConfiguration, S3KeyFilter};
use s3s::xml::{Serialize, Serializer};
use s3s::{S3Result, s3_error};
use std::collections::BTreeSet;

/// For an id or an ARN.
const TEXT_BYTES_MAX: usize = 255;

/// The rules have no author, and hide versions and metadata.
pub fn compile(configuration: NotificationConfiguration) -> S3Result<Vec<Rule>> {
    let NotificationConfiguration {
        event_bridge_configuration,
        lambda_function_configurations,
        queue_configurations,
        topic_configurations,
    } = configuration;
    if event_bridge_configuration.is_some() || lambda_function_configurations.is_some() || topic_configurations.is_some() {
        return Err(s3_error!(InvalidArgument, "Only a QueueConfiguration is supported. Its ARN names a webhook."));
    }
    let queues = queue_configurations.unwrap_or_default();
    if queues.len() > RULES_MAX {
        return Err(s3_error!(InvalidArgument, "A bucket has at most {RULES_MAX} notification rules."));
    }
    let rules: Vec<Rule> = queues.into_iter().map(rule).collect::<S3Result<_>>()?;
    let mut ids = BTreeSet::new();
    match rules.iter().find(|rule| !rule.id.is_empty() && !ids.insert(&rule.id)) {
        Some(repeated) => Err(s3_error!(InvalidArgument, "Two rules have the id '{}'.", repeated.id)),
        None => Ok(rules),
    }
}

/// Each rule of MinIO's `notification.xml`, or the reason why it cannot be used.
pub fn imported_rules(text: &str) -> Result<Vec<Result<Rule, String>>, String> {
    let queues = xml::<NotificationConfiguration>(text)?.queue_configurations.unwrap_or_default();
    Ok(queues.into_iter().map(|queue| rule(queue).map_err(reason)).collect())
}

/// The document that [`imported_rules`] reads.
pub fn exported_rules(rules: Vec<Rule>) -> Result<String, String> {
    let configuration =
        NotificationConfiguration { queue_configurations: Some(rules.into_iter().map(describe).collect()), ..Default::default() };
    let mut document = Vec::new();
    configuration.serialize(&mut Serializer::new(&mut document)).map_err(|error| error.to_string())?;
    String::from_utf8(document).map_err(|error| error.to_string())
}

pub fn describe(rule: Rule) -> QueueConfiguration {
    let affixes = [("prefix", rule.filter.prefix), ("suffix", rule.filter.suffix)].into_iter().filter(|(_, value)| !value.is_empty());
    let affixes = Vec::from_iter(affixes.map(|(name, value)| FilterRule { name: Some(name.to_string().into()), value: Some(value) }));
    let key = if affixes.is_empty() { None } else { Some(S3KeyFilter { filter_rules: Some(affixes) }) };
    QueueConfiguration {
        events: rule.event_names.into_iter().map(Into::into).collect(),
        filter: key.map(|key| NotificationConfigurationFilter { key: Some(key) }),
        id: Some(rule.id).filter(|id| !id.is_empty()),
        queue_arn: rule.arn,
    }
}

/// Such a rule gets MinIO's records, and any other gets those of AWS.
pub fn is_minio(arn: &str) -> bool {
    Syntax::of_arn(arn) == Syntax::Minio
}

fn rule(queue: QueueConfiguration) -> S3Result<Rule> {
    let id = queue.id.unwrap_or_default();
    let arn = queue.queue_arn.trim().to_string();
    if id.len().max(arn.len()) > TEXT_BYTES_MAX {
        return Err(s3_error!(InvalidArgument, "An id or an ARN has at most {TEXT_BYTES_MAX} bytes."));
    }
    let webhook = match arn.split(':').collect::<Vec<_>>()[..] {
        ["arn", "minio", "sqs", _, name, "webhook"] | ["arn", "aws", "sqs", _, _, name] if check_webhook_name(name).is_ok() => name.into(),
        _ => return Err(s3_error!(InvalidArgument, "'{arn}' is neither arn:minio:sqs::NAME:webhook nor arn:aws:sqs:REGION:ACCOUNT:NAME.")),
    };
    let [prefix, suffix] = affixes(queue.filter.and_then(|filter| filter.key?.filter_rules).unwrap_or_default())?;
    let event_names = Vec::from_iter(queue.events.into_iter().map(String::from));
    let filter = names::filter(&event_names, &prefix, &suffix, if is_minio(&arn) { names::as_in_minio } else { |kind| kind })?;
    Ok(Rule { webhook, filter, id, arn, event_names, author: String::new() })
}

fn affixes(given: Vec<FilterRule>) -> S3Result<[String; 2]> {
    let mut found = [None, None];
    for FilterRule { name, value } in given {
        let index = name.and_then(|name| ["prefix", "suffix"].iter().position(|known| name.as_str().eq_ignore_ascii_case(known)));
        if index.is_none_or(|index| found[index].replace(value.unwrap_or_default()).is_some()) {
            return Err(s3_error!(InvalidArgument, "A filter has at most one prefix and one suffix, and nothing else."));
        }
    }
    Ok(found.map(Option::unwrap_or_default))
}
