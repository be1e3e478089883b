//! The client of the administration API. It reaches a local process through a data directory or a mount point, or any node with a token.

pub(super) mod remote;

use super::activity::Activity;
use super::methods::NOT_A_NODE;
use super::v1::messages::SyncRequest;
use super::{backups, methods, socket};
use crate::frontends::mount::{SOURCE_PREFIX, table_entry};
use crate::node::Status;
use crate::{api, unary};
use anyhow::{Context, anyhow};
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_base::disk::DiskError;
use holdfast_objstore_base::real::{MountLine, RealDisk, mounts};
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_host::{layout, lock, silent};
use holdfast_objstore_proto::cluster::NodeId;
use remote::Remote;
use serde_json::Value;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::net::unix::UCred;
use tonic::transport::Channel;

pub struct Client(Route);

enum Route {
    Local(Channel, Option<UCred>),
    Remote(Box<Remote>),
}

/// No process serves a directory. A command that knows the directory's service gives better advice.
#[derive(Debug)]
pub struct NotServed(String);

impl std::fmt::Display for NotServed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for NotServed {}

/// The time to read the cluster file of another data directory.
const ANOTHER_MAX: Duration = Duration::from_secs(3);
/// The time for the machine's processes to report their status. A member may first wait for its leader, and then for the other nodes.
const SEARCH_TIMEOUT: Duration = crate::node::status::LEADER_TIMEOUT.saturating_mul(2);

impl Client {
    /// By any data directory of the cluster, or by any path on a mount.
    pub async fn by_data(dir: &Path) -> anyhow::Result<Client> {
        let point: PathBuf = std::path::absolute(dir)?.components().collect();
        if let Ok(stream) = connect_to_mount(&point, table_entry(&point).as_ref()) {
            return Client::over(stream).await;
        }
        // Reading inside a mount would block while its cluster is down.
        if let Some(point) = super::on_mount::point_of(&point) {
            return Ok(Client::by_mount(&point).await?.0);
        }
        let file = match layout::read(&RealDisk::new(), dir) {
            Ok(Some(file)) => file,
            Err(e) if e.downcast_ref::<DiskError>().is_some_and(|e| matches!(e.errno(), libc::EACCES | libc::EPERM)) => {
                return Err(e.context("run this command as root or as the user who runs Holdfast"));
            }
            // It may be lost under the process.
            unread => match Client::that_uses(&std::path::absolute(dir)?).await {
                Some(client) => return Ok(client),
                None => {
                    let why = || NotServed(format!("{} is not a Holdfast data directory (it has no {})", dir.display(), layout::FILE));
                    unread?.ok_or_else(why)?
                }
            },
        };
        // No other folder is looked at before it has to be: its device may hang.
        let own = if file.home == file.index { std::path::absolute(dir)? } else { file.dirs[file.home].clone() };
        if let Ok(stream) = socket::connect(&own).await {
            return Client::over(stream).await;
        }
        // That folder may be lost under the process.
        if let Ok(stream) = socket::connect_to_one_of(&socket::node_name(&file.cluster, file.node()), &socket::other_users(dir)) {
            return Client::over(stream).await;
        }
        // Where another folder knows more, the metadata has moved since.
        let disk = RealDisk::new();
        let others = silent::ask(&disk, &file.dirs, ANOTHER_MAX, |disk, dir| layout::read(disk, dir).ok().flatten());
        let others = others.into_iter().filter_map(|(_, f)| f).filter(|f| f.cluster == file.cluster);
        let newest = others.max_by_key(|f| f.epoch).filter(|f| f.epoch > file.epoch).unwrap_or_else(|| file.clone());
        // The folder itself may be the one, wherever it was moved to.
        let home = if newest.home == file.index { std::path::absolute(dir)? } else { newest.dirs[newest.home].clone() };
        match socket::connect(&home).await {
            Ok(stream) => Client::over(stream).await,
            Err(e) => Err(unreached(&home, e)),
        }
    }

    /// By a mount point or a bind mount. Also returns the path for [`Client::sync`].
    pub async fn by_mount(mount: &Path) -> anyhow::Result<(Client, String)> {
        let point = std::fs::canonicalize(mount).with_context(|| format!("{} does not exist", mount.display()))?;
        let entry = table_entry(&point).with_context(|| format!("{} is not a Holdfast mount", mount.display()))?;
        let home = mount_source(&entry)?;
        let point = original_point(&entry).unwrap_or(point);
        let by_name = || connect_to_mount(&point, Some(&entry));
        let text = point.to_str().with_context(|| format!("{} is not UTF-8", point.display()))?.to_string();
        // The source of a remote mount is an address.
        if home.is_relative() {
            let stream = by_name().map_err(|why| match why.kind() {
                io::ErrorKind::PermissionDenied => anyhow!("cannot ask the process that serves {text}: {why}"),
                _ => anyhow!("cannot reach the process that serves {text}; run this as its user, in its network namespace: {why}"),
            })?;
            return Ok((Client::over(stream).await?, text));
        }
        match socket::connect(&home).await {
            Ok(stream) => Ok((Client::over(stream).await?, text)),
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => Err(unreached(&home, e)),
            // The source in /etc/fstab can be any data directory.
            Err(_) if let Ok(stream) = by_name() => Ok((Client::over(stream).await?, text)),
            Err(e) => match Client::that_mounts(&text).await {
                Some(client) => Ok((client, text)),
                None => Err(unreached(&home, e)),
            },
        }
    }

