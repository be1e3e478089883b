//! A `holdfast up` process from the main thread. `run` lists the steps of the startup, and `Process::stop` undoes them.

mod buckets;
mod check;
mod recovery;
pub mod remote;
mod restart;
mod startup;
mod waiting;

pub use check::{check, check_as_service, check_restart, usable_mount_point};
pub use startup::unmounted_disks;

use crate::admin::control::Control;
use crate::admin::monitor::{self, Monitor};
use crate::admin::{activity, cluster_port, console, control, methods, metrics, page, server, slow, socket};
use crate::frontends::gateway::{self, Gateway};
use crate::frontends::mount::added::Mounts;
use crate::frontends::{Backend, mount};
use crate::node::data::Data;
use crate::node::keys::Keyring;
use crate::node::member::Member;
use crate::node::single;
use crate::node::{LocalNode, Mode};
use crate::settings::{LossOptions, Options, Shares, secrets};
use crate::sign_in::SignIn;
use crate::storage::encryption::Encryption;
use crate::storage::ownership;
use crate::storage::rotation::KeyFile;
use crate::storage::sealing::SealingKeys;
use crate::storage::service_record::{Paths, Record};
use crate::storage::{LogOptions, Storage, cache, etcd, sealing, store};
use crate::supervision::Supervisor;
use anyhow::{Context, bail};
use holdfast_fs_node::{Error, ensure_home};
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::credentials::Credentials;
use holdfast_objstore_host::layout::Layout;
use holdfast_objstore_host::{open_files, osd};
use holdfast_objstore_proto::cluster::MapVersion;
use holdfast_objstore_s3::{Keys, Metrics};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The interval of the checks for hung OSDs and for changed S3 keys.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const WAITING_NOTICE_INTERVAL: Duration = Duration::from_secs(10);
/// A member's gateway may wait for a leader to close its session. The session expires by itself.
const GATEWAY_STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The terminal and the signals of a process.
pub trait Foreground: Sized {
    /// From this call on, a signal does not end the process by itself. It runs within a runtime.
    fn take_signals() -> std::io::Result<Self>;
    fn say(&self, line: &str);
    /// Tells the service manager what the startup waits for.
    fn report_wait(why: &str);
    /// Runs once nothing can refuse the settings any more. It may change the directory.
    fn protect_mount_point(point: &Path);
    /// Completes at a signal to stop.
    fn signalled(&mut self) -> impl Future<Output = ()>;
    /// Reports readiness and waits for a signal or for `ended`.
    fn serve(&mut self, ended: impl Future<Output = Outcome>) -> impl Future<Output = Outcome>;
    /// Runs `drain`, which a second interrupt cuts short. Returns the errors of `outcome` and `drain`.
    /// While `stopping` awaits space, it asks the service manager for more time.
    fn stop(
        &mut self,
        outcome: Outcome,
        mounts: &[PathBuf],
        stopping: mount::Stopping,
        drain: impl Future<Output = Outcome>,
    ) -> impl Future<Output = Outcome>;
}

type Outcome = anyhow::Result<()>;

/// Starts a process, serves until it is told to stop, and stops it. `confirm_format` is asked before block devices are formatted.
pub fn up<F: Foreground>(
    options: Options,
    supervisor: Option<Arc<Supervisor>>,
    confirm_format: impl FnOnce(&Layout) -> Outcome,
) -> Outcome {
    let mut opening = None;
    match (run::<F>(options, supervisor, confirm_format, &mut opening), opening) {
        (Err(error), Some(home)) => waiting::for_space::<F>(error, &home),
        (outcome, _) => outcome,
    }
}

