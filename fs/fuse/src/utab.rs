//! Makes umount(8) find the Holdfast helper.
//!
//! For `umount /absolute/path`, libmount asks statfs(2) for the type, which gives `fuse` without the subtype. It reads the mount table
//! only if the path has a line in /run/mount/utab. The line written here matches no mount's source, so it changes no mount's options,
//! and it is harmless after a crash.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

const DIRECTORY: &str = "/run/mount";
const HELPER: &str = "/sbin/umount.fuse.holdfast";

/// libmount takes the shortcut only for root.
fn is_needed() -> bool {
    nix::unistd::geteuid().is_root() && Path::new(HELPER).exists()
}

/// Blocks while another program updates the file.
pub(crate) fn add(point: &Path) -> io::Result<()> {
    if !is_needed() {
        return Ok(());
    }
    std::fs::create_dir_all(DIRECTORY)?;
    let lock = open_lock()?;
    lock.lock()?;
    let line = line_for(point);
    replace(&[lines_except(&line)?, line].concat())
}

/// Never waits for the lock.
pub(crate) fn remove(point: &Path) -> io::Result<()> {
    if !is_needed() {
        return Ok(());
    }
    let lock = open_lock()?;
    lock.try_lock()?;
    replace(&lines_except(&line_for(point))?)
}

fn open_lock() -> io::Result<File> {
    File::options().append(true).create(true).mode(0o600).open(Path::new(DIRECTORY).join("utab.lock"))
}

fn line_for(point: &Path) -> Vec<u8> {
    let escaped = point.as_os_str().as_bytes().iter().flat_map(|&byte| match byte {
        b' ' | b'\t' | b'\n' | b'\\' => format!("\\{byte:03o}").into_bytes(),
        _ => vec![byte],
    });
    b"SRC=umount.holdfast TARGET=".iter().copied().chain(escaped).chain(*b" ROOT=/ OPTS=x-holdfast\n").collect()
}

fn lines_except(line: &[u8]) -> io::Result<Vec<u8>> {
    let table = match std::fs::read(Path::new(DIRECTORY).join("utab")) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
        table => table?,
    };
    Ok(table.split_inclusive(|&byte| byte == b'\n').filter(|other| *other != line).flatten().copied().collect())
}

/// Readers take no lock.
fn replace(table: &[u8]) -> io::Result<()> {
    let temporary = Path::new(DIRECTORY).join("utab.holdfast");
    let mut file = File::create(&temporary)?;
    file.set_permissions(Permissions::from_mode(0o644))?;
    file.write_all(table)?;
    std::fs::rename(temporary, Path::new(DIRECTORY).join("utab"))
}
