//! The mounter: the parent of a machine's mounts. It runs in a pod of its own that upgrades leave alone, so that mounts outlive the
//! node plugin.
//!
//! It knows nothing of CSI or of the cluster, so an old mounter can serve a new plugin. The plugin hands over its program, and the
//! mounts restart with it. Each mount has one of a fixed number of equal shares of the memory and of the disk cache.

mod client;
mod process;
mod program;
mod remount;

#[allow(clippy::all, missing_docs)]
pub(crate) mod wire {
    include!(concat!(env!("OUT_DIR"), "/holdfast.mounter.rs"));
}

pub(crate) use client::Client;

use crate::locks::Locks;
use crate::server::{self, Service, handle};
use crate::{Result, csi, parse};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::units::MIB;
use parking_lot::Mutex;
use process::Mount;
use program::Program;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tonic::Status;

const SOCKET: &str = "mounter.sock";
const START: &str = "/holdfast.mounter.Mounter/Start";
const INSPECT: &str = "/holdfast.mounter.Mounter/Inspect";
const STOP: &str = "/holdfast.mounter.Mounter/Stop";
const UPGRADE: &str = "/holdfast.mounter.Mounter/Upgrade";
const MOUNT_MEMORY_MIN: u64 = 64 * MIB;
const MOUNT_CACHE_MIN: u64 = 16 * MIB;
/// A mount that crashes during an outage can return only with the cluster. Giving up would break its pods until they are deleted.
const RESTART_TIMEOUT: &str = "--restart-timeout=1h";

pub struct Options {
    pub state: PathBuf,
    /// For all mounts together.
    pub memory: u64,
    pub volumes_max: u32,
    /// The directory, and the size for all mounts together.
    pub cache: Option<(PathBuf, u64)>,
}

struct Mounter {
    options: Options,
    program: Program,
    volumes: Locks,
    mounts: Mutex<HashMap<String, Arc<Mount>>>,
}

/// Serves until `stop` completes. It then drains and ends all mounts.
pub async fn serve(options: Options, ready: impl FnOnce(), stop: impl Future<Output = ()>) -> anyhow::Result<()> {
    let (count, share) = (options.volumes_max, options.memory / u64::from(options.volumes_max));
    anyhow::ensure!(
        share >= MOUNT_MEMORY_MIN,
        "{} MiB of memory are too little for {count} volumes, which need 64M each; raise the memory or lower --max-volumes",
        options.memory / MIB
    );
    let is_cache_too_small = options.cache.as_ref().is_some_and(|(_, size)| size / u64::from(count) < MOUNT_CACHE_MIN);
    anyhow::ensure!(!is_cache_too_small, "the cache is too small for {count} volumes, which need 16M each");
    std::fs::create_dir_all(&options.state)?;
    let listener = server::listen(&options.state.join(SOCKET)).await?;
    let program = Program::open(&options.state).await?;
    tracing::info!("serving up to {count} mounts with {} MiB each", share / MIB);
    ready();
    let mounter = Arc::new(Mounter { options, program, volumes: Locks::default(), mounts: Mutex::default() });
    let outcome = tokio::select! {
        ended = server::serve(listener, mounter.clone()) => ended,
        () = stop => Ok(()),
    };
    let ending = tokio::task::JoinSet::from_iter(mounter.running().into_iter().map(|mount| async move { mount.end().await }));
    ending.join_all().await;
    outcome
}

impl Service for Mounter {
    fn call(self: Arc<Self>, path: String, message: Bytes) -> BoxFuture<'static, Result<Vec<u8>>> {
        // A call runs to its end when the plugin dies. Each step has a time limit of its own.
        let task = tokio::spawn(async move {
            match path.as_str() {
                START => handle(&message, |request| self.start(request)).await,
                INSPECT => handle(&message, |request| self.inspect(request)).await,
                STOP => handle(&message, |request| self.stop(request)).await,
                UPGRADE => handle(&message, |_: csi::Empty| self.upgrade()).await,
                _ => Err(Status::unimplemented("the mounter is of an older release; delete its pod after draining the node")),
            }
        });
        Box::pin(async move {
            server::waiting_for("the mount's process".into());
            task.await.map_err(|error| Status::internal(error.to_string()))?
        })
    }
}

