//! The simulator's runs in CI, and the tests of the simulator itself.

mod absences;
mod large_stripes;
mod lost_logs;
mod membership;
mod multinode;
mod petabyte;
mod planted;
mod quotas;
mod recoveries;
mod replay;
mod replication;
mod restarts;
mod scans;
mod scopes;
mod seeds;
mod snapshots;
mod stale;
mod upgrade;
mod versions;
