//! A `holdfast mount` process: one bucket of a networked cluster, without local storage.

use crate::admin::activity::{self, Activity, Parts};
use crate::admin::control::{Control, process_status};
use crate::admin::metrics;
use crate::admin::monitor::{self, Monitor};
use crate::admin::slow;
use crate::admin::{page, server};
use crate::api;
use crate::frontends::Backend;
use crate::frontends::mount::archives::{self, ArchiveDirectory};
use crate::frontends::mount::restart::{self, Inherited};
use crate::frontends::mount::{self, Mount, stopped};
use crate::node::rates::History;
use crate::node::status::document::Space;
use crate::node::{join, status};
use crate::settings::{CacheOptions, DiskKeyOptions, Limits, LossOptions, Shares, StoreOptions};
use crate::storage::encryption::Encryption;
use crate::storage::{self, cache, migrate, service_record, store};
use crate::supervision::Supervisor;
use crate::thread::{Helpers, Thread};
use anyhow::{Context, bail, ensure};
use holdfast_fs_fuse::WindDown;
use holdfast_fs_node::{Client, ClientDeps, Condition, Health, Verdict};
use holdfast_meta_client::{MetaResult, MetaService, NoEvents};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_client::Config;
use holdfast_objstore_proto::cluster::{TokenEntry, TokenId};
use holdfast_objstore_rpc::Peer;
use holdfast_objstore_rpc::tls::TlsNetwork;
use holdfast_objstore_rpc::token::{Kind, Token};
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use std::future::ready;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const DRAIN_BEFORE_EXPIRY_NS: u64 = 30_000_000_000;
/// Before the drain, writes are synchronous for this many times its length. A fast writer's backlog is stored meanwhile.
const SYNCED_PER_DRAIN: u64 = 2;
/// A service tries to reach a node for this long, which is the time that `holdfast.target` waits at boot.
const SERVICE_PATIENCE: Duration = Duration::from_secs(90);

pub struct Options {
    /// At least one address.
    pub nodes: Vec<String>,
    pub bucket: String,
    pub point: PathBuf,
    /// `None`: the environment has the token.
    pub token_file: Option<PathBuf>,
    pub options: Vec<String>,
    pub memory: u64,
    pub metrics: Option<SocketAddr>,
    pub store: StoreOptions,
    pub limits: Limits,
    pub loss: LossOptions,
    pub cache: Option<CacheOptions>,
    pub disk_keys: DiskKeyOptions,
    /// Replaces the source in the mount table.
    pub label: Option<String>,
}

fn client_token(file: Option<&std::path::Path>) -> anyhow::Result<Token> {
    join::read_token(file, Kind::Client).and_then(|token| token.context("a remote mount needs --token-file")).map_err(invalid)
}

/// Marks a mistake in the settings, which a later attempt would meet again.
fn invalid(error: anyhow::Error) -> anyhow::Error {
    api::Kind::Invalid.of(error)
}

/// `holdfast mount --check`: the refusals that need no session.
pub async fn check(options: Options) -> anyhow::Result<()> {
    let token = client_token(options.token_file.as_deref())?;
    mount::check_timeout(&mount::options(&options.options, &options.point)?, options.limits.timeout)?;
    cache::check(options.cache.as_ref(), Some(&options.point))?;
    Encryption::new(&options.disk_keys, false)?;
    super::usable_mount_point(&options.point)?;
    join::enroll(&options.nodes, &token, None).await.map(drop).context("cannot mount")
}

/// The trial before a planned restart. It runs beside the serving process.
pub async fn check_restart(options: Options) -> anyhow::Result<()> {
    mount::check_timeout(&mount::options(&options.options, &options.point)?, options.limits.timeout)?;
    store::check_files(&options.store)?;

    // A mount that does not answer is no reason to keep its process.
    let status = async { crate::admin::client::Client::by_data(&options.point).await?.status().await };
    status.await.map_or(Ok(()), |status| migrate::refuse_cluster(status["format_level"].as_u64()))
}

/// An authenticated client that has not mounted yet.
pub struct Connection {
    plan: mount::Plan,
    /// It replaces the plan.
    inherited: Option<Inherited>,
    backend: Backend,
    client: Arc<Client>,
    cluster: u128,
    memory: u64,
    registry: Registry,
    monitor: Arc<Monitor>,
    data: Thread,
    token: Option<TokenEntry>,
    token_id: TokenId,
    encryption: Arc<Encryption>,
}

