//! Hands mounts to the next process, and continues those of the previous one. `docs/design/kernel.md` explains the steps.

use super::{Mount, Opened, Plan, Server};
use crate::frontends::Backend;
use crate::settings::{AfterLoss, LossOptions};
use crate::supervision::{Kept, SharedMemory, Supervisor};
use anyhow::{Context, bail, ensure};
use holdfast_fs_fuse::{Adopted, Connection, Mounted, OnLoss, Pauser};
use holdfast_fs_node::Client;
use holdfast_fs_vfs::ledger::{self, Memory, Record};
use holdfast_fs_vfs::{Legacy, Vfs};
use holdfast_meta_client::NoEvents;
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::mem::ManuallyDrop;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A restart is refused if the mounts have not come to rest by then.
const REST_MAX: Duration = Duration::from_secs(30);
/// How long the first pause may last. Each further one may last twice as long.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const BETWEEN_PAUSES: Duration = Duration::from_millis(10);
const POLL: Duration = Duration::from_millis(1);
/// Longer than an election.
const SESSION_MAX: Duration = Duration::from_secs(10);

/// The supervisor keeps it as JSON. Later releases read it, so a new field needs a default.
#[derive(Serialize, Deserialize)]
struct Description {
    plan: Plan,
    connection: Connection,
    /// The planned restarts before the process that wrote this.
    #[serde(default)]
    restarts: u64,
}

/// A mount of the previous process.
pub(crate) struct Inherited {
    pub plan: Plan,
    adopted: Adopted,
    pub legacy: Arc<Legacy>,
    ledger: SharedMemory,
    /// The mount has stopped, and this is the planned restart that mounts it afresh.
    pub is_replaced: bool,
}

impl Inherited {
    /// Gives its programs an error. Where it can, it leaves the dead mount for the next one to replace. Blocks.
    pub(super) fn make_way(self, supervisor: &Supervisor) {
        if self.adopted.connection().abort().is_ok() { supervisor.release(self.plan.id) } else { self.abandon(supervisor) }
    }

    /// Gives its programs an error, and unmounts it. Blocks.
    fn abandon(self, supervisor: &Supervisor) {
        let place = self.adopted.connection().place.clone();
        supervisor.release(self.plan.id);
        drop(self);
        holdfast_fs_fuse::abandon(place);
    }

    /// After a crash on a kernel that cannot repeat requests. Only a mount that has to stop stays, without its connection.
    fn end_connection(self, supervisor: &Supervisor, loss: LossOptions) -> Option<Self> {
        let stops = self.legacy.has_unsynced() && self.plan.options.on_loss.or(loss.on_loss) != Some(OnLoss::Continue);
        if (stops || self.legacy.loss.is_some()) && self.adopted.connection().abort().is_ok() {
            return Some(self);
        }
        self.abandon(supervisor);
        None
    }
}

/// The supervisor keeps the mount for as long as this lives.
pub(super) struct Keeping {
    supervisor: Arc<Supervisor>,
    id: u64,
    pub pauser: Pauser,
}

impl Drop for Keeping {
    fn drop(&mut self) {
        // As a crash, a panic of the mount's loop ends only this process.
        if std::thread::panicking() {
            std::process::abort();
        }
        self.supervisor.release(self.id);
    }
}

pub(super) fn keep(opened: &Opened, mounted: &mut Mounted, backend: &Backend) -> anyhow::Result<Option<Keeping>> {
    let Some(supervisor) = backend.supervisor.clone() else { return Ok(None) };
    let (id, point) = (opened.plan.id, opened.plan.options.mountpoint.display());
    let (Some(ledger), Some((device, connection, pauser))) = (&opened.ledger, mounted.share()?) else {
        tracing::warn!("{point} will end with this process, because only binding=dev can hand a mount over");
        return Ok(None);
    };
    if !connection.survives_crash() {
        tracing::warn!("{point} survives planned restarts but no crash, because this kernel lacks FUSE_HAS_RESEND (Linux 6.9)");
    }
    let description = serde_json::to_string(&Description {
        plan: opened.plan.clone(),
        connection: connection.clone(),
        restarts: supervisor.history.restarts,
    })?;
    // A node may need longer than its lease to start, with any binary.
    let lease = opened.vfs.lease_left().filter(|_| opened.plan.token.is_some());
    supervisor.keep(id, &connection, lease, description, [device.as_fd(), ledger.descriptor()])?;
    Ok(Some(Keeping { supervisor, id, pauser }))
}

