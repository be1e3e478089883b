//! The S3 gateway: its settings and its threads, each of which has a runtime and a ring.

mod tls;

use super::Backend;
use super::mount::added::Mounts;
use crate::node::LocalNode;
use crate::settings::GatewayOptions;
use crate::storage::ownership::ReturnToOwner;
use crate::storage::service_record::require_filesystem;
use crate::thread::Thread;
use anyhow::{Context, ensure};
use holdfast_fs_vfs::BehindMount;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::real;
use holdfast_objstore_client::Objects;
use holdfast_objstore_host::credentials::REGION;
use holdfast_objstore_s3::{AccessLog, Config, Console, Door, Keys, Metrics, ServerOptions, bind};
use nix::unistd::geteuid;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::sync::oneshot;

/// Open connections, at most.
const CONNECTIONS_MAX: usize = 4096;

/// As AWS has it.
const PART_BYTES_MIN: u64 = 5 << 20;

/// By default, there is at most one thread for this much of `--memory`. Each thread has its own allocator heap and ring.
const MEMORY_PER_THREAD: u64 = 64 << 20;

/// The socket and the files of a gateway. They outlive its restarts.
pub(crate) struct Plan {
    pub url: String,
    pub console_url: Option<String>,
    options: GatewayOptions,
    socket: TcpListener,
    console_socket: Option<TcpListener>,
    tls: Option<tls::Tls>,
    access_log: Option<AccessLog>,
}

/// Writes nothing. Returns the certificate.
pub(crate) fn check_files(options: &GatewayOptions, mount: Option<&Path>) -> anyhow::Result<Option<tls::Tls>> {
    let files = options.tls.iter().flat_map(|(certificate, key)| [certificate, key]);
    for file in files.chain(&options.access_log) {
        // A process that waits for its own mount cannot exit.
        ensure!(!mount.is_some_and(|point| is_below(file, point)), "{} is on this process's mount; choose another place", file.display());
    }
    options.tls.clone().map(|(certificate, key)| tls::Tls::load(certificate, key)).transpose()
}

pub(crate) fn open_access_log(path: &Path) -> anyhow::Result<AccessLog> {
    // A service starts without the disk of its log, and `status` warns.
    if require_filesystem(path).is_ok() {
        holdfast_objstore_host::volatile::refuse_missing_device(path)?;
        AccessLog::check(path).with_context(|| format!("user {} cannot open --access-log {}", geteuid(), path.display()))?;
    }
    Ok(AccessLog::start(path, require_filesystem)?)
}

impl Plan {
    /// A successor starts although its files are unusable, and uses them once they are repaired.
    pub fn new(address: SocketAddr, options: &GatewayOptions, mount: Option<&Path>, is_successor: bool) -> anyhow::Result<Plan> {
        let tls = match check_files(options, mount) {
            Err(_) if is_successor => options.tls.clone().map(|(certificate, key)| tls::Tls::awaiting(certificate, key)).transpose()?,
            checked => checked?,
        };
        let socket = TcpListener::bind(address).with_context(|| format!("cannot serve S3 on {address}"))?;
        let bind_console = |address| TcpListener::bind(address).with_context(|| format!("cannot serve the console on {address}"));
        let console_socket = options.console.map(bind_console).transpose()?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url_of = |socket: &TcpListener| socket.local_addr().map(|address| format!("{scheme}://{address}"));
        Ok(Plan {
            url: url_of(&socket)?,
            console_url: console_socket.as_ref().map(url_of).transpose()?,
            options: options.clone(),
            socket,
            console_socket,
            tls,
            access_log: None,
        })
    }

    /// `owner` is set if root works in another user's directories. The log's thread keeps the user that it starts with.
    pub fn start_access_log(&mut self, owner: Option<&ReturnToOwner>, is_successor: bool) -> anyhow::Result<()> {
        let Some(path) = &self.options.access_log else { return Ok(()) };
        let open = || if is_successor { Ok(AccessLog::start(path, require_filesystem)?) } else { open_access_log(path) };

        self.access_log = Some(owner.map_or_else(open, |owner| owner.writing(path, open))?);
        Ok(())
    }

    pub fn register_metrics(&self, registry: &mut prometheus_client::registry::Registry) {
        if let Some(tls) = &self.tls {
            let help = "When the gateway's certificate expires";
            registry.register("holdfast_s3_certificate_expiry_timestamp_seconds", help, tls.expiry_s.clone());
        }
    }