impl Connection {
    /// `report_wait` tells the service manager what the mount waits for.
    pub async fn open(options: Options, supervisor: Option<Arc<Supervisor>>, report_wait: fn(&str)) -> anyhow::Result<Connection> {
        let Options { mut nodes, loss, bucket, point, token_file, options, memory, metrics, store, limits, cache, disk_keys, label } =
            options;
        let (inherited, mut options) = (restart::inherited(supervisor.as_deref(), loss)?.pop(), mount::options(&options, &point)?);
        let bucket = inherited.as_ref().map_or(bucket, |mount| mount.plan.bucket.clone());
        let token = match inherited.as_ref().and_then(|mount| mount.plan.token.as_ref()) {
            Some(token) => Token::parse(token)?,
            None => client_token(token_file.as_deref())?,
        };

        if inherited.is_none() {
            holdfast_fs_fuse::check_mountpoint(&options)?;
            cache::check(cache.as_ref(), Some(&point)).map_err(invalid)?;
        }

        let encryption = Encryption::new(&disk_keys, inherited.is_some()).map_err(invalid)?;
        encryption.watch_store_key(&store);
        let cache = match inherited {
            None => cache::Plan::claim(cache, &encryption)?,
            Some(_) => cache.map(|options| cache::Plan::unclaimed(options, &encryption)),
        };

        let monitor = Monitor::start(monitor::bind(metrics)?)?;
        for address in inherited.iter().flat_map(|mount| &mount.legacy.addresses) {
            if !nodes.contains(address) {
                nodes.push(address.clone());
            }
        }

        let reach_backends = async || {
            let (identity, _, address) = join::enroll(&nodes, &token, None).await.context("cannot mount")?;
            let (store, cluster) = (store.clone(), token.cluster);
            anyhow::Ok((
                identity,
                tokio::task::spawn_blocking(move || store::open_for_mount(store, address, cluster, memory, limits)).await??,
            ))
        };

        let patience = if service_record::Record::of_process().is_some() { SERVICE_PATIENCE } else { Duration::ZERO };
        let deadline = tokio::time::Instant::now() + patience;
        let (identity, store) = loop {
            match reach_backends().await {
                Err(why) if inherited.iter().any(|mount| mount.legacy.follows_crash()) => tracing::warn!("{why:#}; trying again"),
                Err(why) if inherited.is_none() && why.is::<join::Unanswered>() && tokio::time::Instant::now() < deadline => {
                    tracing::warn!("{why:#}; trying again");
                    report_wait(&format!("waiting for a node: {}", why.root_cause()));
                }
                reached => break reached?,
            }
            tokio::time::sleep(super::restart::RETRY_PAUSE).await;
        };

        let (network, shares, mut registry) = (TlsNetwork::new(&identity)?, Shares::of(memory), Registry::with_prefix("holdfast"));
        network.start_threads(holdfast_objstore_base::real::runtime::other_cores()).await?;
        network.metrics().register(&mut registry);
        store.iter().for_each(|store| store.metrics().register(&mut registry));

        // Commas separate mount options, so the mount table shows only the first address.
        let (budget, source) = (Budget::new(shares.files), format!("{}/{bucket}", nodes[0]));
        tokio::spawn(holdfast_objstore_base::buf::tend_spares(budget.clone()));
        let is_scoped = matches!(identity.peer, Peer::Scoped(_));
        let objects = Config { may_list: !is_scoped, may_idle: true, parity: options.parity, ..Config::networked() };
        let objects = store::objects_config(objects, store.as_ref(), shares, limits);
        let deps = ClientDeps {
            seeds: nodes,
            network,
            clock: Arc::new(RealClock),
            budget: budget.clone(),
            objects,
            seed: storage::random_u128() as u64,
        };

        let helpers = Arc::new(Helpers::default());
        let data = Thread::serving("data", helpers.load.clone()).await?;
        let client = data.handle.spawn(Client::connect(deps)).await?.context("cannot mount")?;
        client.remote_meta().set_host(&crate::hostname().unwrap_or_default());
        client.objects().metrics().register(&mut registry);

        if let Some(cache) = cache {
            cache.start(token.cluster, memory, &budget, store.as_ref(), &client.objects()).await?.register(&mut registry);
        }
        metrics::register_release(&mut registry);

        let create_hint = format!("create it on a node: holdfast bucket create {}", shell_word(&bucket));
        let mut config = store::vfs_config(store.as_ref(), shares, limits);
        config.is_scoped = is_scoped;

        // Nodes serve a scoped token only with a map that has it.
        let entry = client.map().tokens.get(&token.id).cloned();
        let is_too_late = entry.as_ref().and_then(last_moments).is_some_and(|moments| moments.contains(&RealClock.wall_ns()));
        ensure!(
            !is_too_late,
            api::Kind::Denied.because("the token is about to expire; create another with holdfast token create --client")
        );
        if let Some(scope) = entry.as_ref().and_then(TokenEntry::scope) {
            if scope.buckets.is_some() {
                let names = data.handle.spawn(visible_buckets(client.meta())).await?.context("cannot list the token's buckets")?;
                let allowed = if names.is_empty() { "no bucket that still exists".into() } else { names.join(", ") };
                let refusal = format!("the token does not allow the bucket {bucket}; it allows {allowed}");
                ensure!(names.contains(&bucket), api::Kind::Denied.because(refusal));
            }
            options.read_only |= scope.read_only;
        }
        options.root_squash = entry.as_ref().is_some_and(TokenEntry::squashes_root);
        let plan = mount::Plan { id: 0, cluster: token.cluster, options, bucket, source, label, create_hint, token: Some(token.encode()) };
        let (meta, objects, cluster) = (client.meta(), client.objects(), Some(client.clone()));
        let backend = Backend {
            meta,
            objects,
            budget,
            config,
            cluster,
            data: data.handle.clone(),
            helpers,
            store,
            fuse: Default::default(),
            supervisor,
            recovery: stopped::Recovery::new(loss),
            archives: Some(ArchiveDirectory::new(token.cluster, Some(token.id), encryption.clone())),
        };
        backend.register_latencies(&mut registry);
        Ok(Connection {
            plan,
            inherited,
            backend,
            client,
            cluster: token.cluster,
            memory,
            registry,
            monitor,
            data,
            token: entry,
            token_id: token.id,
            encryption,
        })
    }

