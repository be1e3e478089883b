//! Assembles the roles of a process, without real I/O. The daemon and the simulator both run this code.
//!
//! A single process uses [`Store`] and [`Background`]. A networked cluster consists of [`Node`]s, and a remote mount is a [`Client`].

mod arrival;
mod background;
mod client;
mod collector;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod guard;
mod history;
mod home;
mod link;
mod locate;
mod machine;
mod node;
pub mod osds;
mod packs;
mod postponed;
mod reconcile;
mod records;
mod replacement;
mod rival;
mod store;
mod wire;
mod witness;

pub use arrival::announce;
pub use background::{Background, BackgroundDeps, OsdList};
pub use client::{Client, ClientDeps, meta_targets, osd_locations};
pub use collector::Collector;
pub use guard::Guard;
pub use history::History;
pub use holdfast_meta_manager::{
    Admission, Change, Circumstances, ClusterStatus, Condition, Config, Diagnosis, DiskRecords, Error, Evidence, Finding, Health, HostOsd,
    HostRebuild, Join, Member, Named, NewScopedToken, NextStep, NodeStatus, OsdStatus, Outage, Remedy, Result, Sealed, Severity, Tolerance,
    Tolerances, Verdict, ZoneTolerance, data_risks, data_tolerance, find_node, for_terminal, founding_map, label, layout, survival_of_new,
    tokens_warning, verify_admin,
};
pub use holdfast_objstore_base::worker::Status as WorkerStatus;
pub use holdfast_objstore_proto::meta::HOME;
pub use home::ensure_home;
pub use locate::{Located, locate_shards};
pub use machine::{LocalOsd, Machine};
pub use node::{Leader, LevelStep, Node, NodeDeps, To};
pub use packs::Packs;
pub use reconcile::ServiceRanges;
pub use records::ServiceRecords;
pub use replacement::{ReplicaGate, announce_replacement};
pub use rival::{has_other_leader, map_under_other_leader, refuse_beside_leader, running_voters, unmigrated_nodes};
pub use store::Store;
pub use witness::{Refusal, Witness, WitnessFiles};
