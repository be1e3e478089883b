//! The CSI Node service. Staging has the mounter mount a volume once per machine, and publishing binds that mount into a pod.
//!
//! A pod never gets anything but a Holdfast mount that reaches its cluster. Unpublishing needs neither the cluster nor the mounter, and
//! never looks into a mount. No directory is removed recursively.

pub(crate) mod kernel;
mod records;
mod root;
mod tokens;

use crate::capability::Access;
use crate::locks::Locks;
use crate::mounter::{self, wire};
use crate::parse::{self, Parameters, VolumeId};
use crate::server::{self, Service, handle, required, waiting_for};
use crate::{Cluster, Plugin, Result, csi};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_rpc::token::Token;
use prost::Message;
use records::Records;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tonic::Status;

/// Staging, statistics, the volume condition, the pod's group instead of a recursive chown, and the volume health.
const CAPABILITIES: [i32; 5] = [1, 2, 4, 6, 7];
const BYTES: i32 = 1;
const INODES: i32 = 2;
const INACCESSIBLE: i32 = 2;
/// Longer than an election, and than the lease of a dead client that has the root directory cached.
const FILE_CALL_MAX: Duration = Duration::from_secs(30);
const NOT_RUNNING: &str = "the mount's process has ended; delete the pod, so that the volume is mounted again";
const OLD_SECRET: &str = "; without nodePublishSecretRef, a changed Secret applies only when this node's other pods of the volume are gone";

pub struct Options {
    pub plugin: Plugin,
    pub cluster: Cluster,
    pub node_id: String,
    /// Shared with the mounter.
    pub state: PathBuf,
    pub volumes_max: u32,
}

struct Node {
    options: Options,
    mounter: mounter::Client,
    records: Records,
    /// By the digest of the id, which is all that the name of a token has.
    volumes: Locks,
    targets: Locks,
    /// Held by the thread that is inside a mount, so that an outage blocks one thread per volume.
    file_calls: Locks,
    has_unused_tokens: Notify,
}

/// Serves until it is dropped.
pub async fn serve(options: Options, ready: impl FnOnce()) -> anyhow::Result<()> {
    let (records, mounter) = (Records::open(&options.state)?, mounter::Client::of(&options.state));
    let listener = server::listen(&options.plugin.socket).await?;
    ready();
    let (volumes, targets, file_calls) = Default::default();
    let node = Arc::new(Node { options, mounter, records, volumes, targets, file_calls, has_unused_tokens: Notify::new() });
    let background = async { tokio::join!(node.mounter.upgrade_to_own_program(), node.revoke_unused_tokens()) };
    tokio::select! {
        ended = server::serve(listener, node.clone()) => ended,
        (_, never) = background => match never {},
    }
}

impl Service for Node {
    fn call(self: Arc<Self>, path: String, message: Bytes) -> BoxFuture<'static, Result<Vec<u8>>> {
        Box::pin(async move {
            let Options { plugin, node_id, volumes_max, .. } = &self.options;
            match path.strip_prefix("/csi.v1.Node/").unwrap_or_default() {
                "NodeGetCapabilities" => Ok(server::capabilities(&CAPABILITIES).encode_to_vec()),
                "NodeGetInfo" => {
                    Ok(csi::NodeInfo { node_id: node_id.clone(), max_volumes_per_node: (*volumes_max).into() }.encode_to_vec())
                }
                "NodeStageVolume" => handle(&message, |request| self.stage(request)).await,
                "NodeUnstageVolume" => handle(&message, |request| self.unstage(request)).await,
                "NodePublishVolume" => handle(&message, |request| self.publish(request)).await,
                "NodeUnpublishVolume" => handle(&message, |request| self.unpublish(request)).await,
                "NodeGetVolumeStats" => handle(&message, |request| self.stats(request)).await,
                "NodeGetVolumeHealth" => handle(&message, |request| self.health(request)).await,
                _ => plugin.identify(&path),
            }
        })
    }
}

impl Node {
    async fn stage(&self, request: csi::Stage) -> Result<csi::Empty> {
        let id = required("volume id", &request.volume_id)?;
        let path = required("staging path", &request.staging_target_path)?;
        let access = Access::of(request.volume_capability.as_ref(), &request.volume_context)?;
        let Parameters { outage_timeout, .. } = Parameters::parse(&request.volume_context).map_err(Status::invalid_argument)?;
        volume_of(id)?;
        let point = kernel::canonical(path).map_err(failed("cannot find", path))?.to_string_lossy().into_owned();
        let own_token = request.secrets.get("token");
        if own_token.is_none() && !request.secrets.is_empty() {
            return Err(Status::invalid_argument("the volume's Secret needs the key token, with a client token"));
        }

        let _volume = self.volumes.lock(&parse::digest(id)).await;
        if self.mounter.inspect(id).await?.is_running {
            return match self.records.read(id)? {
                Some(staged)
                    if staged.point == point && staged.is_read_only == access.is_read_only && access.has_view_of(&staged.options) =>
                {
                    self.renew_own_token(&staged, own_token).map(|()| csi::Empty {})
                }
                _ => Err(Status::already_exists(format!("{id} is mounted on this node at another path, or with other access"))),
            };
        }
        let (Access { options, is_read_only, .. }, has_own_token) = (access, own_token.is_some());
        let staged = wire::Staged { volume_id: id.into(), point, options, is_read_only, outage_timeout, has_own_token, token_id: None };
        own_token.map(|token| self.records.write_token(id, token)).transpose()?;
        let mounted = self.mount(staged).await;
        // kubelet does not unstage after a final error. After the others, the mount may still come.
        if mounted.is_err() && self.mounter.inspect(id).await.is_ok_and(|state| !state.is_running) {
            self.records.remove(id)?;
        }
        mounted.map(|()| csi::Empty {})
    }