    pub async fn mount(self) -> anyhow::Result<RemoteMount> {
        let Connection { plan, inherited, backend, client, cluster, memory, mut registry, monitor, data, token, token_id, encryption } =
            self;
        let server = match inherited {
            Some(stopped) if stopped.is_replaced => mount::Server::replace(stopped, &backend).await?,
            Some(inherited) => restart::resume(vec![inherited], &backend).await?.remove(0).1,
            None => mount::Server::start(plan, &backend).await?,
        };

        let mount = server.mount.clone();
        mount.vfs.metrics().register(&mut registry);
        let point = mount.canonical_point.clone();
        let control = Arc::new(MountControl {
            mount,
            client: client.clone(),
            cluster,
            memory,
            registry,
            backend: backend.clone(),
            token_id,
            encryption,
        });

        let observed = control.clone();
        tokio::spawn(async move { slow::log_slow_operations(observed.parts()).await });
        let (measured, history) = (control.clone(), Arc::new(History::default()));
        monitor.attach(control.clone(), page::Source::Mount(history.clone()));
        tokio::spawn(async move { activity::record_rates(measured.parts(), measured.mount.vfs.metrics(), &history).await });

        monitor.set_serving(true);
        tokio::spawn(server::serve_mount(&point, control));
        Ok(RemoteMount { server, backend, client, monitor, token, token_id, _data: data })
    }
}

fn describe_limits(token: &TokenEntry) -> Vec<String> {
    let read_only = token.scope().is_some_and(|scope| scope.read_only).then(|| "read-only: the token allows no changes".to_string());
    let expiry = token.expires_ns.map(|end| match end.saturating_sub(RealClock.wall_ns()).div_ceil(60_000_000_000) {
        minutes @ ..=2880 => format!("token: expires in {minutes} min, which ends this mount"),
        minutes => format!("token: expires in {} days, which ends this mount", minutes.div_ceil(1440)),
    });
    let root_squash = token.squashes_root().then(|| "root squash: the token allows no changes by root".to_string());
    read_only.into_iter().chain(root_squash).chain(expiry).collect()
}

