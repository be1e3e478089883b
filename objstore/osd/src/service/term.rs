//! The newest leader term that the OSD has seen. It survives restarts, so a deposed leader stays fenced.

use super::osd::Inner;
use super::record::{KIND_TERM, encode_term};
use crate::log::Append;
use holdfast_objstore_proto::cluster::Term;
use holdfast_objstore_proto::shard::{Error, OsdRun, Result};
use std::sync::Arc;

impl Inner {
    pub(super) fn this_run(&self) -> OsdRun {
        OsdRun { log_id: self.superblock.log_id, epoch: self.log.epoch() }
    }

    pub(super) async fn claim_term(self: &Arc<Self>, term: Term) -> Result<OsdRun> {
        self.alive()?;
        if self.state.lock().index.term < term {
            let mut recorded = self.record_term(term).await;
            if matches!(recorded, Err(Error::Full { .. })) && self.make_room(0).await {
                recorded = self.record_term(term).await;
            }
            recorded?;
        }
        if self.state.lock().durable_term < term {
            self.log.flush().await.map_err(|e| self.refused(e))?;
        }
        let mut st = self.state.lock();
        st.durable_term = st.durable_term.max(term);
        if st.index.term > term {
            return Err(self.down(format!("it follows a newer leader (term {})", st.index.term.number)));
        }
        drop(st);
        Ok(self.this_run())
    }

    async fn record_term(self: &Arc<Self>, term: Term) -> Result<()> {
        self.writable()?;
        let this = self.clone();
        let recorded = self.log.append_then(Append::new(KIND_TERM, encode_term(term)).urgent(), move |appended| {
            let mut st = this.state.lock();
            st.keeping.appended(&appended.location);
            st.index.raise_term(term, appended.location.position);
        });
        recorded.await.map(drop).map_err(|e| self.refused(e))
    }
}
