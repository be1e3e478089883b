//! The machine's folder trees, and the block devices that were attached: a path that begins with an attached device's leads into
//! the volume on it.
//!
//! What always holds: files are opened for direct I/O wherever the filesystem can; files of one device that can share a
//! flush get one domain for the life of this object, also across threads.
//! What it leaves out: reading and writing ([`super::file`]).

use super::domain::{buffers_direct_io, shared_device};
use super::file::{Handle, RealFile};
use super::fscrypt::{self, DirectoryKeys};
use super::volume::{DeviceError, Volume};
use super::warmth::Warmth;
use crate::buf::AlignedBuf;
use crate::disk::{Disk, DiskError, DiskSpace, File, Open, Result};
use crate::flush::FlushGroup;
use crate::metrics::Metrics;
use crate::units::BLOCK;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::ffi::CString;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Weak};

/// Disk access through the kernel. One per process: flush domains are shared through it.
#[derive(Clone, Default)]
pub struct RealDisk {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    domains: Mutex<HashMap<u64, Arc<FlushGroup>>>,
    /// By the path of a device, or of a folder that is passed by.
    devices: Mutex<BTreeMap<PathBuf, Attached>>,
    /// The open files on filesystems. Entries of closed files go before the list grows.
    files: Mutex<Vec<Weak<Handle>>>,
    metrics: Metrics,
    ring_only: Arc<AtomicBool>,
    keys: Option<Arc<dyn DirectoryKeys>>,
}

/// What a path leads to.
#[derive(Clone)]
enum Attached {
    Volume(Arc<Volume>),
    /// Nothing is there.
    Lost,
    /// Its device does not answer.
    Silent,
}

impl Attached {
    fn volume(self) -> Option<Arc<Volume>> {
        if let Self::Volume(volume) = self { Some(volume) } else { None }
    }
}

/// The negative control of the power-cut tests: flushes say Ok and do nothing.
static SKIP_FLUSH: LazyLock<bool> = LazyLock::new(|| {
    let skip = std::env::var_os("HOLDFAST_UNSAFE_SKIP_FLUSH").is_some_and(|v| v == "1");
    if skip {
        tracing::error!("HOLDFAST_UNSAFE_SKIP_FLUSH=1: NOTHING IS FLUSHED, A POWER CUT LOSES ACKNOWLEDGED DATA. For tests only.");
    }
    skip
});

pub(super) fn skip_flush() -> bool {
    *SKIP_FLUSH
}

pub(super) fn io(call: &'static str, path: &Path, e: std::io::Error) -> DiskError {
    DiskError::Io { call, path: path.to_path_buf(), errno: e.raw_os_error().unwrap_or(libc::EIO) }
}

impl RealDisk {
    pub fn new() -> Self {
        LazyLock::force(&SKIP_FLUSH);
        Self::default()
    }

    /// It unlocks an encrypted directory at the first read of a small file there, and encrypts new data directories.
    pub fn with_keys(keys: Arc<dyn DirectoryKeys>) -> Self {
        LazyLock::force(&SKIP_FLUSH);
        Self { shared: Arc::new(Shared { keys: Some(keys), ..Shared::default() }) }
    }

    /// Unlocks the directory that `path` is or lies in, and returns whether it was locked. Blocks.
    pub fn unlock(&self, path: &Path) -> Result<bool> {
        if !fscrypt::is_locked(path) {
            return Ok(false);
        }
        let unlocked = self.shared.keys.as_ref().map_or(Err(libc::ENOKEY), |keys| keys.unlock(path));
        unlocked.map(|()| true).map_err(|errno| DiskError::Io { call: "unlock", path: path.into(), errno })
    }

    /// Nothing may reach a replaced disk before its directory is encrypted.
    fn refuse_exposed(&self, call: &'static str, path: &Path) -> Result<()> {
        let is_exposed = self.shared.keys.as_ref().zip(path.parent()).is_some_and(|(keys, dir)| keys.is_exposed(dir));
        if is_exposed { Err(DiskError::Io { call, path: path.into(), errno: libc::ENOKEY }) } else { Ok(()) }
    }