/// The wall-clock time before the token's expiry that a mount has for writing back its data.
fn last_moments(token: &TokenEntry) -> Option<std::ops::Range<u64>> {
    let end_ns = token.expires_ns?;
    Some(end_ns - (end_ns.saturating_sub(token.created_ns) / 10).min(DRAIN_BEFORE_EXPIRY_NS)..end_ns)
}

/// Completes while the token is still valid, once the mount accepts no more changes.
async fn wind_down_before_expiry(token: Option<&TokenEntry>, wind_down: WindDown) {
    // The leader has accepted the token, so a clock that shows a later time is probably wrong.
    let moments = token.and_then(last_moments).filter(|moments| RealClock.wall_ns() < moments.start);
    let Some(moments) = moments else { return std::future::pending().await };
    sleep_until_wall(moments.start.saturating_sub(SYNCED_PER_DRAIN * (moments.end - moments.start))).await;
    tracing::warn!("the token expires soon: each write now waits until it is durable");
    wind_down.sync_writes();
    sleep_until_wall(moments.start).await;
    wind_down.refuse_changes();
}

/// A timer does not count the time in which the machine is suspended.
async fn sleep_until_wall(wall_ns: u64) {
    while let Some(left_ns) = wall_ns.checked_sub(RealClock.wall_ns()) {
        tokio::time::sleep(Duration::from_nanos(left_ns.min(1_000_000_000))).await;
    }
}

pub struct RemoteMount {
    server: mount::Server,
    backend: Backend,
    client: Arc<Client>,
    monitor: Arc<Monitor>,
    token: Option<TokenEntry>,
    token_id: TokenId,
    _data: Thread,
}

impl RemoteMount {
    pub fn startup_report(&self) -> Vec<String> {
        self.monitor
            .startup_line()
            .into_iter()
            .chain(cache::startup_line(&self.client.objects()))
            .chain(self.server.mount.startup_report())
            .chain(self.token.iter().flat_map(describe_limits))
            .collect()
    }

    /// Like [`Self::ended`]. The process exits here once it has handed the mount over.
    pub async fn serve_until_restart(&mut self) -> anyhow::Result<()> {
        let Some(supervisor) = self.backend.supervisor.clone() else { return self.ended().await };
        supervisor.ready();
        loop {
            tokio::select! {
                outcome = self.ended() => return outcome,
                () = supervisor.restart_requested() => {}
            }
            let sealed = async {
                restart::check_backends(&self.backend).await?;
                restart::seal(vec![self.server.mount.clone()], &self.backend).await
            };
            match sealed.await {
                Ok(()) => {
                    supervisor.handed_over();
                    std::process::exit(0)
                }
                Err(why) => supervisor.refuse(&why),
            }
        }
    }

    /// Completes after an unmount from outside, or with an error when the token is revoked, expires or loses the bucket.
    async fn ended(&mut self) -> anyhow::Result<()> {
        let label = self.token.as_ref().filter(|token| !token.name.is_empty()).map_or(String::new(), |token| format!(", {}", token.name));
        let (token, wind_down) = (format!("token {}{label}", self.token_id.0), self.server.wind_down.clone());
        let bucket = self.server.mount.vfs.bucket().id;
        tokio::select! {
            outcome = self.server.ended() => outcome,
            () = self.client.lost_bucket(self.token_id, bucket) => bail!("the bucket was removed from this client's token ({token})"),
            why = self.backend.recovery.exit_due() => bail!("{why}"),
            why = self.client.expelled() => bail!("{why} ({token})"),
            () = wind_down_before_expiry(self.token.as_ref(), wind_down) => {
                bail!("this client's token is about to expire ({token}); create another with holdfast token create --client")
            }
        }
    }

    /// For use beside [`Self::stop`].
    pub fn watch_stop(&self) -> mount::Stopping {
        mount::Stopping::of(std::slice::from_ref(&self.server.mount))
    }

