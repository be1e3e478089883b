//! Drains a fast device class that is over half full, with passes that do not wait until the short writes are old.
//!
//! Such a pass takes only the whole copies of the buckets concerned, and yields to clients. An ordinary pass continues after it.

use super::super::packs::Packer;
use super::{Pass, Scope};
use holdfast_meta_core::Repacking;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::BucketId;
use std::time::Duration;
use tokio::time::Instant;

/// The OSDs report the freed space only after the old copies are deleted.
const PAUSE: Duration = Duration::from_secs(3);
/// Something else fills the devices if a pass has moved nothing.
const FRUITLESS_PAUSE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Draining {
    rests_until: Option<Instant>,
}

impl Packer {
    /// Empty unless a draining pass should begin now.
    pub(super) fn buckets_to_drain(&self, state: Repacking) -> Vec<BucketId> {
        let (Draining { rests_until }, interrupted) = (&self.repacker.draining, &self.repacker.interrupted);
        let is_requested = self.repacker.pass.as_ref().is_some_and(|pass| !pass.yields);
        if interrupted.is_some() || is_requested || state.listing_from.is_some() || *rests_until > Some(Instant::now()) {
            return Vec::new();
        }
        self.store.buckets_with_filling_flash()
    }

    pub(super) fn begin_draining(&mut self, buckets: Vec<BucketId>) {
        let until = i64::try_from(self.ctx.clock().wall_ns()).unwrap_or(i64::MAX);
        let pass = Pass { until, buckets: Some(buckets.into()), yields: true, scope: Scope::CopiesOnFlash, ..Pass::default() };

        self.repacker.interrupt(pass);
        self.space.repacking.0.lock().is_running = true;
    }

    pub(super) fn end_draining(&mut self, pass: &Pass) {
        if pass.has_moved {
            failpoint::reached("meta.flash_drained");
        }

        self.repacker.draining.rests_until = Some(Instant::now() + if pass.has_moved { PAUSE } else { FRUITLESS_PAUSE });
        self.resume_after(pass);
    }
}