    fn threads(&self, memory: u64) -> usize {
        let cores = real::runtime::cores();
        self.options.threads.map_or(cores.min((memory / MEMORY_PER_THREAD) as usize), usize::from).max(1)
    }
}

fn is_below(file: &Path, directory: &Path) -> bool {
    let existing = Path::new(".").join(file).ancestors().find_map(|path| path.canonicalize().ok());
    existing.zip(directory.canonicalize().ok()).is_some_and(|(path, directory)| path.starts_with(directory))
}

pub(crate) struct Gateway {
    stop: oneshot::Sender<()>,
    /// Told when all is answered.
    over: oneshot::Receiver<()>,
    thread: JoinHandle<std::io::Result<()>>,
}

/// Starts serving; returns when requests are answered.
pub(crate) async fn start(
    plan: &Plan,
    keys: Keys,
    console: Arc<dyn Console>,
    metrics: Metrics,
    mounts: &Mounts,
    node: &Arc<LocalNode>,
) -> anyhow::Result<Gateway> {
    let (storage, node) = (&node.storage, node.clone());
    let (layout, shares, limits, osds) = (&storage.layout, storage.shares, storage.limits, &storage.osds);
    plan.tls.iter().for_each(|tls| osds.workers.add(&tls.worker));
    let expiry = plan.options.upload_expiry.map(|_| osds.workers.enter("s3-expiry", "uploads"));
    let Backend { meta: service, objects, config, .. } = mounts.backend.clone();
    let config = Config {
        region: REGION.into(),
        code: layout.code,
        owner: crate::owner(),
        connections_max: CONNECTIONS_MAX,
        unavailable_wait: config.unavailable_wait,
        part_bytes_min: PART_BYTES_MIN,
        level: layout.level.clone(),
    };
    let budget = Budget::new(shares.bodies);
    let (socket, threads) = (plan.socket.try_clone()?, plan.threads(shares.memory));
    let console_socket = plan.console_socket.as_ref().map(TcpListener::try_clone).transpose()?;
    let workers = futures::future::try_join_all((1..threads).map(|_| Thread::start("s3"))).await?;
    let options = ServerOptions {
        keys,
        tls: plan.tls.as_ref().map(|tls| tls.config.clone()),
        access_log: plan.access_log.clone(),
        domains: plan.options.domains.clone(),
        trusted_proxies: plan.options.trusted_proxies.clone(),
        upload_expiry: plan.options.upload_expiry,
        workers: workers.iter().map(|worker| worker.handle.clone()).collect(),
    };
    let objects: Arc<dyn Objects> = Arc::new(BehindMount { objects, limit: limits.for_requests() });
    let (stop, stopped) = oneshot::channel();
    let (tell, told) = oneshot::channel();
    let (end, over) = oneshot::channel();
    let thread = real::runtime::spawn_thread("s3", move || async move {
        let opened = async {
            let mut server = bind(socket)?;
            if let Some(socket) = console_socket {
                server = server.with_console(socket, console)?;
            }
            let door = Door::open(service, objects, budget, config, metrics).await?;
            let mode = node.mode.clone();
            door.track_default_code(move || mode.code());
            door.track_operator_settings(node);
            if let Some(worker) = expiry {
                door.report_expiry(move |swept| swept.map_or_else(|why| worker.fail(why), |aborted| worker.advance(aborted)));
            }
            door.start_hashing_threads(threads)?;
            anyhow::Ok((server, door))
        };
        match opened.await {
            Err(e) => drop(tell.send(Err(e))),
            Ok((server, door)) => {
                if tell.send(Ok(())).is_ok() {
                    server.serve(door, options, Box::pin(async { drop(stopped.await) })).await;
                }
            }
        }
        futures::future::join_all(workers.into_iter().map(Thread::stop)).await;
        drop(end);
    })?;
    told.await.context("the S3 thread ended early")??;
    Ok(Gateway { stop, over, thread })
}

impl Gateway {
    /// Refuses new requests, lets those in flight end.
    pub async fn stop(self) -> anyhow::Result<()> {
        drop(self.stop);
        let _ = self.over.await;
        match real::runtime::part(self.thread).await {
            Some(ended) => Ok(ended.map_err(|_| anyhow::anyhow!("the S3 thread panicked"))??),
            None => Ok(()),
        }
    }
}
