//! The OSDs of a running cluster: one state each, in service or not, and the set of them, which changes while it runs.
//!
//! What always holds: the object cluster has the same set; the cluster file in every data folder is written before what it tells of can be
//! relied on.

mod authority;
mod change;
mod places;
mod record;
mod upgrade;

pub use authority::OsdAuthority;
pub use change::{Change, ROOM_MORE_PARTS, answers, settle, take_back};
pub use holdfast_objstore_host::state::OsdState;

use super::mirrors::log_end;
use super::snapshots::{self, Roots};
use crate::settings::Shares;
use anyhow::Context;
use holdfast_meta_log::raft::mirror::{Place, Reached};
use holdfast_meta_server::superblock;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::layout::{Layout, Life, LogEnd, Standing};
use holdfast_objstore_host::lock::Locks;
use holdfast_objstore_host::mounts::mounted_at;
use holdfast_objstore_host::opening::Late;
use holdfast_objstore_host::state::PATIENCE;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::shard::ShardService;
use parking_lot::Mutex;
use record::Told;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Changes and watches the local OSDs while the process runs.
pub struct OsdManager {
    pub osds: Arc<OsdSet>,
    roots: Arc<Roots>,
    authority: Arc<dyn OsdAuthority>,
    /// Folders with a state of the metadata that is of a former time, as the start found them.
    stale: Mutex<Vec<PathBuf>>,
    /// Folders for the metadata of a cluster on block devices that are not there, by place.
    pub metas_gone: Mutex<Vec<Place>>,
}

impl OsdManager {
    /// `layout` is the layout at startup. Blocks.
    pub fn new(layout: &Layout, osds: Arc<OsdSet>, roots: Arc<Roots>, authority: Arc<dyn OsdAuthority>) -> Arc<OsdManager> {
        let stale = snapshots::stale(layout, osds.disk());
        stale.iter().for_each(|dir| tracing::warn!("{}", snapshots::says_stale(layout, dir)));
        Arc::new(OsdManager { stale: Mutex::new(stale), metas_gone: Mutex::new(osds.metas_gone()), osds, roots, authority })
    }

    /// Starts the watchers on the data thread. They end when the manager is dropped.
    pub fn start(self: &Arc<Self>, late: Late) {
        tokio::spawn(places::watch(Arc::downgrade(self)));
        tokio::spawn(change::leave_out_lost(Arc::downgrade(self)));
        tokio::spawn(change::take_in_late(Arc::downgrade(self), late));
    }

    /// What lies in folders and is not used, a sentence each. The state may have moved into one since the start.
    pub fn stale(&self) -> Vec<String> {
        let layout = self.osds.layout();
        self.stale.lock().iter().filter(|dir| **dir != layout.meta_dir()).map(|dir| snapshots::says_stale(&layout, dir)).collect()
    }

    /// Forgets those of them that somebody has cleared up. Blocks.
    fn look_at_stale(&self) {
        let known = self.stale.lock().clone();
        if !known.is_empty() {
            let there: Vec<PathBuf> = known.into_iter().filter(|dir| superblock::has_state(self.osds.disk(), dir)).collect();
            *self.stale.lock() = there;
        }
    }
}

/// The OSDs of a running cluster.
pub struct OsdSet {
    pub(super) disk: Arc<RealDisk>,
    /// Of the data folders.
    locks: Arc<Locks>,
    shares: Shares,
    inner: Mutex<Inner>,
    /// One change at a time.
    pub change: tokio::sync::Mutex<()>,
    /// Held from when the layout is read until what became of it is written down.
    recording: Mutex<()>,
    /// Folders, by index, whose cluster file is being written.
    writing: Arc<Mutex<BTreeSet<usize>>>,
    /// Where OSDs are still being opened since the start.
    late: Mutex<BTreeSet<PathBuf>>,
    /// A change of the layout was given up, which some folders may have or get yet.
    unsaved: AtomicBool,
}

struct Inner {
    layout: Layout,
    states: Vec<Arc<OsdState>>,
}

impl OsdSet {
    pub fn new(layout: Layout, states: Vec<OsdState>, disk: Arc<RealDisk>, locks: Arc<Locks>, shares: Shares) -> OsdSet {
        let late = Mutex::new(states.iter().filter(|s| s.is_late()).map(|s| s.path.clone()).collect());
        let states = states.into_iter().map(Arc::new).collect();
        let (inner, change) = (Mutex::new(Inner { layout, states }), tokio::sync::Mutex::new(()));
        OsdSet {
            disk,
            locks,
            shares,
            inner,
            change,
            recording: Mutex::new(()),
            writing: Arc::default(),
            late,
            unsaved: AtomicBool::default(),
        }
    }

    pub fn disk(&self) -> &RealDisk {
        &self.disk
    }

    pub fn list(&self) -> Vec<Arc<OsdState>> {
        self.inner.lock().states.clone()
    }

