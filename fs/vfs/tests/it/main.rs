//! One binary of integration tests: a mount over the metadata service in memory and the `Fake` object cluster.

mod batching;
mod behind;
mod closed;
mod coherence;
mod counts;
mod delegation;
mod errors;
mod evict;
mod files;
mod inline;
mod kernel;
mod large_stripes;
mod maps;
mod model;
mod names;
mod pages;
mod peers;
mod quotas;
mod remote;
mod rig;
mod shorten;
mod slow;
mod snapshots;
mod stress;
mod threads;
mod versions;
