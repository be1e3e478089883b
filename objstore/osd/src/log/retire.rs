//! Giving whole segments back.

use super::format::DATA_START;
use super::format::segment::State as HeaderState;
use super::state::{Log, Supply};
use super::{Error, Result};
use holdfast_objstore_base::failpoint;
use std::sync::Arc;

impl Log {
    /// Gives a sealed segment back for recycling. When this returns, no recovery sees its records again; until then one
    /// may. Flushes first, so whatever made the segment dead is stable before its records are gone.
    /// `Bug` when it is the active segment or not in service.
    pub async fn retire(&self, life: u32) -> Result<()> {
        let shared = self.0.clone();
        let seal = {
            let st = shared.state.lock();
            st.alive()?;
            let Some(s) = st.segments.get(&life) else {
                return Err(Error::Bug(format!("life {life} is not in service")));
            };
            s.sealed.ok_or_else(|| Error::Bug(format!("life {life} is active")))?
        };
        shared.wait_for(|st| (st.failed.is_some() || st.prefix() >= seal).then_some(())).await;
        self.flush().await?;
        let in_service = {
            let mut st = shared.state.lock();
            st.alive()?;
            // Out of the table before its header changes: readers see `Gone` rather than what the next life writes.
            match st.segments.remove(&life) {
                Some(s) => s,
                None => return Err(Error::Bug(format!("life {life} was retired twice"))),
            }
        };
        let this = shared.clone();
        // Carried to its end even if the caller goes away: half retired, the segment would be lost until the next start.
        holdfast_objstore_base::detach::Detach::new(&shared.runtime, async move {
            let segment = &in_service.segment;
            let mut written = this.write_header(segment, life, HeaderState::Free, seal + 1).await;
            if let Ok(first) = &written
                && this.config.is_sparse()
            {
                // Both slots: if one rots, the other must not put a punched segment back into service.
                match first.enter(life, HeaderState::Free, seal + 1).await {
                    Err(e) if e.is_no_space() => {}
                    second => written = second,
                }
            }
            match written {
                Ok(free) => {
                    // The header was flushed through this file, after its last record.
                    free.backing.note_own_flush();
                    let free = Arc::new(free);
                    if !this.state.lock().keeps_allocated(&this.config, &free) {
                        free.backing.set_reserved(DATA_START);
                        this.punch(free.clone()).await;
                        this.state.lock().supply = Supply::default();
                    }
                    this.state.lock().put_back(free);
                    this.changed.notify_waiters();
                    Ok(())
                }
                Err(e) if e.is_no_space() => {
                    this.state.lock().segments.insert(life, in_service);
                    Err(Error::Full)
                }
                Err(e) => {
                    failpoint::reached("osd.log.retire_failed");
                    Err(this.fail_write(
                        format!("the header of segment {} could not be written: {e}", segment.header.number),
                        e.is_disk_fault(),
                    ))
                }
            }
        })
        .await
    }
}
