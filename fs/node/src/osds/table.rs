//! The local OSDs, in service or not, and the layout that names them.
//!
//! The cluster file is written before anything relies on what it says.

use super::STOPPING;
use anyhow::Context;
use holdfast_meta_log::raft::mirror::Reached;
use holdfast_objstore_host::layout::{Layout, Life, LogEnd, OsdPlace, Standing};
use holdfast_objstore_host::state::{OsdState, PATIENCE};
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::compression::Compression;
use holdfast_objstore_proto::disks::{DiskReport, Opening};
use holdfast_objstore_proto::shard::ShardService;
use holdfast_objstore_proto::topology::{DeviceClass, Topology};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::MutexGuard;

/// What is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Told {
    /// The places of OSDs have changed: also folders that are not in use any more are told.
    Changed,
    /// More is known of the same OSDs.
    Renewed,
}

/// Stores the layout. Both calls may block.
pub trait ClusterFiles: Send + Sync {
    fn record(&self, layout: &Layout, osds: &[Arc<OsdState>], told: Told) -> anyhow::Result<()>;
    /// The mount point of the filesystem that holds `path`.
    fn mounted_at(&self, path: &Path) -> Option<PathBuf>;
}

pub struct OsdTable {
    pub(super) files: Box<dyn ClusterFiles>,
    inner: Mutex<Inner>,
    /// One change at a time.
    pub change: tokio::sync::Mutex<()>,
    /// Held from when the layout is read until what became of it is written down.
    recording: Mutex<()>,
    /// A change of the layout was given up, which some folders may have or get yet.
    unsaved: AtomicBool,
    /// The classes and the compression that an operator has set.
    topology: Mutex<Arc<Topology>>,
    /// The tasks that close OSDs which hung while they went offline.
    pub(super) closing: Mutex<BTreeMap<OsdId, tokio::task::JoinHandle<()>>>,
}

struct Inner {
    layout: Layout,
    states: Vec<Arc<OsdState>>,
    /// The last opening of each OSD that this process has closed. Its errors may not be reported yet.
    closed: BTreeMap<OsdId, Opening>,
}

impl OsdTable {
    pub fn new(layout: Layout, states: Vec<OsdState>, files: Box<dyn ClusterFiles>) -> Arc<OsdTable> {
        let inner = Mutex::new(Inner { layout, states: states.into_iter().map(Arc::new).collect(), closed: BTreeMap::new() });
        Arc::new(OsdTable {
            files,
            inner,
            change: Default::default(),
            recording: Mutex::new(()),
            unsaved: AtomicBool::default(),
            topology: Mutex::default(),
            closing: Mutex::default(),
        })
    }

