//! The Kubernetes driver: the services of the Container Storage Interface (CSI), and the helpers of the Helm chart.
//!
//! A volume is a bucket, and its size is the bucket's quota. Every call is idempotent and has a deadline. Each call reads the state anew,
//! from the cluster, the mount table or the mounter. docs/design/architecture.md describes the design.

pub mod bootstrap;
mod capability;
mod cluster;
pub mod controller;
mod locks;
pub mod mounter;
pub mod node;
pub mod parse;
mod server;

pub use cluster::Cluster;
pub use server::Plugin;

#[allow(clippy::all, missing_docs)]
mod csi {
    include!(concat!(env!("OUT_DIR"), "/holdfast.csi.rs"));
}

type Result<T, E = tonic::Status> = std::result::Result<T, E>;
