//! The leader's management of a networked cluster: members, tokens, voters, failure detection and status.
//!
//! A [`Manager`] lasts for one term. Every decision is a change of the cluster map, so the next leader continues any unfinished work.
//! Every [`Request`] may be repeated. `fs/node` carries the requests over the network, and `objstore/repair` moves the shards.

mod about;
mod absence;
mod census;
mod codes;
mod condition;
mod diagnosis;
mod disk_records;
mod host_rebuild;
mod liveness;
mod manager;
mod members;
mod mount_tokens;
mod offline;
mod policy;
mod protocol;
mod recovery;
mod remedy;
mod removal;
mod restart;
mod risk;
mod rotation;
mod status;
mod store;
#[cfg(test)]
mod tests;
mod tokens;
mod voters;
mod wording;
mod zones;

pub use about::{About, Named};
pub use absence::{MAINTENANCE_MAX, begin_outage_policy};
pub use codes::{begin_automatic_codes, ensure_automatic_codes, layout, strengthen_home};
pub use condition::{Condition, Finding, Severity, Verdict};
pub use diagnosis::{Contact, Diagnosis, DiskFacts, DiskState, Drain, diagnose};
pub use disk_records::DiskRecords;
pub use host_rebuild::HostRebuild;
pub use manager::{Config, Deps, Manager};
pub use members::{find_node, founding_map, label};
pub use offline::{REPAIR_WAIT, obstacle_for_unsynced_writes};
pub use policy::{Health, Outage};
pub use protocol::{
    Admission, Answer, Change, Error, Heartbeat, HeartbeatFacts, Join, Member, NewScopedToken, OsdReport, Request, Result, twin_refusal,
};
pub use recovery::{knows_more, unconfirmed_refusal};
pub use remedy::{Circumstances, NextStep, Remedy};
pub use removal::{uncommitted_refusal, unsynced_refusal};
pub use risk::{Evidence, HostOsd, data_risks};
pub use rotation::{MISSED_ROTATION, Sealed};
pub use status::{ClusterStatus, NodeStatus, OsdStatus, Tolerance, Tolerances, data_tolerance};
pub use store::{MapObserver, MapStore};
pub use tokens::{tokens_warning, verify_admin};
pub use wording::for_terminal;
pub use zones::{ZoneTolerance, survival_of_new};