    /// By the canonical mount point of a remote mount, without any call to that mount.
    pub async fn by_mount_socket(point: &Path) -> anyhow::Result<Client> {
        Client::over(socket::connect_by_name(&socket::mount_name(point))?).await
    }

    async fn that_mounts(point: &str) -> Option<Client> {
        Client::whose(&[], |status| status.more["mounts"].as_array().is_some_and(|all| all.iter().any(|m| m == point))).await
    }

    /// By a data folder that does not tell its cluster any more.
    async fn that_uses(dir: &Path) -> Option<Client> {
        // As a data folder has them; whatever else lies in a folder says nothing.
        let inside = |path: &Path| {
            let rest = path.strip_prefix(dir).ok().and_then(Path::to_str);
            rest.is_some_and(|name| name == "meta" || name.strip_prefix("osd.").is_some_and(|id| id.parse::<u16>().is_ok()))
        };
        Client::whose(&socket::other_users(dir), |status| {
            inside(&status.metadata.path) || status.osds.iter().any(|osd| osd.node == status.node && inside(osd.path.as_ref()))
        })
        .await
    }

    /// Asks every process that serves a cluster here, as this user or one of `users`.
    async fn whose(users: &[libc::uid_t], fits: impl Fn(&Status) -> bool) -> Option<Client> {
        let asked = async |id: String| {
            let mut client = Client::over(socket::connect_to_one_of(&id, users).ok()?).await.ok()?;
            fits(&client.typed_status().await.ok()?).then_some(client)
        };
        let answers: FuturesUnordered<_> = socket::served().ok()?.into_iter().map(asked).collect();
        // One that was killed while a device hangs is there until that answers, and says nothing.
        tokio::time::timeout(SEARCH_TIMEOUT, answers.filter_map(std::future::ready).next()).await.ok()?
    }

    async fn over(stream: UnixStream) -> anyhow::Result<Client> {
        let peer = stream.peer_cred().ok();
        Ok(Client(Route::Local(unary::channel(stream, None).await?, peer)))
    }

    /// Changes to the abstract socket of the same process, if that is within reach.
    /// A connection through a data directory keeps its filesystem busy until the process has closed its own end too.
    pub async fn off_the_disks(mut self) -> anyhow::Result<Client> {
        let Some(peer) = self.peer() else { return Ok(self) };
        let status = self.typed_status().await?;
        let name = socket::node_name(status.more["cluster"].as_str().unwrap_or_default(), status.node.unwrap_or(NodeId::FOUNDER));

        match socket::connect_to_one_of(&name, &[peer.uid()]) {
            Ok(stream) if stream.peer_cred().is_ok_and(|found| found.pid() == peer.pid()) => Client::over(stream).await,
            _ => Ok(self),
        }
    }

    /// The user and the id of a local process.
    pub fn peer(&self) -> Option<UCred> {
        if let Route::Local(_, peer) = &self.0 { *peer } else { None }
    }

    /// By the addresses of nodes. Without `token_file`, the environment has the admin token.
    pub async fn by_addresses(addresses: Vec<String>, token_file: Option<&Path>) -> anyhow::Result<Client> {
        Ok(Client(Route::Remote(Box::new(Remote::connect(addresses, token_file).await?))))
    }

    /// An error that the cluster reports is an [`api::Error`].
    pub async fn call<R: api::Rpc>(&mut self, request: R) -> anyhow::Result<R::Reply> {
        Ok((R::REPLY.decode)(&self.call_encoded(R::PATH, (R::REQUEST.encode)(&request)).await?)?)
    }

    async fn call_encoded(&mut self, path: &'static str, message: Vec<u8>) -> anyhow::Result<bytes::Bytes> {
        let policy = (methods::find(path)?.policy)(&message)?;
        let channel = match &mut self.0 {
            Route::Remote(remote) => return remote.call(path, message, policy.is_repeatable).await,
            Route::Local(channel, _) => channel.clone(),
        };
        match unary::call(channel, path, tonic::Request::new(message)).await {
            Err(status) if status.code() == tonic::Code::Unimplemented => {
                Err(api::Kind::Refused.because("an older release is running; restart it with this release").into())
            }
            reply => reply.map_err(said),
        }
    }

