//! A `holdfast up` process from the main thread: storage, then the admin socket, then the frontends. Shutdown runs in reverse.

use crate::admin::{server, socket};
use crate::data::{self, Data, Running};
use crate::gateway::{self, Gateway};
use crate::health::health;
use crate::keys::Keyring;
use crate::member::Member;
use crate::monitor::Monitor;
use crate::startup::{Claimed, Options, Prepared};
use crate::{control, etcd, mount};
use anyhow::{Context, bail};
use holdfast_fs_fuse::MountOptions;
use holdfast_fs_node::{Error, ensure_home};
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::credentials::Credentials;
use holdfast_objstore_proto::cluster::MapVersion;
use holdfast_objstore_s3::Metrics;
use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The interval of the checks for hung OSDs and for changed S3 keys.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const WAITING_NOTICE_INTERVAL: Duration = Duration::from_secs(10);
/// A member's gateway may wait for a leader to close its session. The session expires by itself.
const GATEWAY_STOP_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Process {
    data: Data,
    monitor: Arc<Monitor>,
    /// The directory of the admin socket.
    home: PathBuf,
    /// The mount options and the bucket, until they are mounted.
    to_mount: Option<(MountOptions, String)>,
    mount: Option<mount::Server>,
    s3: S3,
    tasks: JoinSet<anyhow::Result<()>>,
}

impl Process {
    /// Opens the local storage.
    pub async fn open(options: Options, prepared: Prepared, claimed: Claimed, disk: RealDisk) -> anyhow::Result<Process> {
        let (Options { bucket, memory, accept_stale, limits, .. }, Claimed { locks, keys, sealing, member, external_log }) =
            (options, claimed);
        let (monitor, home) = (Monitor::start(prepared.metrics)?, prepared.layout.home().to_path_buf());
        let main = tokio::runtime::Handle::current();
        let data = data::start(data::Plan {
            layout: prepared.layout,
            external_log,
            member,
            store: prepared.store.map(|plan| plan.store),
            disk: Arc::new(disk),
            locks,
            memory,
            accept_stale,
            limits,
            main,
        })
        .await?;
        let keyring = Arc::new(Keyring::new(data.running.clone(), sealing));
        let s3 = S3 { plan: prepared.s3, keys, keyring, metrics: Metrics::default(), gateway: None };
        let to_mount = prepared.mount.map(|options| (options, bucket));
        let mut tasks = JoinSet::new();
        tasks.spawn(watch_osds(data.running.clone()));
        Ok(Process { data, monitor, home, to_mount, mount: None, s3, tasks })
    }

    /// Lines for the user about the opened storage.
    pub fn startup_report(&self) -> Vec<String> {
        let r = &self.data.running;
        let health = if r.single().is_some() { health(r, &r.metadata_status()).0 } else { "degraded" };
        let rebuilt = r.rebuilt.iter().map(|said| format!("rebuilt: {said}"));
        let losses = r.losses().into_iter().map(|loss| format!("{health}: {}", loss.why));
        rebuilt
            .chain(losses)
            .chain(r.member().map(|member| format!("cluster: {}", member.address)))
            .chain(self.monitor.startup_line())
            .collect()
    }

    fn serve_admin(&mut self) -> anyhow::Result<()> {
        let (r, home) = (&self.data.running, self.home.display());
        let listener = socket::bind(&self.home).with_context(|| format!("cannot create the admin socket in {home}"))?;
        let by_name = socket::bind_by_name(&socket::node_name(&format!("{:032x}", r.layout.cluster), r.layout.node()));
        let by_name = by_name.inspect_err(|e| tracing::warn!("admin commands will not reach this process if {home} is lost: {e}")).ok();
        let control = Arc::new(control::Cluster::new(r.clone(), self.s3.keyring.clone()));
        self.monitor.attach(control.clone());
        self.tasks.spawn(server::serve(Some(listener), by_name, control));
        Ok(())
    }

    /// Waits without limit until a leader counts this node as up. A single process does not wait. Cancel-safe.
    pub async fn wait_for_cluster(&mut self) -> anyhow::Result<()> {
        let running = self.data.running.clone();
        let Some(member) = running.member() else { return Ok(()) };
        // `status` must answer while the quorum is missing.
        self.serve_admin()?;
        self.s3.keys = tokio::select! {
            why = member.removed() => bail!("{why}"),
            why = running.witness.refused() => bail!("{why}"),
            why = etcd::log_stopped(&running) => bail!("{why}"),
            keys = meet_leader(&running, member, &self.s3.keys) => keys?,
        };
        Ok(())
    }

    /// Starts the mount and the gateway. Returns lines for the user.
    pub async fn start_frontends(&mut self) -> anyhow::Result<Vec<String>> {
        let r = self.data.running.clone();
        if let Some((options, bucket)) = self.to_mount.take() {
            let server = self.mount.insert(mount::Server::start(mount::Plan::local(&r, options, bucket), &r.data).await?);
            r.mount.get_or_init(|| server.mount.clone());
        }
        if self.s3.plan.is_some() {
            self.s3.metrics.register(&mut r.registry.lock());
            self.s3.start(&r).await?;
        }
        if r.single().is_some() {
            self.serve_admin()?;
        }
        self.monitor.set_serving(true);
        Ok(r.s3
            .get()
            .map(|url| format!("s3: {url}"))
            .into_iter()
            .chain(r.mount.get().into_iter().flat_map(mount::Mount::startup_report))
            .collect())
    }