/// `opening` is the directory with the metadata while existing storage is being opened.
fn run<F: Foreground>(
    mut options: Options,
    supervisor: Option<Arc<Supervisor>>,
    confirm_format: impl FnOnce(&Layout) -> Outcome,
    opening: &mut Option<PathBuf>,
) -> Outcome {
    // Nothing may touch an inherited mount before it is served.
    let inherited = mount::restart::inherited(supervisor.as_deref(), options.loss)?;
    options.mount.take_if(|_| inherited.iter().any(|mount| mount.plan.id == 0));
    let is_successor = supervisor.as_ref().is_some_and(|link| link.history.has_served);
    // That consent was for one startup.
    options.accept_stale &= !is_successor;
    options.recover &= !is_successor;
    options.rotate_to.take_if(|_| is_successor);
    // A killed process that hangs in its mount may still lock the directories.
    if let Some(point) = options.mount.as_deref().filter(|_| !is_successor) {
        holdfast_fs_fuse::abort_if_orphaned(point);
    }

    // 1. Check everything that can be refused. Only the access log is written.
    let record = Record::of_process();
    // The operator passes --accept-stale by hand while disks of the service are missing, and must not get a new cluster.
    let borrowed = options.accept_stale.then(Record::packaged);
    record.iter().chain(&borrowed).filter(|_| !is_successor).try_for_each(|record| record.require_a_disk(&options))?;
    open_files::require((options.dirs.len() + options.meta.len()) as u64)?;
    store::check_flags(&options)?;
    buckets::check(&options.new_buckets)?;
    cache::check(options.cache.as_ref().filter(|_| inherited.is_empty()), options.mount.as_deref())?;
    // A successor goes on without files that its predecessor could do without. `status` reports them.
    options
        .backups
        .iter()
        .filter(|_| !is_successor)
        .try_for_each(|backups| crate::admin::backups::check(backups, options.mount.as_deref()))?;
    let to_mount = options.mount.as_ref().map(|point| mount::options(&options.options, point)).transpose()?;
    to_mount.iter().try_for_each(|mount| mount::check_timeout(mount, options.limits.timeout))?;
    let sign_in = options.gateway.oidc_file.as_deref().map(|file| SignIn::start(file, is_successor)).transpose()?;
    let encryption = Encryption::new(&options.disk_keys, is_successor)?;
    encryption.watch_store_key(&options.store);
    let key_file = options.rotate_to.as_deref().map(KeyFile::read).transpose()?;
    // Root may start the node of a stopped service by hand, as for --accept-stale.
    let is_by_hand = record.is_none() && !is_successor;
    let may_mount = options.mount.is_some() || supervisor.is_some();
    if is_by_hand && !may_mount {
        ownership::enter_service(&options)?;
    }
    options.gateway.access_log.as_deref().filter(|_| is_by_hand).map(ownership::trusted_path).transpose()?;
    record.iter().filter(|_| !is_successor).try_for_each(|record| startup::require_database_disk(record, &options, &encryption))?;
    // `--recover` fills an empty directory, which the remaining steps open like any other.
    let recovery_report = recovery::Plan::examine(&options, &encryption, key_file.as_ref())?.map(recovery::Plan::run).transpose()?;
    let examined = waiting::until::<F, _>(|| {
        if let Some((homeless, network)) = startup::homeless(&options, &encryption)
            && let Err(why) = homeless.restore(&network.join, key_file.as_ref())?
        {
            return Ok(Err(why));
        }
        let disk = encryption.disk();
        let found = match startup::examine_as_service(record.as_ref(), &options, to_mount.as_ref(), &encryption, &disk) {
            Err(why) if inherited.iter().any(|mount| mount.legacy.follows_crash()) => return Ok(Err(format!("cannot start yet: {why:#}"))),
            found => found?,
        };
        startup::check_key_file(key_file.as_ref(), &found.0, found.2.as_ref(), found.3.as_ref(), &disk)?;
        Ok(crate::storage::lost_replica::obstacle(&found.0, &disk, key_file.as_ref())?.map_or(Ok((disk, found)), Err))
    })?;
    let Some((disk, (mut layout, mut store, etcd, mut candidate))) = examined else { return Ok(()) };
    let is_same = !layout.fresh && inherited.iter().all(|mount| mount.plan.cluster == layout.cluster);
    anyhow::ensure!(is_same || !is_successor, "the directories no longer hold the cluster that was running; nothing was changed");
    let metrics = monitor::bind(options.metrics)?;
    let mut s3 =
        options.s3.map(|address| gateway::Plan::new(address, &options.gateway, options.mount.as_deref(), is_successor)).transpose()?;
    let first = layout.fresh;
    // Root has opened the disks and the ports. The access log is the first file that it could create in another user's directory.
    let owner = (record.is_none() && !first).then(|| startup::enter_as_owner(&options, &layout, &disk, may_mount)).transpose()?.flatten();
    if is_by_hand {
        startup::check_watched_files(&options)?;
    }
    s3.iter_mut().try_for_each(|plan| plan.start_access_log(owner.as_ref(), is_successor))?;
    let preset_keys = if first { secrets::root_key()? } else { None };
    if first {
        unmounted_disks(&options).iter().for_each(|doubt| tracing::warn!("{doubt}"));
    }
    if first && layout.is_on_devices() {
        confirm_format(&layout)?;
    }

    // 2. A new node asks the cluster to admit it. This writes nothing, so it may be interrupted or refused.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    candidate.iter_mut().try_for_each(|candidate| runtime.block_on(candidate.join(&mut layout)))?;
    // A joining node has learnt the cluster's keys only now.
    startup::check_key_file(key_file.as_ref().filter(|_| first), &layout, etcd.as_ref(), candidate.as_ref(), &disk)?;

    // 3. Lock the directories, then format them or finish interrupted changes. A signal must not leave one half formatted.
    let mut foreground = runtime.block_on(async { F::take_signals() })?;
    let locks = startup::lock(&mut layout, &disk)?;
    *opening = (!first).then(|| layout.home().to_path_buf());
    let cache = match inherited.is_empty() {
        true => cache::Plan::claim(options.cache.clone(), &encryption)?,
        false => options.cache.clone().map(|options| cache::Plan::unclaimed(options, &encryption)),
    };
    etcd.iter().try_for_each(|plan| plan.claim(&layout, &disk))?;
    if first {
        startup::create(
            &mut layout,
            store.as_mut(),
            etcd.as_ref().and_then(|plan| plan.recovered.as_ref()),
            candidate.as_ref(),
            preset_keys,
            &disk,
        )?;
    }
    options.mount.iter().filter(|_| !is_successor).for_each(|point| F::protect_mount_point(point));
    if let Some(Err(error)) = record.map(|record| record.write(Some(format!("{:032x}", layout.cluster)), &Paths::of(&options))) {
        tracing::warn!("{error:#}");
    }
    store.iter().try_for_each(|store| store.settle_key(&layout, &disk))?;
    let keys = startup::load_credentials(&layout, &disk)?;
    secrets::warn_if_ignored(&keys);
    // Before any step that talks to other nodes.
    key_file.iter().try_for_each(|file| file.install(&layout, &disk, etcd.as_ref(), &keys))?;
    if !first {
        crate::storage::relocation::recover(&layout, &disk)?;
        crate::storage::lost_replica::replace(&mut layout, &disk)?;
        layout.mend(&disk)?;
        // Directories may have moved since the last run.
        layout.renew(&disk)?;
        osd::finish_forming(&layout, &disk)?;
    }
    let backups = options.backups.as_ref().map(|backups| std::path::absolute(&backups.dir)).transpose()?;
    let encryption_report = encryption.settle(&layout, &disk, backups, first || recovery_report.is_some());

    // 4. Load the node's identity and the sealing key, and give etcd what a recovery needs.
    let sealing = if layout.member.is_none() { sealing::recover(&layout, &disk, etcd.as_ref())? } else { None };
    let mut member = candidate.map(|candidate| candidate.into_plan(&mut layout, &disk, &keys)).transpose()?;
    member.iter_mut().for_each(|plan| plan.is_forced = key_file.as_ref().is_some_and(|file| file.forced));
    let stored = member.as_ref().and_then(|plan| plan.stored(&layout));
    let root_key_writer = etcd.as_ref().and_then(|plan| plan.root_key_writer(&layout, sealing.clone()));
    let external = etcd.map(|plan| plan.finish(&layout, &keys, sealing.clone(), stored)).transpose()?;
    let sealing = member.as_ref().map(|plan| plan.file.sealing.clone()).or(sealing);
    recovery_report.iter().flatten().for_each(|line| foreground.say(line));
    if first {
        foreground.say(&format!("credentials: {} (profile default)", layout.credentials().display()));
        foreground.say(&startup::layout_line(&layout));
    }
    encryption_report.iter().for_each(|line| foreground.say(line));
    key_file.iter().for_each(|file| foreground.say(&format!("keys: {}", file.sealing)));

    runtime.block_on(async {
        // 5. On the data thread, open the OSDs, then the metadata, then start the background work.
        let (monitor, main) = (Monitor::start(metrics)?, Handle::current());
        let shares = Shares { database_cache: options.meta_cache, ..Shares::of(options.memory) };
        let (limits, accept_stale) = (options.limits, options.accept_stale);
        // The sessions of a member outlive its process, and keep their files themselves.
        let keeps_orphans = !inherited.is_empty() && member.is_none();
        let for_status = sealing.clone();
        let data = Data::start(async move || {
            let mut registry = new_registry(&disk);
            let (late, mut storage) = Storage::open(layout, disk, encryption, locks, store.map(|plan| plan.store), shares, limits).await?;
            let log = LogOptions { external, accept_stale, keeps_orphans };
            let mode: Arc<dyn Mode> = match member {
                None => Arc::new(single::open(&mut storage, &log, &mut registry).await?),
                Some(plan) => Arc::new(Member::start(plan, &mut storage, &log, &mut registry, methods::answerer(main)).await?),
            };
            Ok(LocalNode::start(storage, mode, late, registry, for_status))
        });
        let s3 = S3 { plan: s3, metrics: Metrics::default(), gateway: None };
        let mut process = Process::new(data.await?, monitor, sealing, s3, supervisor.clone(), options.loss);
        *opening = None;
        if process.s3.plan.is_some() {
            process.data.node.sign_in.get_or_init(|| sign_in);
        }
        process.startup_report().iter().for_each(|line| foreground.say(line));

        // Whether a failure is one of a successor's startup.
        let mut is_succeeding = is_successor;
        let outcome = async {
            // 6. A member waits without limit until a leader counts it as up. `status` answers meanwhile.
            let node = process.data.node.clone();
            if let Some(member) = node.mode.member() {
                process.serve_admin()?;
                tokio::select! {
                    biased;
                    joined = process.wait_for_cluster::<F>(member, &keys) => joined?,
                    () = foreground.signalled() => return Ok(()),
                }
            } else {
                node.root.start(None, &keys).await?;
            }
            if let Some(writer) = root_key_writer {
                node.root.recovery.get_or_init(|| writer);
            }

            // 7. Start the disk cache, the backups, the mount and the gateway. The admin socket of a single process comes last.
            if let Some(cache) = cache {
                let Storage { layout, budget, store, .. } = &node.storage;
                let metrics = cache.start(layout.cluster, options.memory, budget, store.as_ref(), &node.mode.objects()).await?;
                metrics.register(node.registry.lock().sub_registry_with_prefix("holdfast"));
            }
            if let Some(backups) = options.backups {
                process.tasks.spawn(crate::admin::backups::run_schedule(node.clone(), backups));
            }
            process.resume_mounts(inherited).await?;
            if let Some(later) = buckets::create(node.clone(), options.new_buckets).await {
                process.tasks.spawn(later);
            }
            if let Some(mount) = to_mount {
                process.mount = Some(process.control.mounts.start_first(mount, options.bucket).await?);
            }
            process.start_gateway().await?;
            if node.mode.member().is_none() {
                process.serve_admin()?;
            }
            process.monitor.set_serving(true);
            process.frontends_report().iter().for_each(|line| foreground.say(line));
            is_succeeding = false;
            foreground.serve(process.serve_until_restart()).await
        }
        .await;
        if process.has_handed_over || is_succeeding && outcome.is_err() {
            process.leave_mounts(outcome).await;
        }
        supervisor.iter().for_each(|link| link.stopping());

        let (node, mounts) = (process.data.node.clone(), process.control.mounts.list());
        let watch = mount::Stopping::of(&mounts);
        let points: Vec<PathBuf> = mounts.into_iter().filter(|mount| mount.vfs.is_mounted()).map(|mount| mount.point).collect();
        let stopping = etcd::explain_shutdown(&node.storage.layout, || node.mode.metadata_status(), process.stop());
        foreground.stop(outcome, &points, watch, stopping).await
    })
}

