//! Mounting with either binding, serving, and unmounting.
//!
//! What always holds: when [`mount`] returns, the kernel's INIT is answered and requests queue up until [`Mounted::run`] is awaited.
//! A mount whose [`Mounted`] or `run` future is dropped is aborted and taken out of the tree: nobody is left hanging on it.

use crate::dev::{self, Agreed, DevFd, InitError, Pauser};
use crate::filesystem::{Filesystem, KernelInfo};
use crate::fuseblk::SyncCover;
use crate::fuser;
use crate::isolated::Isolated;
use crate::mountpoint::{self, MountError, Unmounted};
use crate::notify::Notifier;
use crate::options::{Binding, MountOptions};
use crate::place::Place;
use crate::refresh::Refresher;
use crate::utab;
use crate::writebacks::{self, Writebacks};
use holdfast_objstore_base::BoxFuture;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;

/// A forced unmount ends the connection first, and has removed the mount after this many looks.
const UNMOUNT_LOOKS: u32 = 20;
const UNMOUNT_PAUSE: Duration = Duration::from_millis(50);

/// Why serving ended early.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Loop(#[from] dev::LoopError),
    #[error("the fuser session failed: {0}")]
    Fuser(io::Error),
}

/// Takes the mount away when it goes, unless that has happened already.
struct Guard {
    place: Place,
    gone: AtomicBool,
}

impl Guard {
    fn new(place: Place) -> Self {
        Self { place, gone: AtomicBool::new(false) }
    }

    /// `None` if the mount is gone. After `umount --lazy`, another filesystem may be at the path while this one is still served.
    fn point(&self) -> Option<PathBuf> {
        if self.gone.load(Ordering::Acquire) { None } else { self.place.find() }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(point) = self.point() {
            match mountpoint::abort(&point) {
                Ok(()) => tracing::warn!(mountpoint = %point.display(), "mount aborted: nobody serves it any more"),
                Err(error) => tracing::error!(mountpoint = %point.display(), %error, "a mount that nobody serves could not be taken away"),
            }
        }
        if mountpoint::mounted_at(&self.place.path).is_ok_and(|next| !next.is_some_and(|next| mountpoint::is_holdfast(&next))) {
            // A line that stays does no harm.
            let _ = utab::remove(&self.place.path);
        }
    }
}

/// Unmounts; may be kept and used from anywhere.
#[derive(Clone)]
pub struct Unmounter(Arc<Guard>);

impl Unmounter {
    /// Call it after the connection has ended. Whether a dead mount remains, as after `umount -f` of a mount in use. Blocks.
    pub fn is_left_dead(&self) -> bool {
        let place = &self.0.place;
        for _ in 0..UNMOUNT_LOOKS {
            if place.find().is_none() {
                return false;
            }
            std::thread::sleep(UNMOUNT_PAUSE);
        }
        // A new mount at the path can have the same number.
        place.find().is_some_and(|point| mountpoint::statfs_errno(&point) == libc::ENOTCONN)
    }

    /// Leaves the mount in place whatever becomes of this process.
    pub fn disarm(&self) {
        self.0.gone.store(true, Ordering::Release);
    }

    /// Unmounts and waits for it. While it lasts, [`Mounted::run`] must be polled: the kernel first writes back what it holds dirty.
    /// A mount in use is detached: it stays served until its last user is gone or `run` is dropped.
    pub async fn unmount(&self) -> io::Result<Unmounted> {
        let (tx, rx) = oneshot::channel();
        let this = self.clone();
        std::thread::Builder::new().name("fuse-umount".into()).spawn(move || {
            // Whoever asked may have stopped waiting.
            let _ = tx.send(this.unmount_blocking());
        })?;
        rx.await.unwrap_or_else(|_| Err(io::Error::other("the unmounting thread ended early")))
    }