    pub fn services(&self) -> Vec<Arc<dyn ShardService>> {
        self.inner.lock().states.iter().map(|state| state.service()).collect()
    }

    pub fn get(&self, id: OsdId) -> Option<Arc<OsdState>> {
        self.inner.lock().states.iter().find(|s| s.id == id).cloned()
    }

    /// As the cluster file says now.
    pub fn layout(&self) -> Layout {
        self.inner.lock().layout.clone()
    }

    /// Gives up OSDs that hang, if the others can go on without them. To be called now and then, on a thread that no disk call holds up.
    /// `elsewhere`: other nodes have OSDs that can stand in.
    pub fn look(&self, elsewhere: bool) {
        let (all, m) = (self.list(), self.inner.lock().layout.code.m as usize);
        let out = |s: &&Arc<OsdState>| s.failure().is_some() || s.watched.as_ref().is_some_and(|w| w.is_overdue());
        let others = elsewhere || all.iter().filter(out).count() <= m;
        all.iter().filter_map(|s| s.watched.as_ref()).for_each(|w| w.look(others));
    }

    /// Writes down what is known of each open log, so that a copy of a former time is told when it is put back. `metadata`: how far that log has come,
    /// once it is open. Blocks.
    pub fn remember(&self, metadata: Option<Reached>) -> anyhow::Result<()> {
        let _one = self.recording.lock();
        // Not under the other lock: a disk that hangs must not keep `status` from looking.
        let mut layout = self.layout();
        layout.metadata_log = LogEnd::newer(layout.metadata_log, metadata.map(log_end));
        for state in self.list() {
            let Some(osd) = state.osd.as_ref().filter(|_| state.failure().is_none()) else { continue };
            let Some(place) = layout.places.iter_mut().find(|p| p.id == state.id.0) else { continue };
            let (opened, stable) = osd.reached();
            // Once the metadata log knows its folder too, what was being made is made.
            let standing = if place.life.state == Standing::Forming && metadata.is_some() { Standing::In } else { place.life.state };
            let mounted = place.device.is_none().then(|| mounted_at(&state.path)).flatten();
            let log = format!("{:032x}", osd.superblock().log_id);
            place.life = Life { state: standing, log, opened, stable, filling: state.rebuilding(), mounted };
        }
        self.record(&layout, if self.is_unsaved() { Told::Changed } else { Told::Renewed })?;
        self.unsaved.store(false, Ordering::Release);
        self.inner.lock().layout = layout;
        Ok(())
    }

    /// The state of the metadata was rebuilt where the layout says: from now on every data folder says so too. Blocks.
    pub fn found_home(&self) -> anyhow::Result<()> {
        self.rewrite(|layout| {
            layout.found_home();
            Ok(())
        })
    }

    /// The state of the metadata is in this data folder from now on, because its own has failed. Blocks.
    pub fn move_home(&self, dir: &Path) -> anyhow::Result<()> {
        let index =
            self.layout().dirs.iter().position(|d| d == dir).with_context(|| format!("{} is not a data directory", dir.display()))?;
        self.rewrite(|layout| {
            layout.move_home(index);
            Ok(())
        })
    }

    /// Changes the layout and writes it to every data folder; a change that fails changes nothing. Blocks.
    pub(crate) fn rewrite<T>(&self, change: impl FnOnce(&mut Layout) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let _one = self.recording.lock();
        let mut layout = self.layout();
        let told = change(&mut layout)?;
        if let Err(e) = self.record(&layout, Told::Changed) {
            // Some folders may have it, or get it yet: whatever is written next is newer.
            self.inner.lock().layout.epoch = layout.epoch + 1;
            self.unsaved.store(true, Ordering::Release);
            return Err(e);
        }
        self.unsaved.store(false, Ordering::Release);
        self.inner.lock().layout = layout;
        Ok(told)
    }

    /// Whether a change that was given up may stand in some folders, and what holds is written nowhere yet.
    fn is_unsaved(&self) -> bool {
        self.unsaved.load(Ordering::Acquire)
    }

    /// Closes every OSD; each failure is a sentence. What hangs is left behind. `metadata`: as [`OsdSet::remember`] wants it.
    pub async fn close(&self, metadata: Option<Reached>) -> Vec<String> {
        let mut trouble = Vec::new();
        for state in self.list() {
            let Some(osd) = state.osd.as_ref().filter(|_| state.failure().is_none()) else { continue };
            match tokio::time::timeout(PATIENCE, osd.close()).await {
                Ok(Ok(())) => {}
                Ok(Err(e)) => trouble.push(format!("closing {}: {e}", state.id)),
                Err(_) => {
                    tracing::error!("{} does not answer: the process cannot exit until the device responds", state.id);
                    trouble.push(format!("closing {}: it does not answer", state.id));
                }
            }
        }
        if let Err(e) = self.remember(metadata) {
            trouble.push(format!("writing the cluster map: {e:#}"));
        }
        trouble
    }
}
