//! Where the process is reached: a socket in a data folder, also below folders whose path is longer than a socket address can be, and an
//! abstract one named after the cluster for when that folder is lost under a serving process. A socket in each folder would keep its
//! filesystem from being unmounted.
//!
//! What always holds: through the abstract socket, which has no mode, only the same user and root are heard. A client believes
//! a process of its own user. Root also believes the user of the packaged service, and the owner of the directory that it has named.

use crate::storage::files::ADMIN_SOCKET as NAME;
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_proto::cluster::NodeId;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use tokio::net::{UnixListener, UnixStream};

/// A path to the socket through an open folder, short whatever the folder's own path. Valid while the file is open.
fn short(dir: &Path) -> io::Result<(File, PathBuf)> {
    let folder = File::open(dir)?;
    let path = PathBuf::from(format!("/proc/self/fd/{}/{NAME}", folder.as_raw_fd()));
    Ok((folder, path))
}

/// Listens in `dir`, replacing the socket of a former process (the caller holds the folder's lock).
pub fn bind(dir: &Path) -> io::Result<UnixListener> {
    let (_folder, path) = short(dir)?;
    match std::fs::remove_file(&path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let listener = UnixListener::bind(&path)?;
    std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    Ok(listener)
}

pub async fn connect(dir: &Path) -> io::Result<UnixStream> {
    let (_folder, path) = short(dir)?;
    UnixStream::connect(path).await
}

/// Abstract sockets of Holdfast are called this and the cluster's id as hex.
const PREFIX: &str = "holdfast/";

/// The name of a node. `cluster` is hex. Several nodes of one cluster may share a machine.
pub fn node_name(cluster: &str, node: NodeId) -> String {
    if node == NodeId::FOUNDER { cluster.into() } else { format!("{cluster}.{}", node.0) }
}

/// The name of a `holdfast mount` process, by its canonical mount point.
pub fn mount_name(point: &Path) -> String {
    format!("mount.{:08x}", crc32c(point.as_os_str().as_encoded_bytes()))
}

/// Another name of that process, which a bind mount leads to even if the original mount point is gone or hidden.
pub fn device_name(mount: &holdfast_objstore_base::real::MountLine) -> String {
    format!("device.{}.{:08x}", mount.device, crc32c(mount.source.as_os_str().as_encoded_bytes()))
}

pub fn bind_by_name(name: &str) -> io::Result<UnixListener> {
    let address = std::os::unix::net::SocketAddr::from_abstract_name(format!("{PREFIX}{name}"))?;
    let listener = std::os::unix::net::UnixListener::bind_addr(&address)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

/// The process that serves the cluster `id` (hex).
pub fn connect_by_name(id: &str) -> io::Result<UnixStream> {
    connect_to_one_of(id, &[])
}

/// The users other than the caller whose process may serve `dir`. Only root has any, because their processes hear nobody else.
pub fn other_users(dir: &Path) -> Vec<libc::uid_t> {
    if own_uid() != 0 {
        return Vec::new();
    }
    // A lost disk no longer tells its owner.
    let service = nix::unistd::User::from_name("holdfast").ok().flatten().map(|user| user.uid.as_raw());
    service.into_iter().chain(dir.metadata().ok().map(|found| found.uid())).collect()
}

/// [`connect_by_name`], where the process may also belong to one of `users`.
pub fn connect_to_one_of(id: &str, users: &[libc::uid_t]) -> io::Result<UnixStream> {
    let address = std::os::unix::net::SocketAddr::from_abstract_name(format!("{PREFIX}{id}"))?;
    let stream = std::os::unix::net::UnixStream::connect_addr(&address)?;
    stream.set_nonblocking(true)?;
    let stream = UnixStream::from_std(stream)?;
    // Anybody can take an abstract name.
    let peer = stream.peer_cred()?.uid();
    match peer == own_uid() || users.contains(&peer) {
        true => Ok(stream),
        false => Err(io::Error::new(io::ErrorKind::PermissionDenied, advice_for(peer))),
    }
}

/// What to tell a caller whom a process of the user `uid` does not hear.
fn advice_for(uid: libc::uid_t) -> String {
    let sudo = if uid == 0 { "sudo".into() } else { format!("`sudo -u '#{uid}'`") };
    format!("the process runs as user {uid}; run this command with {sudo}. On a mount, any user can run `holdfast quota show`")
}

/// The ids of the clusters that are served on this machine.
pub fn served() -> io::Result<Vec<String>> {
    let table = std::fs::read("/proc/net/unix")?;
    // Any program can give its socket a name that is not UTF-8.
    let table = String::from_utf8_lossy(&table);
    let mut ids: Vec<String> = table.lines().filter_map(|l| Some(l.split_once(&format!(" @{PREFIX}"))?.1.to_string())).collect();
    ids.sort();
    // Each connection has a line as well.
    ids.dedup();
    Ok(ids)
}

/// Whether the other end is this user or root.
pub fn trusted(stream: &UnixStream) -> bool {
    stream.peer_cred().is_ok_and(|peer| peer.uid() == 0 || peer.uid() == own_uid())
}

fn own_uid() -> libc::uid_t {
    // SAFETY: the call only reads the process's id.
    unsafe { libc::geteuid() }
}

pub fn remove(dir: &Path) {
    // Nothing depends on it: the next start replaces it.
    let _ = std::fs::remove_file(dir.join(NAME));
}
