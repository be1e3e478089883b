//! The directory of a new OSD: whether its path looks mistyped, and giving it to the user of the packaged node.

use crate::commands::setup::account::Account;
use crate::commands::setup::sandbox;
use anyhow::{Context, bail};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::node::Status;
use holdfast_fs_daemon::storage::ownership::{create_directory, path_of, trusted_path};
use holdfast_objstore_base::real::{RealDisk, mounts};
use holdfast_objstore_host::mounts::{filesystem_point, resolved};
use holdfast_objstore_host::{layout, silent, unmounted};
use nix::sys::stat::{Mode, umask};
use nix::sys::statvfs::{FsFlags, statvfs};
use std::fs::Metadata;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A disk that has not answered by then is left to the running process, which refuses it.
const DISK_TIMEOUT: Duration = Duration::from_secs(3);

/// The data directory of each OSD of the asked node, by the OSD's name.
pub fn directories(status: &Status) -> Vec<(&str, PathBuf)> {
    let local = status.osds.iter().filter(|osd| osd.node == status.node && !osd.path.starts_with("/dev/"));
    local.filter_map(|osd| Some((osd.id.as_str(), Path::new(&osd.path).parent()?.to_path_buf()))).collect()
}

/// A warning if the disk of `dir` is not mounted, or if it is on the root filesystem and the node's other directories are not.
pub fn doubt(dir: &Path, status: &Status) -> Option<String> {
    if let Some((_, Some(warning))) = silent::ask(&RealDisk::new(), &[dir.into()], DISK_TIMEOUT, |_, dir| unmounted::by_fstab(dir)).pop() {
        return Some(warning);
    }

    let table = mounts().ok()?;
    let is_on_root = move |path: &Path| filesystem_point(&table, &resolved(path)) == Path::new("/");
    let others = Vec::from_iter(directories(status).into_iter().map(|(_, dir)| dir));
    if others.is_empty() || !is_on_root(dir) {
        return None;
    }

    // The path of an unmounted disk leads to the root filesystem too, but has no cluster file.
    let is_used_on_root = move |_: &RealDisk, dir: &Path| is_on_root(dir) && dir.join(layout::FILE).exists();
    let has_company = silent::ask(&RealDisk::new(), &others, DISK_TIMEOUT, is_used_on_root).iter().any(|(_, is_used)| *is_used);
    (!has_company).then(|| unmounted::alone_on_root(dir))
}

/// A directory that root has prepared for the node.
pub struct Prepared {
    dir: PathBuf,
    /// The deepest comes first.
    created: Vec<PathBuf>,
    former: Option<Metadata>,
}

impl Prepared {
    /// `None` unless root asks the process of the user `holdfast`, and `dir` is missing or empty.
    pub fn new(dir: &Path, client: &Client) -> anyhow::Result<Option<Prepared>> {
        let account = Account::of_service(false).ok().filter(|_| nix::unistd::geteuid().is_root());
        let Some((account, peer)) = account.zip(client.peer()).filter(|(account, peer)| account.uid.as_raw() == peer.uid()) else {
            return Ok(None);
        };
        let look = |_: &RealDisk, dir: &Path| is_unused(dir).then(|| trusted_path(dir));
        let Some((_, Some(dir))) = silent::ask(&RealDisk::new(), &[dir.into()], DISK_TIMEOUT, look).pop() else { return Ok(None) };
        let dir = dir?;

        let created = dir.ancestors().take_while(|part| !part.exists()).map(PathBuf::from).collect();
        let prepared = Prepared { former: dir.metadata().ok(), dir, created };
        // The node must be able to pass through new parents.
        umask(Mode::from_bits_truncate(0o022));
        let outcome = account.take_directory(&prepared.dir).and_then(|()| check_sandbox(&prepared.dir, peer.pid()));
        outcome.inspect_err(|_| prepared.undo())?;
        Ok(Some(prepared))
    }

    /// Call it after a refusal. It leaves a directory that the node has written to.
    pub fn undo(&self) {
        if let Some(former) = &self.former
            && let Ok(dir) = create_directory(&self.dir)
            && is_unused(&path_of(&dir))
        {
            let _ = fchown(&dir, Some(former.uid()), Some(former.gid()));
            let _ = dir.set_permissions(former.permissions());
        }
        for dir in &self.created {
            let _ = std::fs::remove_dir(dir);
        }
    }
}

fn is_unused(dir: &Path) -> bool {
    match std::fs::read_dir(dir) {
        Ok(mut entries) => entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found")),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

/// Refuses a directory that the unit `holdfast-node` hides from the process `pid`, or shows it read-only.
fn check_sandbox(dir: &Path, pid: Option<i32>) -> anyhow::Result<()> {
    let process = PathBuf::from(format!("/proc/{}", pid.unwrap_or(0)));
    if !std::fs::read_to_string(process.join("cgroup")).is_ok_and(|groups| groups.contains("/holdfast-node.service")) {
        return Ok(());
    }
    let inside = process.join("root").join(dir.strip_prefix("/").context("the path is not absolute")?);

    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    if identity(&inside) != identity(dir) {
        sandbox::check_visible(&[dir.into()])?;
    }
    if statvfs(&inside).is_ok_and(|found| found.flags().contains(FsFlags::ST_RDONLY)) {
        let opened = sandbox::opened_for(dir);
        let setting = if opened == Path::new("/") { "ProtectSystem=full".into() } else { sandbox::writable(&opened) };
        let creation = if opened == dir { format!("create {}, ", dir.display()) } else { String::new() };
        bail!(
            "the unit holdfast-node cannot write to {}; {creation}add the line {setting} with `systemctl edit holdfast-node`, restart the \
             unit, and repeat this command; nothing was changed",
            dir.display()
        );
    }
    Ok(())
}