    /// The same, blocking. Never call it on the thread that serves the mount.
    pub fn unmount_blocking(&self) -> io::Result<Unmounted> {
        let Some(point) = self.0.point() else { return Ok(Unmounted::Absent) };
        let how = mountpoint::unmount(&point)?;
        self.0.gone.store(true, Ordering::Release);
        tracing::info!(mountpoint = %point.display(), ?how, "unmounted");
        Ok(how)
    }
}

enum Live {
    Dev(dev::Loop),
    Fuser(fuser::Session),
}

/// A mount that waits to be served.
pub struct Mounted {
    live: Live,
    filesystem: Arc<dyn Filesystem>,
    notifier: Notifier,
    guard: Unmounter,
    /// Flags agreed at INIT.
    flags: u64,
    sync_cover: SyncCover,
    /// `None` with the `fuser` binding.
    connection: Option<Connection>,
    isolated: Option<Arc<Isolated>>,
}

/// What a process needs beside the device's descriptor to continue a mount. INIT comes only once.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub struct Connection {
    #[serde(flatten)]
    pub place: Place,
    kernel: KernelInfo,
    flags: u64,
    max_write: u32,
    /// Releases before 0.9.0 do not record it.
    #[serde(default)]
    sync_cover: Option<SyncCover>,
}

impl Connection {
    /// False after an unmount, also a lazy one.
    pub fn is_mounted(&self) -> bool {
        self.place.find().is_some()
    }

    /// Gives all programs an error, and leaves the dead mount in place. It needs root.
    pub fn abort(&self) -> io::Result<()> {
        mountpoint::abort_in_place(&self.place.find().ok_or(io::ErrorKind::NotFound)?)
    }

    /// Only such a kernel can repeat the requests that a crashed process had read.
    pub fn survives_crash(&self) -> bool {
        self.kernel.flags & crate::flags::HAS_RESEND != 0
    }
}

/// Ends a mount that nobody will serve, unless another filesystem is at its path by now.
pub fn abandon(place: Place) {
    drop(Guard::new(place));
}

/// A mount that another process has served. Dropping this leaves it in place.
pub struct Adopted {
    connection: Connection,
    isolated: Arc<Isolated>,
    notifier: Notifier,
    pauser: Pauser,
    stand_in: Option<dev::StandIn>,
}

impl Adopted {
    pub fn new(device: OwnedFd, connection: Connection) -> io::Result<Self> {
        crate::fuseblk::hold_mount_namespace()?;
        let connection = Connection { place: connection.place.updated(), ..connection };
        let isolated = Arc::new(Isolated::new(Arc::new(device.into())));
        let pauser = Pauser::default();
        let notifier = Notifier::through(&isolated, Writebacks::of(pauser.clone(), &connection.kernel))?;
        Ok(Self { connection, notifier, pauser, isolated, stand_in: None })
    }

    /// Call it if the other process has crashed. Killed programs can then exit before the mount is served.
    pub fn after_crash(mut self) -> io::Result<Self> {
        self.stand_in = Some(dev::StandIn::start(self.isolated.device.clone(), self.connection.max_write)?);
        Ok(self)
    }

    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    pub fn notifier(&self) -> Notifier {
        self.notifier.clone()
    }

    pub fn refresher(&self) -> Refresher {
        Refresher::at(&self.connection.place)
    }

    /// A function that drops the attributes of a node, and with `true` its listing. It blocks briefly, and waits for no request.
    pub fn invalidator(&self) -> impl Fn(crate::NodeId, bool) + Send + Sync + use<> {
        let device = Arc::downgrade(&self.isolated.device);
        move |node, is_dir| device.upgrade().iter().for_each(|device| crate::notify::inval_directly(device, node, is_dir))
    }