    pub fn mount_points(&self) -> Vec<PathBuf> {
        self.data.running.mounts().into_iter().filter(|mount| mount.vfs.is_mounted()).map(|mount| mount.point).collect()
    }

    /// Completes when the process has nothing left to serve, or has failed.
    pub async fn ended(&mut self) -> anyhow::Result<()> {
        let r = &self.data.running;
        let unmounted = async {
            if let Some(mount) = &mut self.mount {
                mount.ended().await?;
                let has_other_users = r.member().is_some() || !r.added_mounts.list().is_empty();
                let Some(rest) = r.s3.get().map(|_| "S3").or(has_other_users.then_some("the cluster")) else { return Ok(()) };
                tracing::warn!("the filesystem was unmounted externally; {rest} is served until this process is stopped");
            }
            pending().await
        };
        let removed = async {
            let Some(member) = r.member() else { return pending().await };
            tokio::select! {
                why = member.removed() => tracing::warn!("{why}"),
                () = self.s3.track_keys(r, member) => {}
            }
        };
        tokio::select! {
            why = r.witness.refused() => bail!("{why}"),
            why = etcd::log_stopped(r) => bail!("{why}"),
            outcome = unmounted => outcome,
            () = removed => Ok(()),
            () = self.data.died() => bail!("the data thread ended"),
        }
    }

    /// Drains the frontends, then closes the storage. Every step runs even if an earlier one failed.
    pub async fn stop(self) -> anyhow::Result<()> {
        let running = self.data.running.clone();
        etcd::explain_shutdown(&running, self.drain_and_close()).await
    }

    async fn drain_and_close(mut self) -> anyhow::Result<()> {
        self.monitor.set_serving(false);
        // This also keeps the directories locked until the socket is gone.
        let running = self.data.running.clone();
        self.s3.plan = None;
        let mut steps = vec![self.s3.stop(&running).await];
        steps.push(running.added_mounts.stop().await);
        if let Some(mount) = self.mount {
            steps.push(mount.stop(running.member().map(|member| member.node.client().clone())).await);
        }
        // Nothing is left to write, so no hung OSD is worth waiting for.
        let osds = running.osds.clone();
        self.tasks.spawn(async move {
            loop {
                sleep(POLL_INTERVAL).await;
                osds.look(true);
            }
        });
        steps.push(self.data.stop().await);
        socket::remove(&self.home);
        crate::all_of(steps)
    }
}

/// Gives up hung OSDs. It runs on the main thread, where no disk call holds it up.
async fn watch_osds(r: Arc<Running>) -> anyhow::Result<()> {
    loop {
        sleep(POLL_INTERVAL).await;
        r.osds.look(r.member().is_some_and(|member| member.map().osds.values().any(|osd| osd.node != r.layout.node())));
    }
}

/// The steps of a member's startup that need a leader. Returns the cluster's S3 keys.
async fn meet_leader(r: &Running, member: &Member, local_keys: &Credentials) -> anyhow::Result<Credentials> {
    let no_leader =
        if r.layout.backends.etcd.is_some() { etcd::NO_LEADER } else { "no leader answers; a majority of the voters must be running" };
    let attempt = async || {
        let ready = timeout(WAITING_NOTICE_INTERVAL, member.node.ready()).await;
        ready.map_err(|_| Error::Unavailable(no_leader.into()))??;
        if !r.layout.is_replicated() {
            ensure_home(&*r.meta(), r.code(), crate::owner()).await.map_err(|e| Error::Unavailable(e.to_string()))?;
        }
        member.publish_edited_keys(local_keys).await?;
        member.current_keys().await
    };
    loop {
        match attempt().await {
            Err(e) if e.is::<Error>() => tracing::warn!("waiting for the cluster: {e}"),
            outcome => return outcome,
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The S3 keys and the gateway that uses them.
struct S3 {
    plan: Option<gateway::Plan>,
    keyring: Arc<Keyring>,
    keys: Credentials,
    metrics: Metrics,
    gateway: Option<Gateway>,
}

impl S3 {
    async fn start(&mut self, r: &Arc<Running>) -> anyhow::Result<()> {
        if let Some(plan) = self.plan.as_ref().filter(|_| self.gateway.is_none()) {
            self.gateway = Some(gateway::start(plan, self.keys.clone(), self.keyring.clone(), self.metrics.clone(), r).await?);
            r.s3.get_or_init(|| plan.url.clone());
        }
        Ok(())
    }

    async fn stop(&mut self, r: &Running) -> anyhow::Result<()> {
        match self.gateway.take() {
            Some(gateway) if r.single().is_some() => gateway.stop().await,
            Some(gateway) => timeout(GATEWAY_STOP_TIMEOUT, gateway.stop()).await.unwrap_or(Ok(())),
            None => Ok(()),
        }
    }

    /// Restarts the gateway on its open socket whenever the cluster's keys change. Never returns.
    async fn track_keys(&mut self, r: &Arc<Running>, member: &Member) {
        let mut checked = MapVersion::default();
        loop {
            sleep(POLL_INTERVAL).await;
            let version = member.map().version;
            if version != checked {
                match self.update_keys(r, member).await {
                    Ok(()) => checked = version,
                    Err(e) => tracing::warn!("cannot update the S3 keys: {e:#}"),
                }
            }
        }
    }

    async fn update_keys(&mut self, r: &Arc<Running>, member: &Member) -> anyhow::Result<()> {
        let keys = member.current_keys().await?;
        if keys != self.keys {
            self.keys = keys;
            self.stop(r).await?;
        }
        self.start(r).await
    }
}
