//! The only code that wires components together: which thread runs what, and in which order things start and end.
//!
//! The modules are layers. Each uses only those declared before it, and `bench/tidy` checks that. Start reading at [`process::up`].

// The parent process that keeps mounts alive, and the link to it.
pub mod supervision;

// The flags.
pub mod settings;

// The messages and errors of the administration API.
pub mod api;

// Threads and gRPC calls.
mod thread;
pub mod unary;

// The client of webhooks and identity providers.
mod https;

// The roles of `--oidc-file`, and the tokens of their providers.
pub mod sign_in;

// The directories, the OSDs and the external backends.
pub mod storage;

// The services on that storage, as a single process or as a member.
pub mod node;

// FUSE and S3.
pub mod frontends;

// The servers and the client of the administration API, and the metrics endpoint.
pub mod admin;

// The order of startup and shutdown.
pub mod process;

pub use holdfast_fs_node::{Severity, WorkerStatus, for_terminal};
use holdfast_objstore_proto::meta::Owner;
pub use holdfast_objstore_rpc::Version;

/// The owner of the buckets and objects that this process creates.
fn owner() -> Owner {
    // SAFETY: these calls only read the process's ids.
    unsafe { Owner { uid: libc::geteuid(), gid: libc::getegid() } }
}

fn hostname() -> Option<String> {
    std::fs::read_to_string("/proc/sys/kernel/hostname").ok().map(|name| name.trim().to_string()).filter(|name| !name.is_empty())
}

/// Joins the errors of shutdown steps, all of which have run.
fn all_of(steps: impl IntoIterator<Item = anyhow::Result<()>>) -> anyhow::Result<()> {
    let errors: Vec<String> = steps.into_iter().filter_map(Result::err).map(|e| format!("{e:#}")).collect();
    anyhow::ensure!(errors.is_empty(), "{}", errors.join("; "));
    Ok(())
}
