//! Replication between services in memory, in virtual time.

mod costs;
mod damage;
mod histories;
mod obstacles;
mod protection;
mod roles;
mod site;
mod workload;
