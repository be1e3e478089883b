//! The JSON of health and test messages. The field `text` is for people.

use super::lasting::Conditions;
use crate::admin::control::Cluster;
use crate::node::status::merge;
use crate::node::{Audience, Status, causes};
use holdfast_fs_node::{Finding, Severity};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::date;
use holdfast_objstore_base::real::RealClock;
use serde_json::{Value, json};

pub struct Sender {
    cluster: u128,
    pub host: String,
}

impl Sender {
    pub fn of(control: &Cluster) -> Self {
        let host = control.node.mode.member().map(|member| member.host.clone()).or_else(crate::hostname);
        Self { cluster: control.node.storage.layout.cluster, host: host.unwrap_or_default() }
    }

    pub fn test_message(&self) -> String {
        self.message(json!({ "type": "test", "text": format!("Holdfast on {}: this is a test", self.host) }))
    }

    pub(super) fn health_message(&self, reason: &str, known: &Conditions, present: &Conditions, status: &Status) -> String {
        let has = |severity| present.values().any(|found| found.severity == severity);
        let worst = [(Severity::Failed, "failed"), (Severity::Degraded, "degraded")].into_iter().find(|(severity, _)| has(*severity));
        let health = worst.map_or("ok", |(_, word)| word);
        let cleared = only_in(known, present);
        let mut ended = causes(cleared.iter().copied(), status, Audience::Operator);
        let current = causes(present.values(), status, Audience::Operator);
        // A lost disk gets another condition once its shards are rebuilt.
        ended.retain(|old| current.iter().all(|cause| cause.summary != old.summary));
        let mut lines = vec![format!("Holdfast on {}: {health}", self.host)];
        lines.extend(current.iter().map(|cause| cause.text.clone()));
        lines.extend(ended.iter().map(|cause| format!("resolved: {}", cause.summary)));
        self.message(json!({
            "type": "health",
            "reason": reason,
            "health": health,
            "conditions": Vec::from_iter(present.values()),
            "causes": current,
            "raised": only_in(present, known),
            "cleared": cleared,
            "text": lines.join("\n"),
        }))
    }

    fn message(&self, mut fields: Value) -> String {
        merge(
            &mut fields,
            json!({ "cluster": format!("{:032x}", self.cluster), "host": self.host, "time": date::iso(RealClock.wall_ns()) }),
        );
        fields.to_string()
    }
}

fn only_in<'a>(these: &'a Conditions, others: &Conditions) -> Vec<&'a Finding> {
    these.iter().filter(|(key, _)| !others.contains_key(key)).map(|(_, found)| found).collect()
}
