//! The warnings about OSDs and metadata that a boot erases.

use super::OsdManager;
use holdfast_fs_node::Condition;
use holdfast_objstore_base::real::mounts;
use holdfast_objstore_host::volatile::is_in_memory;

impl OsdManager {
    /// It touches no disk.
    pub fn in_memory(&self) -> Vec<Condition> {
        let (layout, table) = (self.osds.layout(), mounts().unwrap_or_default());
        let mut found = Vec::new();

        for osd in self.osds.list().iter().filter(|osd| osd.failure().is_none()) {
            let Some(place) = layout.place(osd.id) else { continue };
            if is_in_memory(&table, place.life.mounted.as_ref().unwrap_or(&osd.path), place.device.is_some()) {
                let remedy = "move it to a disk with `holdfast disk replace`";
                found.push(Condition::StoredInMemory(osd.id.to_string(), osd.path.display().to_string(), remedy));
            }
        }

        // With etcd, the local database is only a cache.
        let (named, real) = &self.first_home;
        let home = if layout.home() == named { real } else { layout.home() };
        if layout.has_metadata() && layout.backends.etcd.is_none() && is_in_memory(&table, home, false) {
            let remedy = "stop Holdfast, and move that directory to a disk";
            found.push(Condition::StoredInMemory("the metadata".into(), layout.home().display().to_string(), remedy));
        }
        found
    }
}
