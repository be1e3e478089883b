//! Administration: the servers of the API on the local socket and on the cluster port, its client, and the metrics endpoint.
//!
//! `docs/dev/README.md` follows a call through these modules.

mod access;
pub mod activity;
mod audit;
pub mod backups;
pub mod bandwidth;
mod calls;
pub mod client;
pub(crate) mod cluster_port;
pub mod console;
pub(crate) mod control;
mod failover;
pub mod methods;
pub(crate) mod metrics;
pub(crate) mod monitor;
pub mod on_mount;
pub(crate) mod page;
pub(crate) mod replication;
pub(crate) mod server;
pub(crate) mod slow;
pub mod socket;
pub mod survey;
pub mod v1;
pub mod webhooks;
