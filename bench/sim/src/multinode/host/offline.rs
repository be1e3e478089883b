//! A networked host under `disk offline` and `disk online`. Its metadata has a device of its own, so nothing moves.

use super::{CLUSTER, Hardware, Host};
use anyhow::{Error, Result};
use holdfast_fs_node::osds::{ClusterFiles, OsdTable, Told, offline};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_host::layout::{Layout, OsdPlace};
use holdfast_objstore_host::osd::{Opened, open_configured};
use holdfast_objstore_host::state::OsdState;
use holdfast_objstore_osd::Config;
use holdfast_objstore_proto::{DeviceId, OsdId};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The host takes the layout from its process when that stops.
pub struct InMemory;

impl ClusterFiles for InMemory {
    fn record(&self, _: &Layout, _: &[Arc<OsdState>], _: Told) -> Result<()> {
        Ok(())
    }
    fn mounted_at(&self, _: &Path) -> Option<PathBuf> {
        None
    }
}

impl Host {
    pub(super) fn place(&self, osd: OsdId) -> OsdPlace {
        self.offline.iter().find(|place| place.id == osd.0).cloned().unwrap_or(OsdPlace { id: osd.0, ..OsdPlace::default() })
    }
}

impl offline::Host for Hardware {
    fn osds(&self) -> &OsdTable {
        &self.osds
    }
    fn wall_ns(&self) -> u64 {
        self.clock.wall_ns()
    }
    fn move_database(&self, _: OsdId) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }
    fn open<'a>(&'a self, place: &'a mut OsdPlace) -> BoxFuture<'a, Result<(PathBuf, Opened)>> {
        Box::pin(async move {
            let id = OsdId(place.id);
            let path = self.osds.known(id)?.path.clone();
            let disk: Arc<dyn Disk> = Arc::new(self.devices.clone());
            let config = Config { device: Some(DeviceId(id.0.into())), ..self.osd_config.clone() };
            let opened = open_configured(CLUSTER, id, &path, &place.life, &disk, config).await.map_err(|e| Error::msg(e.why))?;
            Ok((path, opened))
        })
    }
}
