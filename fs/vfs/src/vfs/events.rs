//! Hands the service's calls to the mount.
//!
//! A recall that arrives before the mount exists, or after it is dropped, concerns nothing that is held. An early loss is kept.

use crate::tables::session::Session;
use crate::vfs::Vfs;
use holdfast_meta_client::losses::LostWrites;
use holdfast_meta_client::remote::wire::NO_INODE;
use holdfast_meta_client::{Glimpsed, Hint, Loads, Recall, SessionEvents, Traffic, Wanted};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::{InodeId, StripeMeta};
use parking_lot::Mutex;
use std::future::ready;
use std::sync::{Arc, OnceLock, Weak};

#[derive(Default)]
pub struct Events {
    /// With the session's generation.
    vfs: OnceLock<(Weak<Vfs>, u64)>,
    session: OnceLock<Weak<Session>>,
    early_losses: Mutex<Vec<LostWrites>>,
    /// For the heartbeats before the mount exists.
    stops_after_eviction: bool,
}

impl Events {
    pub fn new(config: &crate::types::Config) -> Arc<Self> {
        Arc::new(Self { stops_after_eviction: config.stops_after_eviction, ..Self::default() })
    }

    pub fn attach(&self, vfs: &Vfs, session: &Arc<Session>) {
        vfs.tables.objects.admission().add_session(session.id, session.meta.space_lease());
        let mut early_losses = self.early_losses.lock();
        let _ = self.session.set(Arc::downgrade(session));
        let _ = self.vfs.set((vfs.me.clone(), session.generation));
        for loss in early_losses.drain(..) {
            vfs.losses.note_foreign_loss(loss);
        }
    }

    fn vfs(&self) -> Option<(Arc<Vfs>, u64)> {
        let (vfs, generation) = self.vfs.get()?;
        Some((vfs.upgrade()?, *generation))
    }

    /// `None` once the session is over.
    fn live(&self) -> Option<(Arc<Vfs>, Arc<Session>)> {
        Some((self.vfs()?.0, self.session.get()?.upgrade().filter(|session| !session.is_over())?))
    }
}

impl SessionEvents for Events {
    fn recall(&self, recall: Recall) -> BoxFuture<'static, ()> {
        match self.vfs() {
            Some((vfs, generation)) => Arc::clone(&vfs.recalls).recall(generation, recall),
            None => Box::pin(ready(())),
        }
    }

    fn glimpse(&self, ino: InodeId, stamp: u64) -> BoxFuture<'static, Glimpsed> {
        match self.vfs() {
            Some((vfs, generation)) => Box::pin(Arc::clone(&vfs.recalls).glimpse(generation, ino, stamp)),
            None => Box::pin(ready(Glimpsed::Returned)),
        }
    }

    fn peek(&self, ino: InodeId, stamp: u64, wanted: Wanted) -> BoxFuture<'static, Glimpsed> {
        match self.vfs() {
            Some((vfs, generation)) => Box::pin(Arc::clone(&vfs.recalls).peek(generation, ino, stamp, wanted)),
            None => Box::pin(ready(Glimpsed::Returned)),
        }
    }

    fn hint(&self, hint: Hint) {
        if let Some((vfs, generation)) = self.vfs() {
            vfs.recalls.hint(generation, hint);
        }
    }

    fn files_read(&self, times: Vec<(InodeId, holdfast_objstore_proto::meta::TimeNs)>) {
        if let Some((vfs, _)) = self.live() {
            vfs.tables.learn_read_times(times);
        }
    }

    fn commit_all(&self) -> BoxFuture<'static, ()> {
        let Some((vfs, s)) = self.live() else { return Box::pin(ready(())) };
        Box::pin(async move { s.telling(NO_INODE, vfs.commits.commit_for_lock_holder(&s)).await })
    }

    fn writes_lost(&self, loss: LostWrites) -> BoxFuture<'static, ()> {
        let mut early_losses = self.early_losses.lock();
        if self.vfs.get().is_none() {
            early_losses.push(loss);
            return Box::pin(ready(()));
        }
        drop(early_losses);
        let Some((vfs, s)) = self.live() else { return Box::pin(ready(())) };
        let open = vfs.losses.note_foreign_loss(loss);
        Box::pin(async move {
            vfs.losses.exempt_open_successors(&open).await;
            vfs.delegations.detach_programs(&s, &open).await;
        })
    }

    fn losses_received(&self, files: &[InodeId]) {
        if let Some((vfs, _)) = self.vfs() {
            vfs.losses.forget_foreign_losses(files);
        }
    }

    fn files_being_written(&self) -> Option<Vec<InodeId>> {
        if self.vfs.get().is_none() {
            return Some(Vec::new());
        }
        let (vfs, s) = self.live()?;
        // An eviction on another thread drops the dirty data, which must stay listed.
        let files = vfs.writer.files_being_written();
        (!s.is_over()).then_some(files)
    }

    fn released_writers(&self) -> u64 {
        self.vfs().map_or(0, |(vfs, _)| vfs.tables.released_writers.load(std::sync::atomic::Ordering::Relaxed))
    }

    fn evicted(&self) {
        if let Some((vfs, generation)) = self.vfs() {
            vfs.delegations.evicted(generation);
        }
    }

    fn lease_lapsed(&self) {
        if let Some((vfs, _)) = self.vfs() {
            vfs.delegations.lease_lapsed();
        }
    }

    fn may_linger(&self) -> bool {
        match self.vfs.get() {
            Some(_) => self.live().is_some_and(|(vfs, _)| vfs.delegations.may_linger()),
            None => !self.stops_after_eviction,
        }
    }

    fn resume(&self, revoked: &[(InodeId, u64)], unsent: Vec<Arc<StripeMeta>>) -> BoxFuture<'static, bool> {
        match self.live() {
            Some((vfs, s)) => Arc::clone(&vfs.recalls).resume(&s, revoked, unsent),
            None => Box::pin(ready(false)),
        }
    }

    fn traffic(&self) -> Traffic {
        self.vfs().map(|(vfs, _)| vfs.tables.traffic.get()).unwrap_or_default()
    }

    fn loads(&self) -> Loads {
        self.vfs().map(|(vfs, _)| vfs.tables.loads()).unwrap_or_default()
    }

    fn awaits_space(&self) -> bool {
        self.session.get().and_then(Weak::upgrade).is_some_and(|session| session.stall.is_active())
    }

    fn missing_osds(&self) -> Vec<holdfast_objstore_proto::OsdId> {
        self.live().map_or_else(Vec::new, |(vfs, session)| vfs.writer.missing_osds(&session))
    }

    fn buffered_bytes(&self) -> u64 {
        self.live().map_or(0, |(vfs, session)| vfs.tables.objects.admission().promised_by(session.id))
    }
}
