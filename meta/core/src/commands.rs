//! The dispatch of the log's commands, and those on files, objects, buckets and replicas.

pub(crate) mod apply;
pub(crate) mod batch;
pub mod bucket;
pub(crate) mod namespace;
pub(crate) mod object;
pub(crate) mod publish;
pub(crate) mod range;
pub mod replication;
pub(crate) mod truncate;
pub(crate) mod upload;