/// Keeps the nodes' addresses in the ledger, because those of the command line may be down at the next startup. Runs until dropped.
pub(super) async fn note_addresses(vfs: Arc<Vfs>, cluster: Option<Arc<Client>>) -> Infallible {
    let Some(cluster) = cluster.filter(|_| vfs.ledger().is_kept()) else { std::future::pending().await };
    let mut _notes;
    loop {
        let map = cluster.map();
        let targets = map.nodes.values().filter(|node| node.roles.meta);
        _notes = Vec::from_iter(targets.map(|node| vfs.ledger().note(|| Record::Address(node.address.clone().into()))));
        cluster.map_after(map.version).await;
    }
}

pub(crate) fn inherited(supervisor: Option<&Supervisor>, loss: LossOptions) -> anyhow::Result<Vec<Inherited>> {
    let Some(supervisor) = supervisor else { return Ok(Vec::new()) };
    let mut mounts = Vec::new();
    for Kept { description, device, ledger, .. } in supervisor.take_inherited() {
        // An error of the parser could quote the token.
        let Ok(Description { mut plan, connection, restarts }) = serde_json::from_str(&description) else {
            bail!("a mount's description is unreadable")
        };
        let ledger = SharedMemory::open(ledger)?;
        let mut legacy = Legacy::new(ledger::read(ledger.words()).with_context(|| connection.place.path.display().to_string())?);
        if let Some(moved) = connection.place.find().filter(|point| *point != connection.place.path) {
            plan.options.mountpoint = moved;
        }
        let is_replaced = legacy.loss.is_some() && supervisor.history.restarts > restarts && connection.is_mounted();

        // Services that are bound to this process would keep the dead mount if a new one silently took its place.
        let exits = loss.after_loss == AfterLoss::Exit && plan.options.on_loss.or(loss.on_loss) != Some(OnLoss::Continue);
        if exits && legacy.follows_crash() && !connection.survives_crash() {
            legacy.stop_for_ended_connection();
        }

        let mount = Inherited { plan, adopted: Adopted::new(device, connection)?, legacy: Arc::new(legacy), ledger, is_replaced };
        mounts.extend(match mount.legacy.follows_crash() {
            false => Some(mount),
            true if mount.adopted.connection().survives_crash() => Some(Inherited { adopted: mount.adopted.after_crash()?, ..mount }),
            true => mount.end_connection(supervisor, loss),
        });
    }
    Ok(mounts)
}

/// Refuses a planned restart while the next process could not start. Cached state lets this one serve through an outage.
pub(crate) async fn check_backends(backend: &Backend) -> anyhow::Result<()> {
    let meta = backend.meta.clone();
    let session = backend.data.spawn(timeout(SESSION_MAX, async move {
        meta.connect("restart", false, Arc::new(NoEvents)).await?.close_session().await;
        anyhow::Ok(())
    }));
    // A restart is the remedy for the failed metadata of a single process.
    let is_available = session.await?.is_ok_and(|opened| opened.is_ok() || backend.cluster.is_none());
    ensure!(is_available, "the cluster opens no session now, so the next process could not start; see `holdfast status`");
    if let Some(store) = &backend.store
        && let Some(outage) = store.probe().await
    {
        bail!("the store is unavailable, so the next process could not start: {}", outage.why);
    }
    Ok(())
}

/// Returns the servers with the ids of their plans. No mount serves before all have their locks again.
/// After an error the process must exit, and the mounts stay for the next one.
pub(crate) async fn resume(inherited: Vec<Inherited>, backend: &Backend) -> anyhow::Result<Vec<(u64, Server)>> {
    backend.data.spawn(resume_on_data_thread(inherited, backend.clone())).await.context("the data thread ended")?
}

