//! Who decides about the local OSDs: a single process itself, or the leader of a networked cluster.

use super::{Change, OsdHost};
use holdfast_meta_log::raft::mirror::Reached;
use holdfast_meta_server::{Service, Status};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_host::osd::Opened;
use holdfast_objstore_host::state::OsdState;
use holdfast_objstore_proto::OsdId;
use std::sync::Arc;

/// The events from [`fence`](Self::fence) on do nothing by default, because a leader learns of them from heartbeats.
pub trait OsdAuthority: Send + Sync {
    /// The metadata stored here, if any. On a member it accepts no commands, may lag, and is replaced after a recovery.
    fn metadata(&self) -> Option<Arc<Service>>;
    fn metadata_status(&self) -> Status {
        self.metadata().map(|service| service.status()).unwrap_or_default()
    }
    fn log_reached(&self) -> Option<Reached> {
        self.metadata()?.log_reached()
    }
    /// Makes a change on the data thread, with settled directories. Returns the message for the operator.
    fn change<'a>(&'a self, local: &'a dyn OsdHost, change: Change) -> BoxFuture<'a, anyhow::Result<String>>;
    fn new_osd_id(&self) -> BoxFuture<'_, anyhow::Result<OsdId>>;
    /// Refuses to make an OSD anew while stripes need what it has.
    fn refuse_needed<'a>(&'a self, local: &'a dyn OsdHost, osd: &'a OsdState) -> BoxFuture<'a, anyhow::Result<()>>;
    /// What an OSD in service lacks of what it should hold, as far as it is known and not repaired yet.
    fn damage(&self, osd: &OsdState) -> Option<String>;

    /// Makes a newly opened OSD refuse the late writes of ended sessions.
    fn fence<'a>(&'a self, _opened: &'a Opened) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async { Ok(()) })
    }
    fn on_set_changed(&self, _all: Vec<Arc<OsdState>>) {}
    /// An empty OSD has entered service.
    fn on_created(&self, _osd: &OsdState) {}
    /// An OSD has entered service again with its data.
    fn on_returned(&self, _osd: &OsdState) {}
    fn on_given_up(&self, _osd: OsdId) {}
    /// Has repair compare all stripes with the current OSDs.
    fn look_at_osds(&self) {}
    /// Notes which stripes lack a shard. Called every few seconds.
    fn look_at_stripes(&self) {}
}
