//! Replacing, adding, draining and removing the local OSDs while the cluster runs.
//!
//! An [`OsdAuthority`] decides, [`steps`] orders the change, and an [`OsdHost`] does the work on real or simulated devices.

mod authority;
pub mod growth;
mod health;
mod losses;
pub mod offline;
mod roots;
mod single;
pub mod steps;
mod table;
mod watch;

pub use authority::OsdAuthority;
pub use health::{STANDS, losses};
pub use losses::LossWatch;
pub use roots::Roots;
pub use single::Single;
pub use table::{ClusterFiles, OsdTable, Told};
pub use watch::{Directories, DiskWatch, probe_directory};

use holdfast_meta_log::raft::mirror::Place;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_host::layout::{Layout, OsdPlace};
use holdfast_objstore_host::osd::Opened;
use holdfast_objstore_host::state::OsdState;
use holdfast_objstore_proto::OsdId;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// One part in so many more than what it holds is what an OSD needs at least.
pub const ROOM_MORE_PARTS: u64 = 16;
/// How long an OSD that is taken out may take to end what it has in hand, and a disk to be looked at.
pub const STOPPING: Duration = Duration::from_secs(5);

/// What is asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Makes an OSD anew, empty, in its place or (`Some`) in another folder or on another device, which is formatted only if the last says so.
    Replace(OsdId, Option<PathBuf>, bool),
    /// Adds an OSD in a folder or on a device.
    Add(PathBuf, bool),
    /// Moves everything off an OSD, or (`false`) lets it take part again.
    Drain(OsdId, bool),
    /// Takes out an OSD that no stripe names.
    Remove(OsdId),
}

/// The machine that holds the OSDs.
pub trait OsdHost: Send + Sync {
    fn table(&self) -> &OsdTable;
    fn authority(&self) -> &dyn OsdAuthority;
    fn roots(&self) -> &Arc<Roots>;
    fn disk(&self) -> &dyn Disk;
    fn new_log_id(&self) -> u128;

    /// Checks the location, then calls [`steps::replace`]. Returns the message for the operator.
    fn replace(&self, id: OsdId, dir: Option<PathBuf>, format: bool) -> BoxFuture<'_, anyhow::Result<String>>;
    /// Checks the location, then calls [`steps::create`]. Returns the message for the operator.
    fn add(&self, dir: PathBuf, format: bool) -> BoxFuture<'_, anyhow::Result<String>>;
    /// Whether the device of an OSD answers in time, even with an error.
    fn answers<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, bool>;
    /// Locks a data directory. A new one is created first.
    fn claim(&self, dir: &Path, is_new: bool) -> anyhow::Result<()>;
    /// Creates an empty OSD in place of the old one, and opens it.
    fn format<'a>(&'a self, layout: &'a Layout, place: &'a OsdPlace, path: &'a Path, log_id: u128)
    -> BoxFuture<'a, anyhow::Result<Opened>>;
    /// Moves the copies of the metadata log to where `layout` says. Returns other directories that the log still relies on.
    fn log_follows<'a>(&'a self, layout: &'a Layout, renewed: Vec<Place>) -> BoxFuture<'a, Vec<PathBuf>>;

    /// Changes the cluster file without holding up the data thread. The caller holds the change lock.
    fn rewrite(&self, change: Box<dyn FnOnce(&mut Layout) + Send>) -> BoxFuture<'_, anyhow::Result<()>>;
    /// Whether each of these data directories has space for a copy of the metadata. A disk that hangs has none.
    fn fits_metadata(&self, dirs: Vec<PathBuf>) -> BoxFuture<'_, bool>;

    fn on_several_devices(&self) {}
    /// The OSD on this block device moves to another.
    fn on_device_left(&self, _path: &Path) {}
    fn on_created(&self, _layout: &Layout, _folder: &Path) {}
    /// Releases the location of a removed OSD. Returns the message for the operator.
    fn on_removed(&self, osd: &OsdState) -> String;
}