async fn resume_on_data_thread(inherited: Vec<Inherited>, backend: Backend) -> anyhow::Result<Vec<(u64, Server)>> {
    // Dropping one of these would close its session or end its mount.
    let (mut connected, mut prepared) = (Vec::new(), Vec::new());
    for Inherited { plan, adopted, legacy, ledger, .. } in inherited {
        let opened = Opened::connect(plan, &backend, Some(legacy.clone())).await?;
        let helpers = backend.helpers.first(opened.plan.options.helper_threads()).await?;
        let rival = ledger::note_successor(ledger.words(), opened.vfs.session_id());
        connected.push((ManuallyDrop::new(opened), adopted, legacy, rival, helpers));
    }

    for (opened, adopted, legacy, rival, helpers) in connected {
        opened.kernel.adopt(&adopted);
        opened
            .vfs
            .take_over(&legacy, rival)
            .await
            .with_context(|| format!("cannot take over {}", opened.plan.options.mountpoint.display()))?;
        let (filesystem, wind_down) = opened.filesystem(&backend, Some(&legacy)).await?;
        let mut mounted = ManuallyDrop::new(adopted.resume(&opened.plan.options, filesystem, legacy.waiting.clone().unwrap_or_default()));
        let unserved = opened.vfs.note_unserved(&legacy);
        let kept = ManuallyDrop::new(keep(&opened, &mut mounted, &backend)?);
        prepared.push((opened, mounted, wind_down, helpers, kept, ManuallyDrop::new(unserved)));
    }

    let servers = prepared.into_iter().map(|(opened, mounted, wind_down, helpers, kept, unserved)| {
        drop(ManuallyDrop::into_inner(unserved));
        let (opened, mounted, kept) = (ManuallyDrop::into_inner(opened), ManuallyDrop::into_inner(mounted), ManuallyDrop::into_inner(kept));
        tracing::info!("took over {}", opened.plan.options.mountpoint.display());
        (opened.plan.id, Server::serve(opened, mounted, wind_down, helpers, kept, &backend))
    });
    Ok(servers.collect())
}

/// Makes all mounts durable and stops them for good, or changes nothing. After a success, the process must only close its storage and exit.
pub(crate) async fn seal(mounts: Vec<Mount>, backend: &Backend) -> anyhow::Result<()> {
    if let Some(mount) = mounts.iter().find(|mount| mount.pauser.is_none() && mount.vfs.is_mounted()) {
        bail!("{} has binding=fuser, which cannot hand a mount over", mount.point.display());
    }
    let supervisor = backend.supervisor.clone().context("there is no supervisor")?;
    let sealed = async move {
        let rested = timeout(REST_MAX, come_to_rest(&mounts)).await;
        if rested.is_err() || supervisor.status().is_none() {
            set_paused(&mounts, false);
            bail!("requests or writes were still unfinished after {} s; see `holdfast status`", REST_MAX.as_secs());
        }
        supervisor.leave_mounts();
        for mount in &mounts {
            mount.unmounter.upgrade().iter().for_each(|unmounter| unmounter.disarm());
            mount.vfs.seal(mount.pauser.as_ref().map_or_else(Vec::new, Pauser::seal));
        }
        // Its drop would close the sessions.
        std::mem::forget(mounts);
        Ok(())
    };
    backend.data.spawn(sealed).await.context("the data thread ended")?
}

fn set_paused(mounts: &[Mount], is_paused: bool) {
    mounts.iter().flat_map(|mount| &mount.pauser).for_each(|pauser| pauser.set_paused(is_paused));
}

async fn write_back(mounts: &[Mount]) {
    // A loss is recorded for the file's handles. A task, because a write-back must not be dropped half done.
    let each = mounts.iter().map(|mount| mount.vfs.clone()).map(|vfs| tokio::spawn(async move { vfs.write_back_for_restart().await }));
    futures::future::join_all(each).await;
}

/// Completes with all mounts paused, idle and durable.
///
/// A request can wait for a notification, and that for a lock which an unread request holds. Each pause therefore has a limit.
async fn come_to_rest(mounts: &[Mount]) {
    let is_idle = || mounts.iter().flat_map(|mount| &mount.pauser).all(Pauser::is_idle);
    let mut patience = PAUSE_FIRST;
    loop {
        // Most data is written while the programs still run.
        let began = Instant::now();
        write_back(mounts).await;
        set_paused(mounts, true);
        let rest = async {
            while !(is_idle() && mounts.iter().all(|mount| mount.vfs.is_ready_to_seal())) {
                if is_idle() {
                    write_back(mounts).await;
                }
                sleep(POLL).await;
            }
        };
        if timeout(patience + 2 * began.elapsed(), rest).await.is_ok() {
            return;
        }
        set_paused(mounts, false);
        sleep(BETWEEN_PAUSES).await;
        patience *= 2;
    }
}
