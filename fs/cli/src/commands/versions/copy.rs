//! `holdfast versions restore FILE --to PATH`: writes one version to a new file, and leaves the present file alone.
//!
//! The command makes a file without a name on the mount, and the leader fills it by reference. That file then gets the new name.
//! For a path on another filesystem, its bytes are copied there.

use super::source::Source;
use super::{JsonArray, each_version};
use crate::args::moment::{self, Moment};
use crate::args::versions::{Restore, version_id};
use crate::output::human;
use crate::table::printable;
use anyhow::{Context, anyhow, bail, ensure};
use holdfast_fs_daemon::api::FileVersion;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{RestoreTarget, VersionRestore};
use nix::fcntl::{AT_FDCWD, AtFlags};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The new place may be open to people who could not read the version.
const PRIVATE_MODE: u32 = 0o600;

pub async fn run(args: &Restore, to: &Path) -> anyhow::Result<()> {
    let (mut source, place) = Source::open_mount(&args.subject).context("--to needs the path of a file on a mount of a tree")?;
    ensure!(!place.rest.as_os_str().is_empty(), "{} is a directory; --to copies one file", source.name());
    let to = destination(to, &place.rest)?;

    let version = choose(&mut source, place.on_mount.join(&place.rest).as_os_str().as_bytes(), args).await?;
    if !args.dry_run {
        let directory = to.parent().context("--to needs the name of a file")?;
        let is_on_mount = directory.metadata()?.dev() == place.directory.metadata()?.dev();
        let filled = fill(&mut source, &version, if is_on_mount { directory } else { &place.directory }).await?;

        let stored = if is_on_mount { link(&filled, &to) } else { copy_out(&filled, &to, version.bytes) };
        stored.and_then(|()| File::open(&to)?.sync_all()).with_context(|| format!("cannot write {}", to.display()))?;
        // A directory that the user cannot read cannot be synced.
        File::open(directory).map_or(Ok(()), |directory| directory.sync_all())?;
    }

    if args.subject.json {
        let mut array = JsonArray::default();
        array.push(&FileVersion { outcome: Some("restored".into()), ..version });
        array.end();
        return Ok(());
    }

    let verb = if args.dry_run { "would write" } else { "wrote" };
    let (id, time, size) = (&version.version_id, moment::shown(version.created_ns), human(version.bytes));
    println!("{verb} the version {id} of {time} ({size}) to {}", printable(to.to_string_lossy().as_ref()));
    if version.incomplete {
        eprintln!("warning: the writer of this version was cut off");
    }
    Ok(())
}

/// As with `cp`, a directory gets a file of the same name. Nothing is replaced.
fn destination(to: &Path, original: &Path) -> anyhow::Result<PathBuf> {
    let mut path = std::path::absolute(to)?;
    if path.is_dir() {
        path.extend(original.file_name());
    } else if to.as_os_str().as_bytes().ends_with(b"/") || !path.parent().is_some_and(Path::is_dir) {
        bail!("the directory of {} does not exist", to.display());
    }

    ensure!(path.symlink_metadata().is_err(), "{} exists; --to replaces nothing", path.display());
    Ok(path)
}

/// `path` is as the listing names the file. Its versions come from the newest to the oldest.
async fn choose(source: &mut Source, path: &[u8], args: &Restore) -> anyhow::Result<FileVersion> {
    let at_ns = args.at.as_ref().map(|at| match at {
        Moment::At(ns) => *ns,
        Moment::Ago(span) => (RealClock.wall_ns() as i64).saturating_sub(span.as_nanos() as i64),
    });
    let is_wanted = |version: &FileVersion| match (args.version_id, at_ns) {
        (Some(id), _) => version.version_id == id.to_string(),
        (None, Some(at_ns)) => version.created_ns <= at_ns,
        (None, None) => version.kind == "file" && !version.current,
    };

    let (mut found, mut is_directory) = (None, false);
    let visit = |version: &FileVersion| {
        let is_own = version.raw_path.as_deref().unwrap_or(version.path.as_bytes()) == path;
        is_directory |= !is_own || version.kind == "directory";
        if found.is_none() && is_own && is_wanted(version) {
            found = Some(version.clone());
        }
    };
    each_version(async |after| source.page(None, after).await, false, visit).await?;

    let name = source.name();
    match found {
        Some(version) if version.kind == "file" => Ok(version),
        _ if is_directory => bail!("{name} was a directory; --to copies one file"),
        Some(version) if version.kind == "deleted" => bail!("{name} was deleted at {}", moment::shown(version.created_ns)),
        Some(_) => bail!("that version of {name} is not a regular file"),
        None => bail!("{name} has no such old version that belongs to you; `holdfast versions list` shows your versions"),
    }
}

async fn fill(source: &mut Source, version: &FileVersion, directory: &Path) -> anyhow::Result<File> {
    let file = OpenOptions::new().read(true).write(true).custom_flags(libc::O_TMPFILE).mode(PRIVATE_MODE).open(directory);
    let file = file.with_context(|| format!("cannot create a file in {}", directory.display()))?;
    // The leader must know the file.
    file.sync_all()?;

    let id = version_id(&version.version_id).map_err(|why| anyhow!(why))?;
    let target = RestoreTarget::Copy { version: id, into: InodeId(file.metadata()?.ino()) };
    source.page(Some(VersionRestore { target, overwrites: false, is_dry_run: false }), None).await?;
    Ok(file)
}

fn path_of_descriptor(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

fn link(file: &File, to: &Path) -> io::Result<()> {
    Ok(nix::unistd::linkat(AT_FDCWD, &path_of_descriptor(file), AT_FDCWD, to, AtFlags::AT_SYMLINK_FOLLOW)?)
}

fn copy_out(mut file: &File, to: &Path, bytes: u64) -> io::Result<()> {
    let mut copy = OpenOptions::new().write(true).create_new(true).mode(PRIVATE_MODE).open(to)?;
    let outcome = match io::copy(&mut file, &mut copy) {
        Ok(copied) if copied != bytes => Err(io::Error::other(format!("the version has {bytes} bytes, but {copied} were read"))),
        outcome => outcome.map(drop),
    };
    outcome.inspect_err(|_| drop(std::fs::remove_file(to)))
}