    /// The volume's next mount uses this token. A running mount keeps its own.
    fn renew_own_token(&self, staged: &wire::Staged, token: Option<&String>) -> Result<()> {
        let Some(token) = token.filter(|_| staged.has_own_token) else { return Ok(()) };
        Token::parse(token).map_err(|error| Status::invalid_argument(format!("the volume's Secret: {error}")))?;
        self.records.write_token(&staged.volume_id, token)
    }

    /// The caller holds the volume's lock, and no mount of the volume runs.
    async fn mount(&self, mut staged: wire::Staged) -> Result<()> {
        let id = staged.volume_id.clone();
        let VolumeId { bucket, path } = volume_of(&id)?;
        if !staged.has_own_token {
            let token = self.create_token(&id, bucket, staged.is_read_only).await?;
            self.records.write_token(&id, &token.token)?;
            staged.token_id = Some(token.id);
        }
        self.records.write(&staged)?;
        let wire::Staged { point, mut options, is_read_only, outage_timeout, .. } = staged;
        options.push("x-holdfast.containers".into());
        options.extend(is_read_only.then(|| "ro".into()));
        options.extend((!path.is_empty()).then(|| format!("subdir={path}")));
        let source = format!("{}/{bucket}", self.options.cluster.addresses.join(","));
        let mut arguments = vec![source, point.clone(), format!("--token-file={}", self.records.token_file(&id).display())];
        arguments.extend(options.iter().map(|option| format!("--options={option}")));
        arguments.extend(outage_timeout.map(|timeout| format!("--outage-timeout={timeout}")));
        self.mounter.start(wire::Start { volume_id: id, point, arguments }).await
    }

    async fn unstage(&self, request: csi::VolumeAtPath) -> Result<csi::Empty> {
        let (id, path) = (required("volume id", &request.volume_id)?, required("staging path", &request.path)?);
        let _volume = self.volumes.lock(&parse::digest(id)).await;
        let point = kernel::canonical(path).unwrap_or_else(|_| path.into());
        if self.records.read(id)?.is_some_and(|staged| Path::new(&staged.point) != point) {
            return Ok(csi::Empty {});
        }
        self.mounter.stop(id).await?;
        kernel::detach_all(&point).map_err(failed("cannot unmount", path))?;
        self.records.remove(id)?;
        self.has_unused_tokens.notify_one();
        Ok(csi::Empty {})
    }

    async fn publish(&self, request: csi::Publish) -> Result<csi::Empty> {
        let (id, path) = (required("volume id", &request.volume_id)?, required("target path", &request.target_path)?);
        let access = Access::of(request.volume_capability.as_ref(), &request.volume_context)?;
        let parameters = Parameters::parse(&request.volume_context).map_err(Status::invalid_argument)?;
        let target = kernel::canonical(path).map_err(failed("cannot find", path))?;
        let is_read_only = access.is_read_only || request.readonly;

        let _target = self.targets.lock(path).await;
        let _volume = self.volumes.lock(&parse::digest(id)).await;
        let staged = self.records.read(id)?.ok_or_else(|| Status::failed_precondition(format!("{id} is not staged on this node")))?;
        // kubelet stages only the first of several PersistentVolumes that have the same handle.
        if !access.has_view_of(&staged.options) || (staged.is_read_only && !is_read_only) {
            return Err(Status::failed_precondition(format!(
                "{id} is mounted on this node with another subdir or snapshot, or read-only; \
                 give each PersistentVolume a volumeHandle of its own, such as BUCKET#LABEL"
            )));
        }
        let own_token = request.secrets.get("token");
        self.renew_own_token(&staged, own_token)?;
        let (point, is_writable) = (PathBuf::from(&staged.point), !staged.is_read_only);
        let state = self.mounter.inspect(id).await?;
        if !state.is_running {
            // kubelet does not stage again while other pods still have the dead mount.
            let hint = if staged.has_own_token && own_token.is_none() { OLD_SECRET } else { "" };
            self.mount(staged).await.map_err(|status| Status::new(status.code(), format!("{}{hint}", status.message())))?;
        }
        // kubelet repeats the call for running pods when it restarts.
        if kernel::is_bound(&point, &target).map_err(failed("cannot inspect", path))? {
            return match kernel::is_read_only(&target).map_err(failed("cannot inspect", path))? == is_read_only {
                true => Ok(csi::Empty {}),
                false => Err(Status::already_exists(format!("{id} is mounted on {path} with other access"))),
            };
        }
        if !state.problem.is_empty() {
            return Err(Status::unavailable(format!("{} ({})", state.problem, self.options.cluster.description())));
        }
        if is_writable {
            let (root, group) = (point.clone(), access.group.filter(|_| !is_read_only));
            self.inside_mount(id, move || root::prepare(&root, &parameters, group)).await?;
        }
        kernel::bind(&point, &target, is_read_only).map_err(failed("cannot mount the volume on", path))?;
        Ok(csi::Empty {})
    }

