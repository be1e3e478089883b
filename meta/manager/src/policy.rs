//! What each fault means for the health, and when an unavailable OSD is marked out.
//!
//! A single process and a leader find their faults in different ways, and each words its own reasons. Both decide here.

use holdfast_objstore_proto::cluster::ClusterMap;
use std::time::Duration;

/// The discriminant is the value of the health metric.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    #[default]
    Ok,
    Degraded,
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

    /// The health once `fault` is known. It never improves.
    pub fn with(self, fault: Fault) -> Health {
        self.max(match fault {
            Fault::Unconfirmed => Health::Ok,
            Fault::Unavailable | Fault::DataAtRisk | Fault::MetadataAtRisk | Fault::Backend { overdue: false } => Health::Degraded,
            Fault::DataUnreadable | Fault::MetadataStopped | Fault::Backend { overdue: true } => Health::Failed,
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Restored metadata awaits the operator's confirmation.
    Unconfirmed,
    /// A node or an OSD is down, damaged or hung.
    Unavailable,
    /// Stored or new stripes may have fewer shards than their code promises.
    DataAtRisk,
    /// Stripes have lost more shards than their code replaces.
    DataUnreadable,
    /// A copy, a voter or the snapshot of the metadata is missing, behind or hung.
    MetadataAtRisk,
    /// The metadata has failed or has no leader.
    MetadataStopped,
    /// etcd or the S3 store is unavailable. It is overdue once requests stop waiting for it.
    Backend { overdue: bool },
}

/// A health with a sentence for each reason.
#[derive(Debug, Default)]
pub struct Verdict {
    pub health: Health,
    pub reasons: Vec<String>,
}

impl Verdict {
    pub fn add(&mut self, fault: Fault, reason: String) {
        self.health = self.health.with(fault);
        self.reasons.push(reason);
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