impl Mounter {
    async fn start(&self, request: wire::Start) -> Result<csi::Empty> {
        let _volume = self.volumes.lock(&request.volume_id).await;
        if self.find(&request.volume_id).is_none() {
            self.spawn(request)?.until_ready().await?;
        }
        Ok(csi::Empty {})
    }

    fn spawn(&self, mut request: wire::Start) -> Result<Arc<Mount>> {
        let Options { memory, volumes_max, cache, .. } = &self.options;
        let (count, mut mounts) = (u64::from(*volumes_max), self.mounts.lock());
        mounts.retain(|_, mount| mount.is_running());
        // A volume that returns tends to get its former share, and thus its cache.
        let preferred = u64::from_str_radix(&parse::digest(&request.volume_id)[..8], 16).unwrap_or(0);
        let share = (preferred..preferred + count).map(|n| n % count).find(|n| mounts.values().all(|mount| mount.share != *n));
        let share = share.ok_or_else(|| Status::resource_exhausted(format!("this node already has its limit of {count} volumes")))?;
        request.arguments.extend(["--supervise".into(), RESTART_TIMEOUT.into(), format!("--memory={}", memory / count)]);
        if let Some((dir, size)) = cache {
            let dir = dir.join(share.to_string());
            request.arguments.extend([format!("--cache-dir={}", dir.display()), format!("--cache-size={}", size / count)]);
        }
        let mount = Mount::spawn(self.program.path(), &request, share, &self.options.state);
        let mount = mount.map_err(|error| Status::internal(format!("cannot run {}: {error}", self.program.path().display())))?;
        mounts.insert(request.volume_id, mount.clone());
        Ok(mount)
    }

    async fn inspect(&self, request: wire::Target) -> Result<wire::State> {
        let volume = self.volumes.lock(&request.volume_id).await;
        let Some(mount) = self.find(&request.volume_id) else { return Ok(wire::State::default()) };
        drop(volume);
        Ok(wire::State { is_running: true, problem: mount.problem().await.unwrap_or_default() })
    }

    async fn stop(&self, request: wire::Target) -> Result<csi::Empty> {
        let _volume = self.volumes.lock(&request.volume_id).await;
        if let Some(mount) = self.find(&request.volume_id) {
            mount.sync().await?;
            mount.end().await;
        }
        Ok(csi::Empty {})
    }

    /// A mount that cannot restart keeps serving, and the next call tries it again.
    async fn upgrade(&self) -> Result<csi::Empty> {
        if self.program.accept_offer().await.map_err(|error| Status::failed_precondition(format!("{error:#}")))? {
            self.running().iter().for_each(|mount| mount.is_outdated.store(true, Ordering::Relaxed));
        }
        let mut outcome = Ok(csi::Empty {});
        for mount in self.running() {
            let _volume = self.volumes.lock(&mount.volume_id).await;
            if mount.is_running() && mount.is_outdated.load(Ordering::Relaxed) {
                match self.program.restart(&mount.point).await {
                    Ok(()) => {
                        mount.is_outdated.store(false, Ordering::Relaxed);
                        tracing::info!("{}: the mount runs the new program", mount.volume_id);
                    }
                    Err(error) => outcome = Err(Status::unavailable(format!("{}: {error:#}", mount.volume_id))),
                }
            }
        }
        outcome
    }

    fn find(&self, volume_id: &str) -> Option<Arc<Mount>> {
        self.mounts.lock().get(volume_id).filter(|mount| mount.is_running()).cloned()
    }

    fn running(&self) -> Vec<Arc<Mount>> {
        self.mounts.lock().values().filter(|mount| mount.is_running()).cloned().collect()
    }
}