/// A process whose storage is open.
struct Process {
    data: Data,
    monitor: Arc<Monitor>,
    control: Arc<control::Cluster>,
    /// The mount of `--mount`.
    mount: Option<mount::Server>,
    s3: S3,
    tasks: JoinSet<Outcome>,
    has_handed_over: bool,
}

impl Process {
    /// Undoes the steps of [`up`]. Every step runs even if an earlier one failed.
    async fn stop(mut self) -> Outcome {
        // 7. Drain the gateway and the mounts.
        self.monitor.set_serving(false);
        let node = self.data.node.clone();
        // This closes the listening socket once the gateway lets go of it.
        self.s3.plan = None;
        let mut steps = vec![self.s3.stop(&node).await];
        steps.push(self.control.mounts.stop_added().await);
        if let Some(mount) = self.mount {
            steps.push(mount.stop().await);
        }
        if let Some(member) = node.mode.member() {
            member.node.let_silent_mounts_expire().await;
        }
        cache::drain(&node.mode.objects()).await;
        recovery::store_last_root(&node).await;

        // 5. Stop the background work, close the metadata, then the OSDs. Nothing is left to write, so no hung OSD is worth waiting for.
        let osds = node.storage.osds.clone();
        self.tasks.spawn(async move {
            loop {
                sleep(POLL_INTERVAL).await;
                osds.look(true);
            }
        });
        steps.push(self.data.stop().await);

        // 3. `node` keeps the directories locked until the admin socket is gone.
        socket::remove(node.storage.osds.layout().home());
        crate::all_of(steps)
    }

