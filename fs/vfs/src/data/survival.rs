//! Checks the stripes that were flushed before a pause, and are committed after it.
//!
//! Repair and drains know only committed stripes, so these may have lost their shards meanwhile.
//! The session's resumption checks the commands that were waiting for the leader. [`Writer::submit_flushed`] checks the later ones.

use crate::data::Writer;
use crate::tables::session::Session;
use holdfast_meta_client::{MetaError, MetaResult};
use holdfast_objstore_proto::StripeMeta;
use holdfast_objstore_proto::meta::{Command, Reply};
use std::sync::Arc;

impl Writer {
    /// Silent OSDs prove nothing, so it waits for them until the session ends.
    pub(crate) async fn have_survived(&self, s: &Session, mut stripes: Vec<Arc<StripeMeta>>) -> bool {
        // The members of a shared stripe each name it, and have no shards of their own.
        stripes.retain(|stripe| !stripe.is_bare());
        stripes.sort_unstable_by_key(|stripe| stripe.id);
        stripes.dedup_by_key(|stripe| stripe.id);
        if stripes.is_empty() {
            return true;
        }

        let checked = tokio::select! {
            biased;
            checked = self.tables.objects.await_readable(stripes) => checked,
            () = s.queue.closed() => return false,
            never = self.keep_noting_wait(s) => match never {},
        };
        checked.inspect_err(|error| tracing::error!(%error, "unsynced data was lost on the OSDs while the mount was cut off")).is_ok()
    }

    /// Submits a command that names flushed stripes. `resumptions` is [`Session::resumptions`] from before their flush.
    /// `uids` has the user of each step.
    pub(crate) async fn submit_flushed(&self, s: &Session, command: Command, uids: &[Option<u32>], resumptions: u64) -> MetaResult<Reply> {
        if s.resumptions() != resumptions || s.has_entries_from_before_pause() {
            let stripes = Vec::from_iter(command.publishes().flat_map(|publish| publish.stripes.iter().cloned()));
            if !Box::pin(self.have_survived(s, stripes)).await {
                return Err(if s.is_over() {
                    MetaError::Evicted
                } else {
                    MetaError::PublishRefused("a stripe was lost during a pause".into())
                });
            }
        }
        s.submit_for(command, crate::acting::actors(uids)).await
    }
}
