//! Waiting for OSDs and stores that are unavailable.
//!
//! Data that `write` has accepted stays until it is stored, its session ends, or its devices fail. Time alone does not drop it.
//! [`Config::outage_timeout`](crate::Config) limits only how long a program waits, and the FUSE loop applies it.

use crate::data::{Reader, Writer};
use crate::tables::session::Session;
use crate::tables::standstill::NOTE_EVERY;
use holdfast_objstore_client as objects;
use holdfast_objstore_proto::{OsdId, StripeMeta};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two attempts.
pub(crate) const RETRY: Duration = Duration::from_millis(100);

/// What a read remembers between its attempts.
#[derive(Default)]
pub(crate) struct ReadWait {
    /// No OSD was expected back after the last attempt.
    hopeless: bool,
}

impl Writer {
    /// Whether a write waits without limit. It does not if local devices have failed, because those do not return.
    pub(super) fn write_outlasts_outage(&self) -> bool {
        self.tables.config.keeps_data_in_outage && (self.tables.leased || self.tables.objects.expects_return())
    }

    /// Flushes `stripes`. It waits for unavailable OSDs for as long as the session can still publish the stripes.
    pub(super) async fn flush_stripes(&self, s: &Session, stripes: &[Arc<StripeMeta>]) -> objects::Result<Vec<Arc<StripeMeta>>> {
        let flush = async {
            loop {
                let flush = match self.tables.config.keeps_data_in_outage {
                    true => self.tables.objects.flush_without_limit(stripes.to_vec()),
                    false => self.tables.objects.flush(stripes.to_vec()),
                };
                match flush.await {
                    Err(e) if self.delegations.outlasted_outage(&e).await => {}
                    flushed => return flushed,
                }
            }
        };
        tokio::select! {
            biased;
            flushed = flush => flushed,
            () = s.queue.closed() => Err(objects::Error::Fenced { stripe: stripes[0].id }),
            never = self.stall_while_flush_lacks_space(s, stripes[0].id) => match never {},
            never = self.keep_noting_wait(s) => match never {},
        }
    }

    pub(super) fn note_wait_for_osds(&self, s: &Session) {
        s.standstill.note(self.tables.metrics().vfs_stripes_written.get());
    }

    pub(super) async fn keep_noting_wait(&self, s: &Session) -> Infallible {
        loop {
            tokio::time::sleep(NOTE_EVERY).await;
            self.note_wait_for_osds(s);
        }
    }

    /// The OSDs that are out of this mount's reach during a standstill.
    pub(crate) fn missing_osds(&self, s: &Session) -> Vec<OsdId> {
        let osds = if s.standstill.is_active() { self.tables.objects.osds() } else { Vec::new() };
        osds.into_iter().filter(|(_, failure)| failure.is_some()).map(|(osd, _)| osd).collect()
    }
}

impl Reader {
    /// Whether to repeat a failed read. Without a timeout, a read waits for as long as the cluster expects the missing OSDs back.
    pub(super) async fn may_read_again(&self, error: &objects::Error, wait: &mut ReadWait) -> bool {
        if self.delegations.outlasted_outage(error).await {
            return true;
        }
        let has_limit = self.tables.config.outage_timeout.is_some() || !self.tables.config.keeps_data_in_outage;
        if has_limit || !matches!(error, objects::Error::Unavailable { .. }) {
            return false;
        }
        // An OSD that has just returned is no longer expected either, so one more attempt follows.
        let was_hopeless = std::mem::replace(&mut wait.hopeless, !self.tables.objects.expects_return());
        tokio::time::sleep(RETRY).await;
        !(was_hopeless && wait.hopeless)
    }
}
