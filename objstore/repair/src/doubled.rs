//! Bounds the data that re-encoding stores twice. Old shards stay through the readers' grace, and could otherwise fill the cluster.

use crate::mend::shards_down;
use crate::queue::Job;
use crate::repair::Shared;
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL: Duration = Duration::from_millis(100);

/// Bytes of data in stripes that are being re-encoded, or whose old shards are not yet due.
#[derive(Default)]
pub(crate) struct Doubled {
    bytes: u64,
    ending: VecDeque<(Instant, u64)>,
}

impl Doubled {
    fn try_add(&mut self, bytes: u64, free: u64) -> bool {
        while let Some((_, ended)) = self.ending.pop_front_if(|(due, _)| *due <= Instant::now()) {
            self.bytes -= ended;
        }
        let fits = self.bytes == 0 || self.bytes + bytes <= (free / 2).max(STRIPE_BYTES_MAX.into());
        self.bytes += if fits { bytes } else { 0 };
        fits
    }
}

/// Dropping it starts the grace.
pub(crate) struct Doubling<'a> {
    shared: &'a Shared,
    bytes: u64,
}

impl Drop for Doubling<'_> {
    fn drop(&mut self) {
        self.shared.doubled.lock().ending.push_back((Instant::now() + self.shared.config.grace, self.bytes));
    }
}

impl Shared {
    /// Waits until the job may re-encode its stripe. Other jobs, and stripes that lack a shard, do not wait.
    pub(crate) async fn await_doubling(&self, job: &Job) -> Option<Doubling<'_>> {
        loop {
            let stripe = self.records.stripe(job.id).ok()??;
            if job.suspect | stripe.missing | shards_down(&stripe, &self.objects.standing()) != 0 {
                return None;
            }
            let (bytes, free) = (u64::from(stripe.len), self.objects.space(self.new_code(&stripe)?).free);
            if self.doubled.lock().try_add(bytes, free) {
                return Some(Doubling { shared: self, bytes });
            }
            tokio::select! {
                biased;
                () = self.stopped() => return None,
                () = sleep(POLL) => {}
            }
        }
    }
}