    fn new(
        data: Data,
        monitor: Arc<Monitor>,
        sealing: Option<SealingKeys>,
        s3: S3,
        supervisor: Option<Arc<Supervisor>>,
        loss: LossOptions,
    ) -> Process {
        let node = data.node.clone();
        let LocalNode { storage, mode, .. } = &*node;
        let backend = Backend {
            meta: mode.meta(),
            objects: mode.objects(),
            budget: storage.budget.clone(),
            config: store::vfs_config(storage.store.as_ref(), storage.shares, storage.limits),
            cluster: mode.member().map(|member| member.node.client().clone()),
            data: node.data.clone(),
            helpers: data.helpers.clone(),
            store: storage.store.clone(),
            fuse: Default::default(),
            supervisor,
            recovery: mount::stopped::Recovery::new(loss),
            archives: mode
                .member()
                .map(|_| mount::archives::ArchiveDirectory::new(storage.layout.cluster, None, storage.osds.encryption.clone())),
        };

        backend.register_latencies(node.registry.lock().sub_registry_with_prefix("holdfast"));
        let mounts = Mounts::new(backend, storage.osds.clone(), storage.layout.home());
        mounts.group.metrics.register(node.registry.lock().sub_registry_with_prefix("holdfast"));

        let (keyring, mut tasks) = (Arc::new(Keyring::new(node.clone(), sealing)), JoinSet::new());
        tasks.spawn(watch_osds(node.clone()));
        tasks.spawn(keyring.clone().store_uses());
        if let Some(store) = storage.store.clone().filter(|store| mode.member().is_some() && store.config().wrapping_key.is_some()) {
            tasks.spawn(crate::storage::marker::keep_current(store, storage.osds.clone()));
        }

        let control = Arc::new(control::Cluster {
            node,
            mounts,
            keyring,
            s3_url: Arc::default(),
            s3_metrics: s3.metrics.clone(),
            console: Arc::default(),
        });
        let observed = control.clone();
        tasks.spawn(async move { slow::log_slow_operations(observed.parts()).await });
        tasks.spawn(crate::node::status::watch_backlogs(control.node.clone()));
        let measured = control.clone();
        tasks.spawn(async move { activity::record_rates(measured.parts(), &measured.mounts.group.metrics, &measured.node.rates).await });

        Process { data, monitor, control, mount: None, s3, tasks, has_handed_over: false }
    }

