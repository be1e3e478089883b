//! Checks each event log against its events, its rules and the webhooks.

use super::{Report, number};
use crate::state::keys;
use crate::tracking::events::{Log, Positions, Rules, stored_bytes};
use holdfast_objstore_proto::events::{Event, Webhook};
use holdfast_objstore_proto::meta::TimeNs;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default, PartialEq)]
struct Totals {
    bytes: u64,
    /// The events that a cursor can reach.
    unbroken: u64,
    oldest: Option<TimeNs>,
}

pub(super) fn check(report: &mut Report) {
    let logs = BTreeMap::from_iter(report.all::<Log>(keys::EVENT_LOG));
    check_events(report, &logs);
    let webhooks = BTreeMap::from_iter(report.all::<Webhook>(keys::WEBHOOK));
    for (name, webhook) in &webhooks {
        let is_sound = name == webhook.name.as_bytes() && webhook.buckets.iter().all(|bucket| report.has(&keys::bucket(*bucket)));
        report.expect(is_sound, || format!("the webhook {} has another key, or lists a deleted bucket", webhook.name));
    }
    let positions = BTreeMap::from_iter(report.all::<Positions>(keys::EVENT_POSITIONS));
    let with_rules = report.each(keys::EVENT_RULES, |report, key, Rules(rules)| {
        let named = BTreeSet::from_iter(rules.iter().map(|rule| &rule.webhook));
        let is_sound = logs.get(key).zip(positions.get(key)).is_some_and(|(log, Positions(positions))| {
            let admits = |webhook: &Webhook| log.deleted_as.is_some() || webhook.buckets.contains(&log.bucket);
            log.has_rules
                && positions.keys().eq(named)
                && positions.iter().all(|(name, next)| *next <= log.next && webhooks.get(name.as_bytes()).is_some_and(admits))
        });
        report.expect(is_sound, || format!("the notification rules {key:02x?} contradict their log, positions or webhooks"));
    });
    let expected = logs.values().filter(|log| log.has_rules).count();
    report.expect(with_rules == expected as u64 && positions.len() == expected, || "notification rules are missing or left over".into());
}

fn check_events(report: &mut Report, logs: &BTreeMap<Vec<u8>, Log>) {
    let mut counted = BTreeMap::<_, Totals>::new();
    report.each_raw(keys::EVENT, |report, key, value| {
        let number = number(key, 4);
        let log = key.get(..4).and_then(|bucket| logs.get(bucket)).filter(|log| (log.first..log.next).contains(&number));
        let Some(log) = log else { return report.say(format!("the event {key:02x?} lies outside its log")) };
        let totals = counted.entry(log.bucket).or_default();
        totals.bytes += stored_bytes(value);
        totals.unbroken += u64::from(number >= log.unbroken_from);
        totals.oldest = totals.oldest.or(report.decode::<Event>(keys::EVENT, key, value).map(|event| event.time));
    });
    for (key, log) in logs {
        let expected = Totals { bytes: log.bytes, unbroken: log.next.saturating_sub(log.first.max(log.unbroken_from)), oldest: log.oldest };
        report.expect(counted.remove(&log.bucket).unwrap_or_default() == expected, || {
            format!("the log of {} contradicts its events", log.bucket)
        });
        let has_bucket = *key == log.bucket.0.to_be_bytes() && (log.deleted_as.is_some() || report.has(&keys::bucket(log.bucket)));
        report.expect(has_bucket, || format!("the event log {key:02x?} has no bucket"));
    }
}
