//! Stores the hour of each key's last use. No request waits for that, and a use is lost if it cannot be stored.

use super::Keyring;
use crate::api::Result;
use crate::node::call::{Metadata, internal_call};
use holdfast_meta_server::Service;
use holdfast_objstore_proto::access::S3Change;
use holdfast_objstore_proto::meta::Command;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// A gateway makes at most one commit in this time, however many keys start their hour together.
const PAUSE: Duration = Duration::from_secs(2);
/// With ids of 128 bytes, the command has 140 KB.
const USES_PER_COMMAND: usize = 1024;

/// It has at most one entry per key that has signed a request.
#[derive(Default)]
pub(super) struct UnstoredUses {
    hours: Mutex<BTreeMap<String, u64>>,
    arrival: Notify,
}

impl UnstoredUses {
    pub fn add(&self, id: &str, hour_ns: u64) {
        self.hours.lock().insert(id.into(), hour_ns);
        self.arrival.notify_one();
    }

    fn take(&self) -> Vec<(String, u64)> {
        let mut hours = self.hours.lock();
        std::iter::from_fn(|| hours.pop_first()).take(USES_PER_COMMAND).collect()
    }
}

impl Keyring {
    /// Runs until it is dropped.
    pub async fn store_uses(self: Arc<Self>) -> anyhow::Result<()> {
        loop {
            let uses = self.uses.take();
            if uses.is_empty() {
                self.uses.arrival.notified().await;
                continue;
            }

            // After a failure, a key's next request reports its use again.
            if let Err(error) = super::table::send(&self.node, NoteKeyUses { uses }).await {
                tracing::debug!("cannot store the last use of some S3 keys: {error:#}");
            }
            sleep(PAUSE).await;
        }
    }
}

internal_call!(NoteKeyUses { uses: Vec<(String, u64)> } => postcard (), Metadata, store);
async fn store(mut r: NoteKeyUses, service: &Service) -> Result<()> {
    // Several gateways report the same use.
    r.uses.retain(|(id, hour_ns)| service.read(|kv| holdfast_meta_core::key_last_used(kv, id)).ok().flatten() < Some(*hour_ns));
    if !r.uses.is_empty() {
        service.propose(Command::S3(S3Change::NoteKeyUses(r.uses))).await?;
    }
    Ok(())
}