    fn startup_report(&self) -> Vec<String> {
        let node = &self.data.node;
        let rebuilt = node.storage.rebuilt.iter().map(|rebuild| {
            // The log leaves a note whenever its newest records may be missing.
            let is_whole = node.mode.metadata_status().notes.is_empty() && !node.storage.unconfirmed.load(Ordering::Acquire);
            let outcome = if is_whole { "no metadata was lost" } else { "`holdfast status` tells whether changes may be missing" };
            let (lost, dir) = (&rebuild.lost, rebuild.dir.display());
            format!("rebuilt: {lost}; the database is rebuilt in {dir} from the OSDs and the metadata log, and {outcome}")
        });
        rebuilt.chain(node.mode.startup_report(node)).chain(self.monitor.startup_line()).collect()
    }

    fn frontends_report(&self) -> Vec<String> {
        let s3 = self.control.s3_url.get().map(|url| format!("s3: {url}"));
        let console = self.control.console.url.get().map(|url| format!("console: {url}"));
        let cache = cache::startup_line(&self.data.node.mode.objects());
        cache.into_iter().chain(s3).chain(console).chain(self.mount.iter().flat_map(|server| server.mount.startup_report())).collect()
    }

    fn serve_admin(&mut self) -> Outcome {
        let layout = &self.data.node.storage.layout;
        let home = layout.home().display();
        let listener = socket::bind(layout.home()).with_context(|| format!("cannot create the admin socket in {home}"))?;
        let by_name = socket::bind_by_name(&socket::node_name(&format!("{:032x}", layout.cluster), layout.node()));
        let by_name = by_name.inspect_err(|e| tracing::warn!("admin commands will not reach this process if {home} is lost: {e}")).ok();
        self.monitor.attach(self.control.clone(), page::Source::Node(self.data.node.clone()));
        cluster_port::attach(&self.control);
        crate::admin::replication::attach(&self.control);
        self.tasks.spawn(crate::admin::webhooks::run(self.control.clone()));
        self.tasks.spawn(server::serve(None, by_name, self.control.clone()));
        self.tasks.spawn(serve_in_home(listener, self.control.clone()));
        Ok(())
    }

