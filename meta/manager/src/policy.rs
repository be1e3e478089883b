//! The health, and when an unavailable OSD is marked out. A single process and a leader both decide here.

use holdfast_objstore_proto::cluster::ClusterMap;
use std::time::Duration;

/// The discriminant is the value of the health metric.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    #[default]
    Ok,
    Degraded,
    #[serde(other)]
    Failed,
}

impl Health {
    pub fn name(self) -> &'static str {
        ["ok", "degraded", "failed"][self as usize]
    }

    /// An unknown name counts as failed.
    pub fn named(name: &str) -> Health {
        [Health::Ok, Health::Degraded].into_iter().find(|health| health.name() == name).unwrap_or(Health::Failed)
    }
}

/// How an OSD is unavailable.
#[derive(Debug, Clone, Copy)]
pub enum Outage {
    /// It failed in service, or its node was replaced.
    Permanent,
    /// It has been missing for this long, and may return with its data.
    Missing(Duration),
}

impl Outage {
    /// Whether the OSD is marked out, so that its shards are rebuilt elsewhere.
    pub fn is_out(self, settings: &ClusterMap) -> bool {
        match self {
            Outage::Permanent => true,
            Outage::Missing(lasted) => lasted >= Duration::from_millis(settings.rebuild_after_ms),
        }
    }
}
