//! What the WAL does only in a networked group: holding back apply, and retiring its mirrors.

use super::Wal;
use crate::raft::mirror::Place;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// Which devices should hold the log.
#[derive(Default)]
pub(super) struct Wanted {
    /// The devices that the host offers.
    pub offered: Vec<Place>,
    /// The only one to use while other voters provide the redundancy.
    pub only: Option<Place>,
}

impl Wal {
    /// Waits until the entries up to `index` are durable here. A quorum of other members can commit them earlier, but a checkpoint
    /// must never get ahead of the local log, which holds the inline bytes that the checkpoint refers to.
    pub async fn until_durable(&self, index: u64) -> io::Result<()> {
        loop {
            let (flushed, changed) = (self.flushed.notified(), self.health.changed.notified());
            if let Some(why) = self.health.failure() {
                return Err(io::Error::other(why.to_string()));
            }
            if self.state.lock().is_durable(index) {
                return Ok(());
            }
            tokio::select! {
                biased;
                () = flushed => {}
                () = changed => {}
            }
        }
    }

    /// Retires every copy except the one in `dir`. `None` brings the mirrors back.
    pub fn keep_only(self: &Arc<Self>, dir: Option<&PathBuf>) {
        let only = dir.map(|dir| self.mirrors.folders.place_of(dir));
        let offered = {
            let mut wanted = self.wanted.lock();
            if std::mem::replace(&mut wanted.only, only) == only {
                return;
            }
            wanted.offered.clone()
        };
        self.want(offered);
    }
}