    /// Cancel-safe.
    async fn wait_for_cluster<F: Foreground>(&mut self, member: &Member, local_keys: &Credentials) -> Outcome {
        let storage = &self.data.node.storage;
        tokio::select! {
            why = member.removed() => bail!("{why}"),
            why = storage.witness.refused() => bail!("{why}"),
            why = etcd_log_stopped(&self.data.node) => bail!("{why}"),
            met = meet_leader::<F>(&self.data.node, member, local_keys) => met,
        }
    }

    async fn start_gateway(&mut self) -> Outcome {
        let Some(url) = self.s3.plan.as_ref().map(|plan| plan.url.clone()) else { return Ok(()) };
        self.s3.metrics.register(&mut self.data.node.registry.lock());
        self.s3.plan.iter().for_each(|plan| plan.register_metrics(&mut self.data.node.registry.lock()));
        self.s3.start(&self.control).await?;
        self.control.s3_url.get_or_init(|| url);
        if let Some(url) = self.s3.plan.as_ref().and_then(|plan| plan.console_url.clone()) {
            self.control.console.url.get_or_init(|| url);
        }
        Ok(())
    }

    /// Completes when the process has nothing left to serve, or has failed.
    async fn ended(&mut self) -> Outcome {
        let (node, control) = (&self.data.node, &self.control);
        let Backend { recovery, supervisor, .. } = &control.mounts.backend;

        let unmounted = async {
            if let Some(mount) = &mut self.mount {
                let ended = mount.ended().await;
                let has_other_users = node.mode.member().is_some() || control.mounts.has_added();
                let Some(rest) = control.s3_url.get().map(|_| "S3").or(has_other_users.then_some("the cluster")) else { return ended };
                match ended {
                    Ok(()) => tracing::warn!("the filesystem was unmounted externally; {rest} is served until this process is stopped"),
                    Err(why) if why.is::<mount::Aborted>() => recovery.mount_failed(supervisor.as_deref(), why.to_string()),
                    Err(why) => return Err(why),
                }
                mount.close_session_when_written();
            }
            pending().await
        };

        let removed = async {
            let Some(member) = node.mode.member() else { return pending().await };
            tokio::select! {
                why = member.removed() => tracing::warn!("{why}"),
                () = track_root_key(node, member) => {}
            }
        };

        tokio::select! {
            why = node.storage.witness.refused() => bail!("{why}"),
            why = etcd_log_stopped(node) => bail!("{why}"),
            outcome = unmounted => outcome,
            why = recovery.exit_due() => bail!("{why}"),
            () = removed => Ok(()),
            () = self.data.died() => bail!("the data thread ended"),
        }
    }
}

