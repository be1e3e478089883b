//! Replication between services in memory, in virtual time.

mod costs;
mod histories;
mod protection;
mod site;
mod workload;
