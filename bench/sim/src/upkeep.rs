//! What the daemon does for its local disks every second, with the shipped watches.

use crate::clock::SimClock;
use crate::devices::Devices;
use holdfast_fs_node::osds::{Directories, DiskWatch, LossWatch, OsdAuthority, OsdTable, Single};
use holdfast_meta_log::Blocking;
use holdfast_meta_server::Replica;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_client::{Cluster, Upkeep};
use holdfast_objstore_proto::cluster::ClusterMap;
use holdfast_objstore_repair::{ScrubState, ScrubStore};
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

const WATCH_EVERY: Duration = Duration::from_secs(1);

/// Scrubs begin anew with each process.
pub struct Forgetful;

impl ScrubStore for Forgetful {
    fn load(&self) -> Option<ScrubState> {
        None
    }
    fn keep(&self, _: &ScrubState) {}
}

/// The replica of a networked host, which fails with its disk.
struct Home(Option<Arc<Replica>>);

impl Directories for Home {
    fn unlock(&self, _: &Path) {}
    fn close_metadata<'a>(&'a self, _: &'a Path) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
    fn on_home_failed<'a>(&'a self, why: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move { self.0.iter().for_each(|replica| replica.fail(why.into())) })
    }
}

/// The object client of a process, once it has one. It receives the cluster's setting for compression.
pub type Objects = Arc<OnceLock<Weak<Cluster>>>;

/// Watches the disks of a process until its power goes.
pub fn watch(
    devices: &Devices,
    clock: SimClock,
    osds: Arc<OsdTable>,
    single: Option<Arc<Single>>,
    replica: Option<Arc<Replica>>,
) -> Objects {
    let objects =
        Objects::new(single.as_ref().map_or_else(OnceLock::new, |single| Arc::downgrade(&single.background.packs.objects).into()));
    let known = objects.clone();
    let (power, disks) = (devices.power().clone(), DiskWatch::new(osds.clone(), Arc::new(devices.clone()), Blocking::Here));
    if let Some(single) = single.clone() {
        let power = power.clone();
        tokio::spawn(async move { power.during(single.keep_disk_records()).await });
    }
    let checks = async move {
        let (mut losses, settings) = (LossWatch::default(), ClusterMap::empty(osds.layout().code));
        loop {
            tokio::time::sleep(WATCH_EVERY).await;
            osds.look(single.is_none());
            if let Some(objects) = known.get().and_then(Weak::upgrade) {
                osds.apply_compression(objects.topology().compression);
            }
            for osd in osds.list().iter().filter_map(|state| state.osd.as_ref()) {
                osd.look_for_room();
                osd.tick();
            }
            if let Some(single) = &single {
                losses.check(&osds, &**single, &settings, clock.wall_ns());
                single.look_at_stripes();
            }
        }
    };
    tokio::spawn(async move { power.during(futures::future::join(disks.run(&Home(replica)), checks)).await.map(|((), ())| ()) });
    objects
}