    /// The counters of everything done through this object.
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }

    /// Makes the device at `path` into an empty volume, and attaches it. Everything on it is lost. Blocks.
    pub fn format_device(&self, path: &Path, id: u128) -> std::result::Result<(), DeviceError> {
        let volume = Volume::format(path, id, &self.shared.metrics, &self.shared.ring_only)?;
        self.shared.devices.lock().insert(path.into(), Attached::Volume(Arc::new(volume)));
        Ok(())
    }

    /// Opens the volume on the device at `path` for this process alone, as a folder of that name; its id. Blocks.
    pub fn attach_device(&self, path: &Path) -> std::result::Result<u128, DeviceError> {
        let volume = Volume::open(path, &self.shared.metrics, &self.shared.ring_only)?;
        let id = volume.id();
        self.shared.devices.lock().insert(path.into(), Attached::Volume(Arc::new(volume)));
        Ok(id)
    }

    /// Lets `path` be an absent folder: the device that belongs there is lost, and whatever stands there now is not looked at.
    pub fn attach_lost(&self, path: &Path) {
        self.shared.devices.lock().insert(path.into(), Attached::Lost);
    }

    /// Has every call in `path`, a folder or a device, fail with `ETIMEDOUT`: whoever made one would wait for a device that does not answer.
    pub fn attach_silent(&self, path: &Path) {
        self.shared.devices.lock().insert(path.into(), Attached::Silent);
    }

    /// What does not answer, if `path` lies there.
    pub fn silent(&self, path: &Path) -> Option<PathBuf> {
        let devices = self.shared.devices.lock();
        path.ancestors().find(|a| matches!(devices.get(*a), Some(Attached::Silent))).map(Path::to_path_buf)
    }

    /// Lets go of a device, or of a folder that was passed by; files of it that are open keep it open.
    pub fn detach_device(&self, path: &Path) {
        self.shared.devices.lock().remove(path);
    }

    /// Writes anew what a device that is attached as `path` has lost of its volume's header and directory; answers whether it had. Blocks.
    pub fn mend_device(&self, path: &Path) -> Result<bool> {
        let volume = self.shared.devices.lock().get(path).cloned().and_then(Attached::volume);
        volume.map_or(Ok(false), |v| v.mend())
    }

    /// Whether `path` lies on an attached (or lost) device.
    pub fn is_device(&self, path: &Path) -> bool {
        self.device(path).is_some()
    }

    /// The device that `path` lies on, and the rest of the path.
    fn device(&self, path: &Path) -> Option<(Attached, String)> {
        let devices = self.shared.devices.lock();
        if devices.is_empty() {
            return None;
        }
        let (root, attached) = path.ancestors().find_map(|a| devices.get_key_value(a))?;
        let rest = path.strip_prefix(root).ok()?.to_string_lossy().into_owned();
        Some((attached.clone(), rest))
    }

    /// As [`Self::device`]; `ENODEV` when it is lost, `ETIMEDOUT` when it does not answer.
    fn volume(&self, call: &'static str, path: &Path) -> Result<Option<(Arc<Volume>, String)>> {
        match self.device(path) {
            None => Ok(None),
            Some((Attached::Volume(volume), rest)) => Ok(Some((volume, rest))),
            Some((Attached::Lost, _)) => Err(DiskError::Io { call, path: path.into(), errno: libc::ENODEV }),
            Some((Attached::Silent, _)) => Err(DiskError::Io { call, path: path.into(), errno: libc::ETIMEDOUT }),
        }
    }

    /// With several devices no call may hold up its thread, or one that hangs would keep the others from being asked: from now on every
    /// call goes through the ring, where the thread has one.
    pub fn never_in_place(&self) {
        self.shared.ring_only.store(true, Ordering::Relaxed);
    }

    /// What is opened on the filesystem of `dir` from now on does not count as lost because an earlier flush there failed: for what is made anew.
    /// Blocks.
    pub fn give_another_try(&self, dir: &Path) {
        let Some(dev) = dir.ancestors().find_map(|at| std::fs::metadata(at).ok()).map(|meta| meta.dev()) else { return };
        self.shared.domains.lock().retain(|of, group| *of != dev || group.poisoned().is_none());
    }

    /// Closes the open files below `dir`, so that its failed filesystem can be unmounted. Their owners get errors from then on. Blocks.
    pub fn close_below(&self, dir: &Path) -> Result<()> {
        let open: Vec<Arc<Handle>> = self.shared.files.lock().iter().filter_map(Weak::upgrade).collect();
        // A descriptor of this kind refuses all I/O. It keeps each number taken, so that no owner ever reaches another file.
        let refusing = OpenOptions::new().read(true).custom_flags(libc::O_PATH).open("/").map_err(|e| io("open", Path::new("/"), e))?;
        for handle in open.iter().filter(|handle| handle.path.starts_with(dir)) {
            // SAFETY: both descriptors are open, and `handle` still owns its number afterwards.
            if unsafe { libc::dup3(refusing.as_raw_fd(), handle.file.as_raw_fd(), libc::O_CLOEXEC) } < 0 {
                return Err(io("close", &handle.path, std::io::Error::last_os_error()));
            }
        }
        Ok(())
    }

    fn register(&self, handle: &Arc<Handle>) {
        let mut files = self.shared.files.lock();
        if files.len() == files.capacity() {
            files.retain(|file| file.strong_count() > 0);
            let open = files.len();
            files.reserve(open);
        }
        files.push(Arc::downgrade(handle));
    }

    fn sync_parent(&self, path: &Path) -> Result<()> {
        match path.parent() {
            Some(p) if p.as_os_str().is_empty() => self.fsync_dir(Path::new(".")),
            Some(p) => self.fsync_dir(p),
            None => Ok(()),
        }
    }

    fn fsync_dir(&self, path: &Path) -> Result<()> {
        let dir = std::fs::File::open(path).map_err(|e| io("open", path, e))?;
        self.fsync(&dir, path)
    }

    /// A device that fails it may have lost what others have written there and not flushed: its next flush would not tell.
    fn fsync(&self, file: &std::fs::File, path: &Path) -> Result<()> {
        if skip_flush() {
            return Ok(());
        }
        file.sync_all().map_err(|e| {
            let e = io("fsync", path, e);
            let group = file.metadata().ok().and_then(|meta| self.shared.domains.lock().get(&meta.dev()).cloned());
            if let Some(group) = group.filter(|_| e.is_of_device() || e.errno() == libc::ETIMEDOUT) {
                group.poison(e.to_string());
            }
            e
        })
    }

    fn group(&self, shared_device: Option<u64>) -> Arc<FlushGroup> {
        let fresh = || FlushGroup::new(self.shared.metrics.flush_waiters.clone());
        match shared_device {
            Some(dev) => self.shared.domains.lock().entry(dev).or_insert_with(fresh).clone(),
            None => fresh(),
        }
    }
}

