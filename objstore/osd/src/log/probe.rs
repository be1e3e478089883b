//! Asks the device whether it still works, which no append or read does on an idle log.
//!
//! A probe reads the first block of the oldest segment. That rarely changes, so an idle hard disk answers from its cache without a seek.

use super::segment::path_of;
use super::{Error, Log, Result};
use holdfast_objstore_base::disk::probe_any;
use tokio::sync::oneshot;

/// This many segments must fail before the probe does.
const SEGMENTS_MAX: usize = 4;

impl Log {
    /// `Io` is the outcome of the probe. Cancel-safe. At most one probe is at the device, and [`Log::stop`] waits for it.
    pub async fn probe(&self) -> Result<()> {
        let turn = self.0.probing.clone().lock_owned().await;
        let paths: Vec<_> = {
            let st = self.0.state.lock();
            st.alive()?;
            let spread = st.segments.values().step_by(st.segments.len() / SEGMENTS_MAX + 1);
            spread.map(|s| path_of(&self.0.dir, s.segment.header.number)).collect()
        };
        let (report, outcome) = oneshot::channel();
        self.0.spawn(move |shared| async move {
            let probed = shared.blocking(move |s| Ok(probe_any(&*s.disk, &paths)?)).await;
            if matches!(&probed, Err(Error::Io(error)) if error.is_disk_fault() && !error.is_read_only()) {
                shared.counters.read_errors.inc();
            }
            drop(turn);
            // The caller may have stopped waiting.
            let _ = report.send(probed);
            Ok(())
        });
        outcome.await.unwrap_or_else(|_| Err(Error::Failed("its runtime has ended".into())))
    }
}