    /// `waits` are those of [`Pauser::seal`].
    pub fn resume(self, options: &MountOptions, filesystem: Arc<dyn Filesystem>, waits: Vec<bytes::Bytes>) -> Mounted {
        let Adopted { connection, isolated, notifier, pauser, stand_in } = self;
        filesystem.init(&connection.kernel);
        let restart = dev::Restart { pauser, stand_in, waits };
        let (fd, max_write, colocate) = (isolated.device.clone(), connection.max_write, options.colocate);
        let slots = writebacks::slots(options.max_background);
        let host_point = options.for_containers.then(|| connection.place.path.clone());
        let awaits_outage = options.syncfs;
        let live =
            Live::Dev(dev::Loop { fd, filesystem: filesystem.clone(), max_write, slots, colocate, awaits_outage, restart, host_point });
        let sync_cover = connection.sync_cover.clone().unwrap_or_else(|| match options.syncfs {
            true => SyncCover::Syncfs,
            false => SyncCover::Close("an earlier release has made this mount".into()),
        });
        let guard = Guard::new(connection.place.clone());
        let (guard, flags) = (Unmounter(Arc::new(guard)), connection.flags);
        Mounted { live, filesystem, notifier, guard, flags, sync_cover, connection: Some(connection), isolated: Some(isolated) }
    }
}

impl std::fmt::Debug for Mounted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mounted").field("path", &self.path()).field("transport", &self.transport()).finish_non_exhaustive()
    }
}

/// Mounts `filesystem` and agrees with the kernel. Clears away what a killed daemon of ours left at the mount point.
pub fn mount(options: &MountOptions, filesystem: Arc<dyn Filesystem>) -> Result<Mounted, MountError> {
    let path = mountpoint::prepare_for(options)?;
    let mounted = match options.binding {
        Binding::Dev => mount_dev(options, &path, filesystem),
        Binding::Fuser => mount_fuser(options, &path, filesystem),
    }?;
    if let Err(error) = mountpoint::set_read_ahead(&path, options.read_ahead)
        && nix::unistd::geteuid().is_root()
    {
        tracing::warn!(%error, "the kernel's read-ahead could not be set and stays at its default");
    }
    if let Err(error) = utab::add(&path) {
        tracing::warn!(%error, "cannot update /run/mount/utab, so umount may return before the last writes are durable");
    }
    tracing::info!("mounted {}", path.display());
    tracing::debug!(transport = mounted.transport(), "the mount's transport");
    Ok(mounted)
}

pub(crate) fn open_device(path: &Path, blocking: bool) -> Result<DevFd, MountError> {
    DevFd::open(blocking).map_err(|error| match error.raw_os_error() {
        Some(libc::ENOENT | libc::ENODEV | libc::ENXIO) => MountError::NoDevice,
        Some(libc::EPERM | libc::EACCES) => MountError::NotPermitted(path.into()),
        _ => MountError::Io { path: path.into(), error },
    })
}

fn guard(path: &Path) -> Unmounter {
    Unmounter(Arc::new(Guard::new(Place::of(path))))
}

fn mount_dev(o: &MountOptions, path: &Path, filesystem: Arc<dyn Filesystem>) -> Result<Mounted, MountError> {
    let io = |error| MountError::Io { path: path.into(), error };
    let (fd, sync_cover) = mountpoint::mount(path, o)?;
    let guard = guard(path);
    crate::orphan::mark(&fd, path);
    let Agreed { flags, max_write, kernel } = dev::negotiate(&fd, &*filesystem, o).map_err(|e| match e {
        InitError::Old(k) => MountError::OldKernel { major: k.major, minor: k.minor },
        InitError::Io(error) => io(error),
    })?;
    let fd = Arc::new(fd);
    let slots = writebacks::slots(o.max_background);
    let (restart, host_point) = (dev::Restart::default(), o.for_containers.then(|| path.into()));
    let notifier = Notifier::on(&fd, Writebacks::of(restart.pauser.clone(), &kernel)).map_err(io)?;
    let (colocate, awaits_outage) = (o.colocate, o.syncfs);
    let live = Live::Dev(dev::Loop { fd, filesystem: filesystem.clone(), max_write, slots, colocate, awaits_outage, restart, host_point });
    let connection = Some(Connection { place: guard.0.place.clone(), kernel, flags, max_write, sync_cover: Some(sync_cover.clone()) });
    Ok(Mounted { live, filesystem, notifier, guard, flags, sync_cover, connection, isolated: None })
}

