//! The simulated machine under `holdfast admin osd`. The decisions and the steps are those of `fs/node`. OSDs have the numbers of their devices.
//!
//! The copies of the metadata log do not move with a change. A new device gets one at the next boot, or at once in a cluster that grows.

use crate::cluster::{Running, form, meta_folder, open_osd, osd_folder, place_on, present, put_mark};
use crate::devices::{Devices, folder};
use crate::planted;
use anyhow::{Error, Result, ensure};
use holdfast_fs_node::osds::steps::{self, Target};
use holdfast_fs_node::osds::{ClusterFiles, OsdAuthority, OsdHost, OsdTable, Roots, Told, offline};
use holdfast_meta_log::raft::mirror::{Folder, Place};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_host::layout::{Layout, OsdPlace, State};
use holdfast_objstore_host::osd::Opened;
use holdfast_objstore_host::state::OsdState;
use holdfast_objstore_osd::{Inspect, inspect};
use holdfast_objstore_proto::OsdId;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

fn target(device: usize) -> Target {
    Target { place: place_on(device), home: None, path: osd_folder(device) }
}

impl OsdHost for Running {
    fn table(&self) -> &OsdTable {
        &self.single.osds
    }
    fn authority(&self) -> &dyn OsdAuthority {
        &*self.single
    }
    fn roots(&self) -> &Arc<Roots> {
        &self.roots
    }
    fn disk(&self) -> &dyn Disk {
        &self.devices
    }
    fn new_log_id(&self) -> u128 {
        u128::from(self.setup.seed) << 64 | u128::from(self.start) << 40 | u128::from(self.made.fetch_add(1, Ordering::Relaxed))
    }

    fn replace(&self, id: OsdId, _: Option<PathBuf>, _: bool) -> BoxFuture<'_, Result<String>> {
        Box::pin(async move {
            let old = self.table().known(id)?;
            let may_hold = old.failure().is_none() || !matches!(inspect(&self.devices, &old.path), Ok(Inspect::Empty));
            steps::replace(self, &old, planted::may_hold(may_hold, self.bug), true, target(id.0.into())).await
        })
    }

    fn add(&self, dir: PathBuf, _: bool) -> BoxFuture<'_, Result<String>> {
        Box::pin(async move {
            let device = self.single.new_osd_id().await?.0.into();
            ensure!(dir == folder(device), "it is there already");
            steps::create(self, target(device)).await
        })
    }

    /// Calls that block never hang here.
    fn answers<'a>(&'a self, _: &'a Path) -> BoxFuture<'a, bool> {
        Box::pin(async { true })
    }

    fn claim(&self, dir: &Path, _: bool) -> Result<()> {
        Ok(self.devices.create_dir_all(dir)?)
    }

    fn format<'a>(&'a self, _: &'a Layout, place: &'a OsdPlace, _: &'a Path, log_id: u128) -> BoxFuture<'a, Result<Opened>> {
        Box::pin(async move {
            form(&self.setup, &self.devices, place.dir, log_id, self.clock.now_ns()).map_err(Error::msg)?;
            open_osd(&self.disk, &self.setup, place, &self.network, self.bug).await.map_err(Error::msg)
        })
    }

    fn log_follows<'a>(&'a self, layout: &'a Layout, renewed: Vec<Place>) -> BoxFuture<'a, Vec<PathBuf>> {
        // A device that takes no mark gets no copy.
        renewed.into_iter().for_each(|device| drop(put_mark(&self.devices, device as usize)));
        Box::pin(async {
            if !self.setup.grows {
                return Vec::new();
            }

            let devices = Vec::from_iter(present(&self.devices).map(|device| device as Place));
            let kept = Vec::from_iter(0..self.devices.count() as Place);
            let folder =
                |place: &Place| Folder { dir: meta_folder((*place).into()).join("wal"), mark: None, present: devices.contains(place) };
            let (folders, copies) = (kept.iter().map(folder).collect(), usize::from(layout.metadata_parity()) + 1);
            self.service.log_follows(holdfast_meta_log::Devices { folders, devices, kept, renewed: Vec::new(), copies }).await
        })
    }

    fn rewrite(&self, change: Box<dyn FnOnce(&mut Layout) + Send>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.table().rewrite(|layout| {
                change(layout);
                Ok(())
            })
        })
    }

    /// The simulated metadata does not compete with the OSDs for space.
    fn fits_metadata(&self, _: Vec<PathBuf>) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }

    fn on_removed(&self, _: &OsdState) -> String {
        String::new()
    }
}

impl offline::Host for Running {
    fn osds(&self) -> &OsdTable {
        &self.single.osds
    }
    fn wall_ns(&self) -> u64 {
        self.clock.wall_ns()
    }
    fn move_database(&self, osd: OsdId) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            ensure!(usize::from(osd.0) != self.home, "the simulated database has no second copy");
            Ok(())
        })
    }
    fn open<'a>(&'a self, place: &'a mut OsdPlace) -> BoxFuture<'a, Result<(PathBuf, Opened)>> {
        Box::pin(async move {
            let opened = open_osd(&self.disk, &self.setup, place, &self.network, self.bug).await.map_err(Error::msg)?;
            Ok((osd_folder(place.dir), opened))
        })
    }
    fn on_changed(&self) {
        steps::share(self);
    }
}

impl ClusterFiles for Devices {
    fn record(&self, layout: &Layout, _: &[Arc<OsdState>], told: Told) -> Result<()> {
        match told {
            Told::Changed => layout.write(self, State::Ready),
            Told::Renewed => layout.renew(self),
        }
    }
    fn mounted_at(&self, _: &Path) -> Option<PathBuf> {
        None
    }
}
