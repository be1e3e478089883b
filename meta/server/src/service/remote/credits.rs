//! Passes the heartbeats of remote sessions to the ledger of free space, which belongs to the leader's object client.

use crate::service::PackStore;
use holdfast_objstore_proto::space::{Lender, SpaceCredit};
use holdfast_objstore_proto::{Code, SessionId};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct Credits {
    /// The codes of all buckets.
    pub codes: BTreeSet<Code>,
    /// With the cluster's own code. Until a new leader has reached its OSDs, mounts keep the credit that they have.
    lender: Option<(Arc<dyn Lender>, Code)>,
    /// The mounts of earlier leaders, until there is a lender.
    adopted: BTreeSet<SessionId>,
}

impl Credits {
    pub fn attach(&mut self, store: &Arc<dyn PackStore>) {
        self.lender = store.lender();
        std::mem::take(&mut self.adopted).into_iter().for_each(|mount| self.adopt(mount));
    }

    pub fn lender(&self) -> Option<Arc<dyn Lender>> {
        self.lender.as_ref().map(|(lender, _)| lender.clone())
    }

    pub fn adopt(&mut self, mount: SessionId) {
        match &self.lender {
            Some((lender, _)) => lender.adopt(mount),
            None => drop(self.adopted.insert(mount)),
        }
    }

    /// See [`Lender::renew`].
    pub fn renew(&self, session: SessionId, in_use: Option<u64>) -> SpaceCredit {
        let Some((lender, own_code)) = &self.lender else {
            // The earlier leader has lent equal shares.
            let own_bytes = in_use.unwrap_or(0);
            return SpaceCredit { own_bytes, others_bytes: own_bytes.saturating_mul(self.adopted.len() as u64) };
        };
        let codes = if self.codes.is_empty() { vec![*own_code] } else { self.codes.iter().copied().collect() };
        lender.renew(session, in_use, &codes)
    }

    pub fn release(&mut self, session: SessionId) {
        self.adopted.remove(&session);
        self.lender.iter().for_each(|(lender, _)| lender.release(session));
    }
}
