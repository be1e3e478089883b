//! The only code that wires components together: which thread runs what, and in which order things start and end.

pub mod admin;
pub mod etcd;
pub mod gateway;
pub mod keys;
pub mod member;
pub mod mount;
pub mod offline;
pub mod outage;
pub mod process;
pub mod remote;
pub mod snapshots;
pub mod startup;
pub mod storage;
pub mod store;

mod assembly;
mod backends;
mod behind;
mod clocks;
mod control;
mod data;
mod debt;
mod format;
mod health;
mod images;
mod join;
mod kernel;
mod metrics;
mod mirrors;
mod monitor;
mod osds;
mod pem;
mod status;
mod upkeep;
pub mod witness;
mod worker;

use holdfast_objstore_proto::meta::Owner;

/// The owner of the buckets and objects that this process creates.
fn owner() -> Owner {
    // SAFETY: these calls only read the process's ids.
    unsafe { Owner { uid: libc::geteuid(), gid: libc::getegid() } }
}

/// Joins the errors of shutdown steps, all of which have run.
fn all_of(steps: impl IntoIterator<Item = anyhow::Result<()>>) -> anyhow::Result<()> {
    let errors: Vec<String> = steps.into_iter().filter_map(Result::err).map(|e| format!("{e:#}")).collect();
    anyhow::ensure!(errors.is_empty(), "{}", errors.join("; "));
    Ok(())
}