    pub async fn stop(self) -> anyhow::Result<()> {
        self.backend.supervisor.iter().for_each(|link| link.stopping());
        self.monitor.set_serving(false);
        let stopped = self.server.stop().await;
        cache::drain(&self.client.objects()).await;
        self.client.stop();
        stopped
    }
}

struct MountControl {
    mount: Mount,
    client: Arc<Client>,
    cluster: u128,
    memory: u64,
    registry: Registry,
    backend: Backend,
    token_id: TokenId,
    encryption: Arc<Encryption>,
}

impl Control for MountControl {
    fn status(&self) -> BoxFuture<'_, Value> {
        let mount = self.mount.clone().located();
        let mut document = process_status(self.cluster, self.memory, std::slice::from_ref(&mount));
        status::merge(&mut document, json!({ "bucket": self.mount.bucket, "connected": self.has_leader() }));
        document["supervisor"] = json!(self.backend.supervisor.as_ref().and_then(|link| link.status()));
        document["format_level"] = self.client.level().get().0.into();

        Box::pin(async move {
            let (map, leader, objects) = (self.client.map(), self.client.leader(), self.client.objects());
            let health = self.client.health().await;
            let reasons = Vec::from_iter(match health {
                None if self.has_leader() => Some("the leader did not tell the health; run `holdfast status` on a node".into()),
                None | Some(Health::Ok) => None,
                Some(_) => Some("`holdfast status` on a node gives the reasons".into()),
            });
            let mut verdict = Verdict { health: health.unwrap_or_default(), reasons, ..Verdict::default() }.completed();
            let refusal = self.client.refusal().map(|why| format!("; {why}")).unwrap_or_default();
            verdict.add("", (!self.has_leader()).then(|| Condition::NoLeader(format!(" this mount{refusal}"))));
            store::add_status(&mut document, &mut verdict, self.backend.store.as_ref()).await;
            cache::add_status(&mut document, &mut verdict, &objects);
            verdict.add("", self.encryption.conditions(None).await);
            verdict.add("", service_record::conditions());
            document["archives"] = archives::status(&self.backend, std::slice::from_ref(&mount)).await;
            status::merge(&mut document, json!(verdict));

            let (space, leader) = (Space::usable(&objects, self.mount.vfs.bucket().code), leader.and_then(|id| map.nodes.get(&id)));
            let fields = json!({
                "health": if health.is_none() && verdict.health == Health::Ok { "unknown" } else { verdict.health.name() },
                "space": { "usable_total": space.usable_total, "usable_used": space.usable_used, "usable_free": space.usable_free,
                           "unreachable_osds": space.unreachable_osds },
                "leader_host": leader.map(|node| &node.host),
                "leader_address": leader.map(|node| &node.address),
                "token": map.tokens.get(&self.token_id).map(|token| json!({ "id": self.token_id, "name": token.name, "expires_ns": token.expires_ns })),
            });
            status::merge(&mut document, fields);
            if map.tokens.get(&self.token_id).is_some_and(TokenEntry::squashes_root) {
                document["token"]["root_squash"] = true.into();
            }
            stopped::add_status(&mut document, std::slice::from_ref(&mount));
            document
        })
    }

    fn failure(&self) -> Option<String> {
        // Anybody may read this, so it names no files.
        self.mount.vfs.is_stopped().then(|| format!("the mount {}", stopped::NOTICE))
    }

    fn has_leader(&self) -> bool {
        self.client.reaches_leader()
    }

    fn mounts(&self) -> Vec<Mount> {
        vec![self.mount.clone()]
    }

    fn parts(&self) -> Parts<'_> {
        Parts { backend: &self.backend, node: None }
    }

    fn activity(&self) -> Activity {
        self.parts().activity(self.mount.vfs.metrics())
    }

    fn metrics(&self) -> BoxFuture<'_, String> {
        Box::pin(ready(metrics::encode([&self.registry])))
    }
}

/// The present names of a token's buckets. The token itself lists those that they had when it was made.
async fn visible_buckets(service: Arc<dyn MetaService>) -> MetaResult<Vec<String>> {
    let meta = service.connect("mount", false, Arc::new(NoEvents)).await?;
    let buckets = meta.buckets().await;
    meta.close_session().await;
    Ok(buckets?.iter().map(|bucket| String::from_utf8_lossy(&bucket.name).into()).collect())
}
