//! The additional interface of a log that another service stores. Its snapshots are stripes in the data pool.
//! Its commands carry no inline data.

use crate::Result;
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::StripeId;
use holdfast_objstore_proto::cluster::Term;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

pub trait ExternalLog: Send + Sync {
    fn status(&self) -> ExternalStatus;
    /// How long clients wait for an outage to end.
    fn outage_deadline(&self) -> Duration;
    /// Completes while an outage is older than the deadline. Proposals keep waiting, and may commit later.
    fn overdue(&self) -> BoxFuture<'_, ()>;
    fn wants_snapshot(&self) -> bool;
    /// Replaces the snapshot and trims the log. The stripes must be durable and verified, and `tail` is that of their image.
    /// After an error, either snapshot may be the current one.
    fn publish_snapshot(&self, term: Term, tail: Bytes, stripes: Vec<SnapshotStripe>) -> BoxFuture<'_, Result<()>>;
}

/// Replaces the state with a snapshot. After [`Error::Refused`](crate::Error::Refused) the state is unchanged.
pub type SnapshotLoader = Arc<dyn Fn(Vec<SnapshotStripe>) -> BoxFuture<'static, Result<()>> + Send + Sync>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotStripe {
    pub id: StripeId,
    pub len: u32,
    pub crc32c: u32,
}

/// `docs/deploy/backends.md` describes the fields.
#[derive(Debug, Clone, Serialize)]
pub struct ExternalStatus {
    pub address: String,
    pub outage: Option<String>,
    pub overdue: bool,
    pub used_bytes: Option<u64>,
    pub quota_bytes: u64,
    pub log_records: u64,
    pub log_bytes: u64,
    pub snapshots: u64,
    pub snapshot_applied: u64,
    pub snapshot_bytes: u64,
}
