//! The simulator's runs in CI, and the tests of the simulator itself.

mod absences;
mod fleet;
mod lost_logs;
mod membership;
mod parity;
mod petabyte;
mod recoveries;
mod restarts;
mod returning;
mod rotation;
mod scans;
mod scopes;
mod search;
mod stale;
mod stragglers;
mod updated;
mod upgrade;