impl Disk for RealDisk {
    fn open(&self, path: &Path, how: Open) -> Result<Arc<dyn File>> {
        if let Some((volume, rest)) = self.volume("open", path)? {
            return volume.open_file(&rest, how);
        }
        let options = |direct: bool| {
            let mut o = OpenOptions::new();
            o.read(true).write(true).mode(0o600).custom_flags(if direct { libc::O_DIRECT } else { 0 });
            match how {
                Open::Existing => &mut o,
                Open::Create => o.create(true),
                Open::CreateNew => o.create_new(true),
            };
            o
        };
        let (file, direct) = match options(true).open(path) {
            Ok(file) => (file, true),
            // A filesystem without direct I/O. It may have made the file before it refused.
            Err(e) if e.raw_os_error() == Some(libc::EINVAL) => {
                let mut again = options(false);
                if how == Open::CreateNew {
                    again.create_new(false).create(true);
                }
                (again.open(path).map_err(|e| io("open", path, e))?, false)
            }
            Err(e) => return Err(io("open", path, e)),
        };
        // Without direct I/O the bytes wait in the page cache, and only the file's own flush writes them out.
        let shared = shared_device(&file).filter(|_| direct);
        let group = self.group(shared);
        let meta = file.metadata().map_err(|e| io("stat", path, e))?;
        let (len, device) = if meta.is_file() { (meta.len(), meta.dev()) } else { (u64::MAX, meta.rdev()) };
        if len == 0 {
            super::sys::disable_copy_on_write(file.as_raw_fd());
        }
        let handle = Arc::new(Handle {
            warmth: if direct { Warmth::of_direct(file.as_raw_fd()) } else { Warmth::never() },
            honours_dsync: shared.is_some(),
            is_buffered: meta.is_file() && buffers_direct_io(&file),
            file,
            path: path.to_path_buf(),
            device,
            group,
            own_group: FlushGroup::new(self.shared.metrics.flush_waiters.clone()),
            metrics: self.shared.metrics.clone(),
            len: AtomicU64::new(len),
            grown: AtomicU64::new(0),
            grown_stable: AtomicU64::new(0),
            ring_only: self.shared.ring_only.clone(),
            on_filesystem: meta.is_file(),
            request_limit: super::split::RequestLimit::of(device),
        });
        self.register(&handle);
        Ok(Arc::new(RealFile(handle)))
    }