    /// Takes the lock for a change that an operator has asked for.
    pub async fn begin_change(&self) -> anyhow::Result<MutexGuard<'_, ()>> {
        // What is only being written down is over soon.
        let locked = tokio::time::timeout(STOPPING, self.change.lock()).await;
        locked.ok().context("another OSD change is in progress; try again when it is done")
    }

    pub fn known(&self, id: OsdId) -> anyhow::Result<Arc<OsdState>> {
        let all = self.list();
        let found = all.iter().find(|s| s.id == id).cloned();
        found.with_context(|| {
            format!("there is no {id}; this cluster has {}", all.iter().map(|s| s.id.to_string()).collect::<Vec<_>>().join(" "))
        })
    }

    /// Puts a state in the place of the one with its number, or beside the others.
    pub fn put(&self, state: OsdState) {
        let closed = self.get(state.id).and_then(|old| old.opening());
        // Repair may fill a new OSD at once.
        state.osd.iter().for_each(|osd| osd.set_compression(self.topology.lock().compression));
        let mut inner = self.inner.lock();
        inner.closed.extend(closed.map(|opening| (state.id, opening)));
        inner.states.retain(|s| s.id != state.id);
        inner.states.push(Arc::new(state));
        inner.states.sort_by_key(|s| s.id);
    }

    pub fn disk_reports(&self) -> Vec<DiskReport> {
        let report = |state: Arc<OsdState>| {
            let current = state.opening();
            let mut closed = self.inner.lock().closed.get(&state.id).cloned();
            closed.take_if(|closed| current.as_ref().is_some_and(|current| current.log_id != closed.log_id));
            DiskReport {
                osd: state.id,
                openings: closed.into_iter().chain(current).collect(),
                offline_until_ns: self.offline_until_ns(state.id),
            }
        };
        self.list().into_iter().map(report).collect()
    }

    /// Whether an offline OSD may still write to its disk.
    pub(super) fn is_closing(&self, id: OsdId) -> bool {
        self.closing.lock().get(&id).is_some_and(|task| !task.is_finished())
    }

    /// See [`Life::offline_until_ns`].
    pub fn offline_until_ns(&self, id: OsdId) -> Option<u64> {
        self.inner.lock().layout.place(id)?.life.offline_until_ns
    }

    /// Gives each open OSD the class that an operator has set, or else its detected one, and the setting for compression.
    /// Call it every few seconds.
    pub fn apply_topology(&self, topology: Arc<Topology>) {
        self.apply_compression(topology.compression);
        for state in self.list() {
            if let Some(osd) = &state.osd {
                osd.set_class(topology.osds.get(&state.id).copied());
            }
        }
        *self.topology.lock() = topology;
    }

    /// The part of [`Self::apply_topology`] that concerns compression.
    pub fn apply_compression(&self, compression: Compression) {
        self.list().iter().filter_map(|state| state.osd.as_ref()).for_each(|osd| osd.set_compression(compression));
    }

    /// The class that an operator has set for an OSD.
    pub fn chosen_class(&self, id: OsdId) -> Option<DeviceClass> {
        self.topology.lock().osds.get(&id).copied()
    }

    pub(super) fn forget(&self, id: OsdId) {
        self.inner.lock().states.retain(|s| s.id != id);
    }

    /// Changes the places and writes the cluster file to every data folder.
    pub fn write(&self, change: impl FnOnce(&mut Vec<OsdPlace>)) -> anyhow::Result<()> {
        self.rewrite(|layout| {
            layout.change(change);
            Ok(())
        })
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
        let (all, m) = (self.list(), usize::from(self.inner.lock().layout.metadata_parity()));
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
        layout.metadata_log = LogEnd::newer(layout.metadata_log, metadata.map(LogEnd::of));
        let failed = self.failed_of_two();
        for state in self.list() {
            let Some(place) = layout.places.iter_mut().find(|p| p.id == state.id.0) else { continue };
            place.life.failed |= failed == Some(state.id);
            let Some(osd) = state.osd.as_ref().filter(|_| state.failure().is_none()) else { continue };
            let (opened, stable) = osd.reached();
            // Once the metadata log knows its folder too, what was being made is made.
            let standing = if place.life.state == Standing::Forming && metadata.is_some() { Standing::In } else { place.life.state };
            let mounted = place.device.is_none().then(|| self.files.mounted_at(&state.path)).flatten();
            let log = format!("{:032x}", osd.superblock().log_id);
            place.life = Life { state: standing, log, opened, stable, filling: state.rebuilding(), mounted, failed: false, ..place.life };
        }
        self.files.record(&layout, &self.list(), if self.is_unsaved() { Told::Changed } else { Told::Renewed })?;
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
    pub fn rewrite<T>(&self, change: impl FnOnce(&mut Layout) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let _one = self.recording.lock();
        let mut layout = self.layout();
        let told = change(&mut layout)?;
        if let Err(e) = self.files.record(&layout, &self.list(), Told::Changed) {
            // Some folders may have it, or get it yet: whatever is written next is newer.
            self.inner.lock().layout.epoch = layout.epoch + 1;
            self.unsaved.store(true, Ordering::Release);
            return Err(e);
        }
        self.unsaved.store(false, Ordering::Release);
        self.inner.lock().layout = layout;
        Ok(told)
    }

    /// The other OSD, if this is a single process with two.
    pub fn partner_of(&self, id: OsdId) -> Option<Arc<OsdState>> {
        let inner = self.inner.lock();
        let [first, second] = &inner.states[..] else { return None };
        inner.layout.member.is_none().then(|| if first.id == id { second } else { first }.clone())
    }

    fn failed_of_two(&self) -> Option<OsdId> {
        let failed = self.list().into_iter().find(|osd| osd.is_written_off() && !osd.is_offline())?;
        self.partner_of(failed.id).map(|_| failed.id)
    }

    /// Whether [`Self::remember`] has yet to set [`Life::failed`], with which writes also continue after a restart.
    pub fn has_unrecorded_failure(&self) -> bool {
        self.failed_of_two().is_some_and(|id| self.inner.lock().layout.place(id).is_some_and(|place| !place.life.failed))
    }

    /// Whether a change that was given up may stand in some folders, and what holds is written nowhere yet.
    pub fn is_unsaved(&self) -> bool {
        self.unsaved.load(Ordering::Acquire)
    }

    /// Closes every OSD; each failure is a sentence. What hangs is left behind. `metadata`: as [`Self::remember`] wants it.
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
            trouble.push(format!("writing the cluster file: {e:#}"));
        }
        trouble
    }
}
