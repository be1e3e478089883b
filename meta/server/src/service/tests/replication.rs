//! Replication between services in memory, in virtual time.

mod costs;
mod damage;
mod histories;
mod obstacles;
mod protection;
mod roles;
pub(super) mod site;
mod versions;
mod workload;