    pub async fn sync(&mut self, mount: String) -> anyhow::Result<()> {
        self.call(SyncRequest { device: table_entry(mount.as_ref()).map(|entry| entry.device), mount }).await
    }

    pub async fn activity(&mut self) -> anyhow::Result<Activity> {
        Ok(serde_json::from_str(&self.call(api::GetActivityRequest {}).await?.json)?)
    }

    pub async fn status(&mut self) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.call(api::GetStatusRequest {}).await?.json)?)
    }

    pub async fn typed_status(&mut self) -> anyhow::Result<Status> {
        Ok(serde_json::from_value(self.status().await?)?)
    }

    /// The status of the whole cluster. A remote mount knows only its own, so it is refused.
    pub async fn cluster_status(&mut self) -> anyhow::Result<Value> {
        let status = self.status().await?;
        anyhow::ensure!(!status["connected"].is_boolean(), NOT_A_NODE);
        Ok(status)
    }

    /// As `status` shows it. Unlike the status, it needs no rights.
    pub async fn cluster_id(&mut self) -> anyhow::Result<String> {
        if let Route::Remote(remote) = &self.0 {
            return Ok(format!("{:032x}", remote.cluster()));
        }
        Ok(self.status().await?["cluster"].as_str().unwrap_or_default().into())
    }
}

impl backups::Source for Client {
    async fn ask<R: api::Rpc>(&mut self, request: R) -> anyhow::Result<R::Reply> {
        self.call(request).await
    }
}

/// The device comes first, because a mount whose parent directory was renamed still has the socket that is named after its former path.
fn connect_to_mount(point: &Path, entry: Option<&MountLine>) -> io::Result<UnixStream> {
    let by_device = entry.and_then(|entry| socket::connect_by_name(&socket::device_name(entry)).ok());
    by_device.map_or_else(|| socket::connect_by_name(&socket::mount_name(point)), Ok)
}

fn unreached(home: &Path, why: io::Error) -> anyhow::Error {
    let serves = lock::is_held(home);
    let file = layout::read(&RealDisk::new(), home).ok().flatten();
    let on_devices = file.as_ref().is_some_and(|f| f.osds.iter().any(|o| o.device.is_some()));
    let meta = if on_devices { "--meta " } else { "" };
    let is_member = crate::storage::files::is_member(home);
    let (word, home) = (shell_word(home), home.display());
    match why.kind() {
        io::ErrorKind::PermissionDenied => {
            anyhow!(
                "only root and the user who runs the holdfast process of {home} may ask it; run this as that user, or with sudo. \
                 On a mount, any user can run `holdfast quota show`"
            )
        }
        _ if serves => anyhow!("the holdfast process of {home} is starting or stopping; try again in a moment"),
        // `holdfast up` with only that directory would found a new cluster.
        _ if file.is_none() => NotServed(format!(
            "no holdfast process serves {home}, and that directory is lost; start the process as before, with all its directories"
        ))
        .into(),
        _ if is_member => {
            NotServed(format!("no holdfast process serves {home}; start this node as before, or ask another one with --cluster")).into()
        }
        _ => NotServed(format!("no holdfast process serves {home}; start it with: holdfast up {meta}{word}")).into(),
    }
}

fn said(status: tonic::Status) -> anyhow::Error {
    if unary::is_disconnect(&status) {
        return anyhow!("the holdfast process exited before it answered; start it again to complete any interrupted change");
    }
    api::Error::from(status).into()
}

/// For the commands that also read the directory: the data directory behind a path on a local mount, or else `path` itself.
pub fn data_directory(path: &Path) -> PathBuf {
    mount_behind(path).filter(|source| source.is_absolute()).unwrap_or_else(|| path.into())
}

/// The source of the mount that `path` lies on.
fn mount_behind(path: &Path) -> Option<PathBuf> {
    mount_source(&table_entry(&super::on_mount::point_of(path)?)?).ok()
}

/// The first data folder behind a mount, or the addresses of a remote one.
fn mount_source(mount: &MountLine) -> anyhow::Result<PathBuf> {
    let source = holdfast_fs_fuse::fsname_of(mount).with_context(|| format!("cannot read {}", mount.source.display()))?;
    let source = source.to_string_lossy();
    Ok(source.strip_prefix(SOURCE_PREFIX).unwrap_or(&source).into())
}

/// A bind mount has the device of its original, which comes earlier in the table. `None` if another mount hides the original.
fn original_point(mount: &MountLine) -> Option<PathBuf> {
    let first = mounts().ok()?.into_iter().find(|other| other.device == mount.device)?;
    table_entry(&first.at).filter(|shown| shown.device == mount.device).map(|shown| shown.at)
}