    fn probe(&self, path: &Path) -> Result<()> {
        if let Some((volume, _)) = self.volume("read", path)? {
            return volume.probe();
        }
        let file = OpenOptions::new().read(true).write(true).open(path).map_err(|e| io("open", path, e))?;
        // Each flag is refused where it is not available. A new access time would cost a hard disk a journal commit.
        for flags in [libc::O_DIRECT | libc::O_NOATIME, libc::O_DIRECT, libc::O_NOATIME] {
            // SAFETY: the call only sets flags of an open descriptor.
            if unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETFL, flags) } == 0 {
                break;
            }
        }
        if buffers_direct_io(&file) {
            super::sys::drop_cached(file.as_raw_fd(), 0, BLOCK as u64);
        }
        file.read_at(AlignedBuf::zeroed(BLOCK).padded_mut(), 0).map_err(|e| io("read", path, e))?;
        let device = file.metadata().map_err(|e| io("stat", path, e))?.dev();
        let poisoned = self.shared.domains.lock().get(&device).and_then(|group| group.poisoned());
        poisoned.map_or(Ok(()), |why| Err(DiskError::Poisoned { path: path.into(), why }))
    }

    fn read_small(&self, path: &Path) -> Result<Option<Vec<u8>>> {
        if let Some((volume, rest)) = self.volume("read", path)? {
            return volume.read_small(&rest);
        }
        let mut read = std::fs::read(path);
        // Every name is missing in a locked directory.
        if read.as_ref().is_err_and(|e| e.kind() == std::io::ErrorKind::NotFound) && self.unlock(path.parent().unwrap_or(path))? {
            read = std::fs::read(path);
        }
        match read {
            Ok(data) => Ok(Some(data)),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(io("read", path, e)),
        }
    }

    fn write_small(&self, path: &Path, data: &[u8], mode: u32) -> Result<()> {
        if let Some((volume, rest)) = self.volume("write", path)? {
            return volume.write_small(&rest, data);
        }
        self.refuse_exposed("write", path)?;
        let mut name = path.file_name().ok_or_else(|| io("open", path, std::io::Error::from_raw_os_error(libc::EINVAL)))?.to_os_string();
        name.push(".tmp");
        let tmp: PathBuf = path.with_file_name(name);
        // A left-over may have another mode; the new file must not begin with it.
        match std::fs::remove_file(&tmp) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(io("unlink", &tmp, e)),
            _ => {}
        }
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&tmp).map_err(|e| io("open", &tmp, e))?;
        file.write_all(data).map_err(|e| io("write", &tmp, e))?;
        self.fsync(&file, &tmp)?;
        std::fs::rename(&tmp, path).map_err(|e| io("rename", path, e))?;
        self.sync_parent(path)
    }

    fn write_small_through(&self, spare: &Path, path: &Path, data: &[u8]) -> Result<()> {
        let unsupported = || io("exchange", path, std::io::Error::from_raw_os_error(libc::EOPNOTSUPP));
        if self.volume("write", path)?.is_some() {
            return Err(unsupported());
        }
        // A killed process may have left its exchange undurable. After a power cut, `path` would then name the file overwritten here.
        self.sync_parent(path)?;
        let mut file = OpenOptions::new().write(true).open(spare).map_err(|e| io("open", spare, e))?;
        file.write_all(data).and_then(|()| file.set_len(data.len() as u64)).map_err(|e| io("write", spare, e))?;
        self.fsync(&file, spare)?;
        let name = |path: &Path| CString::new(path.as_os_str().as_bytes()).map_err(|e| io("exchange", path, e.into()));
        let (from, to) = (name(spare)?, name(path)?);
        // SAFETY: both strings end in NUL and outlive the call.
        if unsafe { libc::renameat2(libc::AT_FDCWD, from.as_ptr(), libc::AT_FDCWD, to.as_ptr(), libc::RENAME_EXCHANGE) } != 0 {
            let e = std::io::Error::last_os_error();
            return Err(if e.raw_os_error() == Some(libc::EINVAL) { unsupported() } else { io("exchange", path, e) });
        }
        self.sync_parent(path)
    }

    fn create_dir_all(&self, path: &Path) -> Result<()> {
        if let Some((volume, rest)) = self.volume("mkdir", path)? {
            return volume.create_dir_all(&rest);
        }
        if path.as_os_str().is_empty() || path.is_dir() {
            return Ok(());
        }
        if let Some(parent) = path.parent() {
            self.create_dir_all(parent)?;
        }
        self.refuse_exposed("mkdir", path)?;
        match std::fs::create_dir(path) {
            Ok(()) => self.sync_parent(path),
            Err(e) if e.kind() == std::io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
            Err(e) => Err(io("mkdir", path, e)),
        }
    }

    fn create_data_dir(&self, path: &Path) -> std::io::Result<()> {
        if !self.exists(path) {
            self.create_dir_all(path).map_err(std::io::Error::other)?;
            // An existing directory keeps its mode.
            let private = std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700));
            private.map_err(|e| std::io::Error::other(io("chmod", path, e)))?;
        }
        self.shared.keys.as_ref().map_or(Ok(()), |keys| keys.prepare(path)).map_err(std::io::Error::other)
    }

    fn list(&self, path: &Path) -> Result<Vec<String>> {
        if let Some((volume, rest)) = self.volume("open", path)? {
            return volume.list(&rest);
        }
        let mut names = Vec::new();
        for entry in std::fs::read_dir(path).map_err(|e| io("open", path, e))? {
            let entry = entry.map_err(|e| io("readdir", path, e))?;
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> bool {
        match self.device(path) {
            None => path.exists(),
            Some((attached, rest)) => attached.volume().is_some_and(|v| v.exists(&rest)),
        }
    }

    fn remove(&self, path: &Path) -> Result<()> {
        if let Some((volume, rest)) = self.volume("unlink", path)? {
            return volume.remove(&rest);
        }
        std::fs::remove_file(path).map_err(|e| io("unlink", path, e))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        match (self.volume("rename", from)?, self.volume("rename", to)?) {
            (None, None) => {}
            (Some((a, from)), Some((b, to))) if Arc::ptr_eq(&a, &b) => return a.rename(&from, &to),
            _ => return Err(io("rename", from, std::io::Error::from_raw_os_error(libc::EXDEV))),
        }
        std::fs::rename(from, to).map_err(|e| io("rename", from, e))
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        if let Some((volume, _)) = self.volume("fsync", path)? {
            return volume.sync_dir();
        }
        self.fsync_dir(path)
    }

    fn space(&self, path: &Path) -> Result<DiskSpace> {
        if let Some((volume, _)) = self.volume("statfs", path)? {
            return Ok(volume.space());
        }
        let c =
            CString::new(path.as_os_str().as_bytes()).map_err(|_| io("statfs", path, std::io::Error::from_raw_os_error(libc::EINVAL)))?;
        // SAFETY: statvfs is plain data; zero is a valid value of it.
        let mut s: libc::statvfs = unsafe { std::mem::zeroed() };
        // SAFETY: `c` is a C string and `s` a valid place for the answer.
        if unsafe { libc::statvfs(c.as_ptr(), &mut s) } != 0 {
            return Err(io("statfs", path, std::io::Error::last_os_error()));
        }
        Ok(DiskSpace { total: s.f_blocks * s.f_frsize, free: s.f_bavail * s.f_frsize })
    }
}
