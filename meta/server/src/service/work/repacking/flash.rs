//! Drains a fast device class that is over half full, with passes that do not wait until the short writes are old.
//!
//! Such a pass takes only the whole copies of the buckets concerned, and yields to clients. An ordinary pass continues after it.

use super::super::packs::Packer;
use super::Pass;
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
    /// While a pass drains: the ordinary pass, if one was under way, and the time of its next step.
    interrupted: Option<(Option<Pass>, Instant)>,
}

impl Packer {
    /// Empty unless a draining pass should begin now.
    pub(super) fn buckets_to_drain(&self, state: Repacking) -> Vec<BucketId> {
        let Draining { rests_until, interrupted } = &self.repacker.draining;
        let is_requested = self.repacker.pass.as_ref().is_some_and(|pass| !pass.yields);
        if interrupted.is_some() || is_requested || state.listing_from.is_some() || *rests_until > Some(Instant::now()) {
            return Vec::new();
        }
        self.store.buckets_with_filling_flash()
    }

    pub(super) fn begin_draining(&mut self, buckets: Vec<BucketId>) {
        let until = i64::try_from(self.ctx.clock().wall_ns()).unwrap_or(i64::MAX);
        let pass = Pass { until, buckets: Some(buckets.into()), yields: true, drains_flash: true, ..Pass::default() };

        self.repacker.draining.interrupted = Some((self.repacker.pass.replace(pass), self.repacker.due));
        self.space.repacking.0.lock().is_running = true;
    }

    pub(super) fn end_draining(&mut self, pass: &Pass) {
        if pass.has_moved {
            failpoint::reached("meta.flash_drained");
        }

        let draining = &mut self.repacker.draining;
        draining.rests_until = Some(Instant::now() + if pass.has_moved { PAUSE } else { FRUITLESS_PAUSE });

        (self.repacker.pass, self.repacker.due) = draining.interrupted.take().expect("a draining pass has begun");
        let mut progress = self.space.repacking.0.lock();
        progress.is_running = self.repacker.pass.is_some();
        progress.shortenings += u64::from(pass.has_shortened);
    }
}
