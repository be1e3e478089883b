//! Root's work in the data directories of another user. That user chooses every link and path in them, so root writes there as that user.
//!
//! Root first opens what only it can read, such as keys, backups and block devices. It keeps its rights only if it mounts, or if the
//! owner cannot reach the directories, as with the volume of a container. It then refuses the links that it finds.

mod consent;
mod handover;
mod owner;
mod paths;

pub(crate) use consent::{mark_like, unmark};
pub use handover::{ReturnToOwner, give_node};
pub use paths::{create_directory, path_of, trusted_path};

use crate::settings::Options;
use crate::storage::service_record::Record;
use anyhow::{Context, bail, ensure};
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_host::layout::{self, Layout};
use holdfast_objstore_host::{lock, silent};
use nix::unistd::geteuid;
use owner::{Owner, service_uid};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

/// A disk that has not answered by then is left to [`enter`].
const DISK_TIMEOUT: Duration = Duration::from_secs(3);

/// What a command does besides working in the directories.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    Nothing,
    Root,
    /// It is a dry run, so no file may change its owner.
    NoChange,
}

/// Call it before the first write to `dirs`. `named` are the paths that the operator has given. The whole process changes its user, for good.
pub(crate) fn enter(
    layout: &Layout,
    named: &[PathBuf],
    dirs: &[&Path],
    needs: impl FnOnce() -> Needs,
) -> anyhow::Result<Option<ReturnToOwner>> {
    if !geteuid().is_root() {
        return Ok(None);
    }
    let by_name = named.iter().find_map(|dir| Some((Owner::of(dir)?, Some(dir))));
    let Some((owner, named)) = by_name.or_else(|| Some((dirs.iter().find_map(|dir| Owner::of(dir))?, None))) else {
        // The files are root's, and stay so. The owner of a directory can still put links among them.
        if needs() != Needs::NoChange {
            dirs.iter().for_each(|dir| unmark(dir));
        }
        let host = dirs.iter().find_map(|dir| Owner::of_directory(dir));
        return host.map(|owner| stay_root(layout, dirs, &[], owner)).transpose();
    };

    let needs = needs();
    let must_stay = match needs {
        Needs::Nothing => false,
        Needs::Root => true,
        Needs::NoChange => dirs.iter().any(|dir| handover::has_roots_files(dir)),
    };
    let to_return = if needs == Needs::NoChange { &[] } else { dirs };
    to_return.iter().try_for_each(|dir| consent::check(dir, &owner))?;

    // The owner could list an unreachable directory in the cluster file, so only a named one counts.
    if !must_stay && named.is_none_or(|dir| owner.can_reach(dir)) {
        handover::give_unused(to_return, &owner);
        return owner.assume().map(|()| None);
    }
    stay_root(layout, dirs, to_return, owner).map(Some)
}

fn stay_root(layout: &Layout, dirs: &[&Path], to_return: &[&Path], owner: Owner) -> anyhow::Result<ReturnToOwner> {
    refuse_exits(layout, dirs, &owner).with_context(|| format!("root does not follow the links and paths of user {}", owner.uid))?;
    to_return.iter().for_each(|dir| consent::mark(dir, &owner));
    Ok(ReturnToOwner::new(to_return, owner))
}

/// Refuses a user's command after root's process was killed in that user's directory. Unreadable files would look like damage.
pub(crate) fn refuse_roots_files(dir: &Path) -> anyhow::Result<()> {
    let is_own = !geteuid().is_root() && Owner::of_directory(dir).is_some_and(|owner| owner.uid == geteuid());
    if !is_own || !is_run_by_root(dir) || lock::is_held(dir) {
        return Ok(());
    }

    let Some(file) = handover::unreadable_file(dir) else { return Ok(()) };
    let (word, dir, file) = (shell_word(dir), dir.display(), file.display());
    bail!(
        "root has run holdfast in {dir}, and still owns {file}; run `sudo holdfast meta check --data {word}` to get the files back; nothing was changed"
    )
}