fn mount_fuser(o: &MountOptions, path: &Path, filesystem: Arc<dyn Filesystem>) -> Result<Mounted, MountError> {
    let io = |error| MountError::Io { path: path.into(), error };
    let (fd, sync_cover) = mountpoint::mount(path, o)?;
    let fd = Arc::new(fd);
    let guard = guard(path);
    crate::orphan::mark(&fd, path);
    let (session, flags, writebacks) =
        fuser::Session::start(fd.clone(), filesystem.clone(), o, Refresher::at(&guard.0.place)).map_err(io)?;
    let notifier = Notifier::on(&fd, writebacks).map_err(io)?;
    Ok(Mounted { live: Live::Fuser(session), filesystem, notifier, guard, flags, sync_cover, connection: None, isolated: None })
}

impl Mounted {
    /// Serves the mount until it is unmounted. Await it on the data thread, inside a tokio runtime with I/O and time enabled: the
    /// default binding does all its work in this future; `fuser` uses threads of its own and tasks of this runtime.
    pub fn run(self) -> BoxFuture<'static, Result<(), RunError>> {
        self.run_with(Vec::new())
    }

    /// Like [`Mounted::run`]. Under parallel load, the default binding also serves reads and large writes on the runtimes `helpers`.
    pub fn run_with(self, helpers: Vec<tokio::runtime::Handle>) -> BoxFuture<'static, Result<(), RunError>> {
        let Mounted { live, filesystem, guard, isolated, .. } = self;
        Box::pin(async move {
            let _notifications_last = isolated;
            let result = match live {
                Live::Dev(served) => served.run(&helpers).await.map_err(RunError::from),
                Live::Fuser(session) => session.run().await.map_err(RunError::Fuser),
            };
            if matches!(result, Ok(()) | Err(RunError::Loop(dev::LoopError::Sync(_)))) {
                guard.0.gone.store(true, Ordering::Release);
            }
            filesystem.destroy();
            result
        })
    }

    /// Prepares the mount to outlive this process, and returns what the next one needs. Call it before [`Self::notifier`].
    /// `None` with the `fuser` binding.
    pub fn share(&mut self) -> io::Result<Option<(OwnedFd, Connection, Pauser)>> {
        let (Live::Dev(served), Some(connection)) = (&self.live, &self.connection) else { return Ok(None) };
        if self.isolated.is_none() {
            let writebacks = Writebacks::of(served.restart.pauser.clone(), &connection.kernel);
            self.notifier = Notifier::through(self.isolated.insert(Arc::new(Isolated::new(served.fd.clone()))), writebacks)?;
        }
        Ok(Some((served.fd.duplicate()?, connection.clone(), served.restart.pauser.clone())))
    }

    /// Tells the kernel to drop what it caches. Clones stay usable while the mount is served.
    pub fn notifier(&self) -> Notifier {
        self.notifier.clone()
    }

    /// The canonical mount point.
    pub fn path(&self) -> &Path {
        &self.place().path
    }

    pub fn place(&self) -> &Place {
        &self.guard.0.place
    }

    /// Call it before the mount is handed to programs.
    pub fn refresher(&self) -> Refresher {
        Refresher::at(self.place())
    }

    pub fn unmounter(&self) -> Unmounter {
        self.guard.clone()
    }

    /// Which transport is live, for logs and reports.
    pub fn transport(&self) -> &'static str {
        match self.live {
            Live::Dev(_) => "/dev/fuse (own loop)",
            Live::Fuser(_) => "/dev/fuse (fuser)",
        }
    }

    pub fn sync_cover(&self) -> &SyncCover {
        &self.sync_cover
    }

    /// The flags agreed at INIT, as in [`crate::flags`].
    pub fn flags(&self) -> u64 {
        self.flags
    }
}