/// Like [`etcd::log_stopped`], but a replica that moves to another disk opens its log again.
async fn etcd_log_stopped(node: &LocalNode) -> String {
    loop {
        let why = etcd::log_stopped(&node.storage.layout, node.mode.metadata()).await;
        if node.mode.member().is_none() || node.mode.failure().is_some() {
            return why;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// A registry with the metrics that exist before the storage is open.
fn new_registry(disk: &RealDisk) -> Registry {
    let mut registry = Registry::default();
    disk.metrics().register(registry.sub_registry_with_prefix("holdfast"));
    metrics::register_release(registry.sub_registry_with_prefix("holdfast"));
    let kernel = holdfast_objstore_ec::kernel_name();
    tracing::info!("erasure codes use the kernel {kernel}");
    registry.sub_registry_with_prefix("holdfast_ec").register("kernel", "The GF(2^8) kernel in use", Info::new(vec![("kernel", kernel)]));
    registry
}

/// Serves the admin socket. It leaves a failed or offline disk and follows a member's metadata, because it would keep the former disk mounted.
async fn serve_in_home(mut listener: tokio::net::UnixListener, control: Arc<control::Cluster>) -> Outcome {
    let node = &control.node;
    let osds = &node.storage.osds;
    let mut home = node.storage.layout.home().to_path_buf();
    loop {
        let left = async {
            let stays = |layout: Layout| layout.home() == home || node.mode.member().is_none() && !layout.is_in_offline_dir(&home);
            while !osds.watch.has_failed(&home) && stays(osds.layout()) {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            ended = server::serve(Some(listener), None, control.clone()) => return ended,
            () = left => socket::remove(&home),
        }
        while osds.watch.has_failed(osds.layout().home()) {
            sleep(POLL_INTERVAL).await;
        }
        home = osds.layout().home().to_path_buf();
        listener = socket::bind(&home)?;
    }
}

/// Gives up hung OSDs. It runs on the main thread, where no disk call holds it up.
async fn watch_osds(node: Arc<LocalNode>) -> Outcome {
    let worker = node.storage.osds.workers.enter("osd-hangs", "checks");
    loop {
        sleep(POLL_INTERVAL).await;
        worker.advance(1);
        node.storage.osds.look(node.mode.member().is_some_and(|member| member.map().osds.values().any(|osd| osd.node != member.node.id())));
    }
}

/// The steps of a member's startup that need a leader.
async fn meet_leader<F: Foreground>(node: &LocalNode, member: &Member, local_keys: &Credentials) -> Outcome {
    let layout = &node.storage.layout;
    let advice = if layout.backends.etcd.is_some() { etcd::LEADER_NEEDS } else { "; a majority of the voters must be running" };
    let attempt = async || {
        let ready = timeout(WAITING_NOTICE_INTERVAL, member.node.ready()).await;
        let refusal = member.node.client().refusal().map(|why| format!("; {why}")).unwrap_or_default();
        ready.map_err(|_| Error::Unavailable(format!("no leader answers{advice}{refusal}")))??;
        if !layout.is_replicated() {
            ensure_home(&*member.meta(), member.code(), crate::owner()).await.map_err(|e| Error::Unavailable(e.to_string()))?;
        }
        crate::node::topology::announce_zone(member).await;
        node.root.start(Some(member), local_keys).await
    };

    F::report_wait(&format!("waiting for a leader{advice}"));
    loop {
        match attempt().await {
            Err(e) if e.is::<Error>() => {
                tracing::warn!("waiting for the cluster: {e}");
                F::report_wait(&format!("waiting for the cluster: {e}"));
            }
            outcome => return outcome,
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Follows the cluster's root key. Never returns.
async fn track_root_key(node: &LocalNode, member: &Member) {
    let worker = node.storage.osds.workers.enter("s3-keys", "checks");
    let mut checked = MapVersion::default();
    loop {
        sleep(POLL_INTERVAL).await;
        worker.advance(1);
        let version = member.map().version;
        if version != checked {
            match node.root.follow(member).await {
                Ok(()) => checked = version,
                Err(e) => worker.warn(format!("cannot update the S3 keys: {e:#}")),
            }
        }
    }
}

/// The gateway, which a refused restart starts again.
struct S3 {
    plan: Option<gateway::Plan>,
    metrics: Metrics,
    gateway: Option<Gateway>,
}

impl S3 {
    async fn start(&mut self, control: &control::Cluster) -> Outcome {
        if let Some(plan) = self.plan.as_ref().filter(|_| self.gateway.is_none()) {
            let keys = Keys::new(control.node.root.accepted.clone(), control.keyring.clone());
            let keys = match control.node.roles() {
                Some(roles) => keys.with_roles(roles.clone()),
                None => keys,
            };
            self.gateway =
                Some(gateway::start(plan, keys, console::handler(control), self.metrics.clone(), &control.mounts, &control.node).await?);
        }
        Ok(())
    }

    async fn stop(&mut self, node: &LocalNode) -> Outcome {
        match self.gateway.take() {
            Some(gateway) if node.mode.member().is_none() => gateway.stop().await,
            Some(gateway) => timeout(GATEWAY_STOP_TIMEOUT, gateway.stop()).await.unwrap_or(Ok(())),
            None => Ok(()),
        }
    }
}