fn is_run_by_root(dir: &Path) -> bool {
    dir.join(layout::FILE).symlink_metadata().is_ok_and(|file| file.is_file() && file.uid() == 0)
}

/// Makes root's startup of the packaged node that of its user from the beginning, because the node's log and cache are that user's too.
pub(crate) fn enter_service(options: &Options) -> anyhow::Result<()> {
    let Some(service) = service_uid().filter(|_| geteuid().is_root()) else { return Ok(()) };

    let named = [&options.meta[..], &options.dirs[..]].concat();
    let answers = silent::ask(&RealDisk::new(), &named, DISK_TIMEOUT, |_, dir| Owner::of(dir));
    let found = Vec::from_iter(answers.iter().filter_map(|(dir, owner)| Some((dir.as_path(), owner.as_ref()?))));
    let Some((_, owner)) = found.iter().find(|(dir, owner)| owner.uid == service && owner.can_reach(dir)) else { return Ok(()) };

    handover::give_unused(&Vec::from_iter(found.iter().map(|(dir, _)| *dir)), owner);
    owner.assume()
}

/// The trial of a restart. It refuses the links that root's successor would refuse, and runs `open_log` with that process's rights.
pub(crate) fn try_successor(options: &Options, open_log: impl Fn(&Path) -> anyhow::Result<()> + Sync) -> anyhow::Result<()> {
    let is_by_root = geteuid().is_root() && Record::of_process().is_none();
    let named = if is_by_root { [&options.meta[..], &options.dirs[..]].concat() } else { Vec::new() };
    let owners = silent::ask(&RealDisk::new(), &named, DISK_TIMEOUT, |_, dir| (Owner::of(dir), Owner::of_directory(dir)));
    let log = options.gateway.access_log.as_deref();

    for (dir, (of_files, of_directory)) in &owners {
        let Some(owner) = of_files.as_ref().or(of_directory.as_ref()) else { continue };
        refuse_links(dir, owner)?;
        log.iter().try_for_each(|log| owner.refuse_links_to(log))?;
    }

    let Some(log) = log else { return Ok(()) };
    match owners.iter().find_map(|(_, (of_files, _))| of_files.as_ref()) {
        Some(owner) => owner.writing(log, || open_log(log)),
        None => open_log(log),
    }
}

/// Runs `read` with the rights of the owner of `dir`, for a command that passes on what it reads there.
pub fn read_as_owner<T: Send>(dir: &Path, read: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
    if !geteuid().is_root() {
        return read();
    }

    match Owner::of(dir).or_else(|| Owner::of_directory(dir)) {
        Some(owner) if !is_run_by_root(dir) && owner.can_reach(dir) => owner.on_own_thread(read)?,
        Some(owner) => refuse_links(dir, &owner).and_then(|()| read()),
        None => read(),
    }
}

/// Refuses whatever leads out of the owner's directories. A process of the owner that is still running could add a link afterwards.
fn refuse_exits(layout: &Layout, dirs: &[&Path], owner: &Owner) -> anyhow::Result<()> {
    for place in layout.places.iter().filter(|place| place.device.is_none()) {
        let is_inside = Path::new(&place.path).components().all(|part| matches!(part, Component::Normal(_)));
        ensure!(is_inside, "{} puts osd.{} outside its directory; nothing was changed", layout::FILE, place.id);
    }
    dirs.iter().try_for_each(|dir| refuse_links(&trusted_path(dir)?, owner))
}

fn refuse_links(dir: &Path, owner: &Owner) -> anyhow::Result<()> {
    // A startup goes on without a disk that cannot be read.
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let (path, Ok(found)) = (entry.path(), entry.metadata()) else { continue };
        ensure!(
            !found.is_symlink() || found.uid() != owner.uid.as_raw(),
            "{} is a link; if it is intended, give it to root with `chown -h root`; nothing was changed",
            path.display()
        );
        if found.is_dir() {
            refuse_links(&path, owner)?;
        }
    }
    Ok(())
}
