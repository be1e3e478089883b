//! Tests of the state machine as a whole: command by command, against a model, and of what it stores.

mod access_keys;
mod cluster;
mod data;
mod formats;
mod holds;
mod level;
mod lifecycle;
mod listing;
mod lock;
mod model;
mod namespace;
mod objects;
mod packs;
mod posix;
mod quotas;
mod reencoding;
pub(crate) mod rng;
mod scale;
mod scans;
mod sessions;
mod snapshots;
mod touch;
mod unreadable;
mod uploads;
mod versions;
pub(crate) mod world;
mod worn;