    async fn unpublish(&self, request: csi::VolumeAtPath) -> Result<csi::Empty> {
        required("volume id", &request.volume_id)?;
        let path = required("target path", &request.path)?;
        let _target = self.targets.lock(path).await;
        let removed = kernel::canonical(path).and_then(|target| kernel::detach_all(&target).and_then(|()| std::fs::remove_dir(target)));
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("cannot remove", path)(error)),
            _ => Ok(csi::Empty {}),
        }
    }

    async fn stats(&self, request: csi::VolumeAtPath) -> Result<csi::Stats> {
        let (id, path) = (required("volume id", &request.volume_id)?, required("volume path", &request.path)?);
        let point = kernel::canonical(path).ok().filter(|point| kernel::holdfast_at(point).is_ok_and(|mount| mount.is_some()));
        let point = point.ok_or_else(|| Status::not_found(format!("no Holdfast volume is mounted on {path}")))?;
        let usage = match self.problem_of(id).await {
            Some(problem) => Err(problem),
            None => self.inside_mount(id, move || usage_at(&point)).await.map_err(|status| status.message().to_string()),
        };
        let condition = csi::Condition { abnormal: usage.is_err(), message: usage.as_ref().err().map_or("ok", String::as_str).into() };
        // kubelet discards a reply without usage, together with its condition.
        let usage = usage.unwrap_or_else(|_| vec![csi::Usage { unit: BYTES, ..Default::default() }]);
        Ok(csi::Stats { usage, volume_condition: Some(condition) })
    }

    async fn health(&self, request: csi::Id) -> Result<csi::OneHealth> {
        let id = required("volume id", &request.id)?;
        self.records.read(id)?.ok_or_else(|| Status::not_found(format!("{id} is not staged on this node")))?;
        let describe = |message| csi::HealthProblem { status: INACCESSIBLE, reason: "MountUnavailable".into(), message };
        let health_statuses = Vec::from_iter(self.problem_of(id).await.map(describe));
        Ok(csi::OneHealth { volume_health: Some(csi::Health { volume_id: id.into(), health_statuses }) })
    }

    async fn problem_of(&self, id: &str) -> Option<String> {
        match self.mounter.inspect(id).await {
            Ok(state) if state.is_running => Some(state.problem).filter(|problem| !problem.is_empty()),
            Ok(_) => Some(NOT_RUNNING.into()),
            Err(status) => Some(status.message().into()),
        }
    }

    /// Runs file calls, which wait for as long as the cluster is down. The thread is left behind then.
    async fn inside_mount<T: Send + 'static>(&self, id: &str, calls: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T> {
        let outcome = tokio::time::timeout(FILE_CALL_MAX, async {
            let (guard, (send, receive)) = (self.file_calls.lock(id).await, oneshot::channel());
            waiting_for(format!("the mount of {id}"));
            std::thread::Builder::new().name("csi-files".into()).spawn(move || drop((send.send(calls()), guard)))?;
            receive.await.map_err(io::Error::other)?
        });
        let silent = |_| Status::unavailable(format!("the mount of {id} waits for {}", self.options.cluster.description()));
        outcome.await.map_err(silent)?.map_err(failed("cannot use the mount of", id))
    }
}

fn volume_of(id: &str) -> Result<VolumeId<'_>> {
    VolumeId::parse(id).ok_or_else(|| Status::not_found(format!("{id:?} is not a volume; write BUCKET or BUCKET/PATH as the volumeHandle")))
}

fn failed<'a>(action: &'a str, object: &'a str) -> impl Fn(io::Error) -> Status + 'a {
    move |error| Status::internal(format!("{action} {object}: {error}"))
}

fn usage_at(point: &Path) -> io::Result<Vec<csi::Usage>> {
    let stats = nix::sys::statvfs::statvfs(point)?;
    let usage = |unit, size: u64, total: u64, free: u64, available: u64| {
        let scaled = |count: u64| i64::try_from(count.saturating_mul(size)).unwrap_or(i64::MAX);
        csi::Usage { available: scaled(available), total: scaled(total), used: scaled(total.saturating_sub(free)), unit }
    };
    Ok(vec![
        usage(BYTES, stats.fragment_size(), stats.blocks(), stats.blocks_free(), stats.blocks_available()),
        usage(INODES, 1, stats.files(), stats.files_free(), stats.files_available()),
    ])
}
