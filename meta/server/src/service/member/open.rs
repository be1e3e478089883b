//! Starting and stopping the service.
//!
//! What always holds: before anybody is served, every session of a former run without a lease is ended through the log: what they had not
//! published is garbage, and nothing they may still send can change anything.
//! What it leaves out: formatting (`format`).

use crate::ballast::{Ballast, Cushioned};
use crate::config::Config;
use crate::image::{Export, incarnation_at};
use crate::metrics::Metrics;
use crate::service::admin::notes::Note;
use crate::service::core::{Core, Kept};
use crate::service::effects::Effect;
use crate::service::sessions::outage::overdue;
use crate::service::work::Supply;
use crate::service::{PackStore, Service, SnapshotStatus, SnapshotStore, StripeReaper};
use crate::state::{State, Store};
use crate::superblock::{self, ClusterId, Found};
use crate::twin::{Solitary, Twin};
use holdfast_meta_core::StateError;
use holdfast_meta_log::raft::mirror::{Doubt, OnDoubt};
use holdfast_meta_log::solo::Solo;
use holdfast_meta_log::{Blocking, Error as LogError, SharedLog, raft};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::disk::{Disk, DiskError, Open};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::meta::{Command, MetaError};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// What the service needs.
#[derive(Clone)]
pub struct Deps {
    pub disk: Arc<dyn Disk>,
    /// A folder that [`crate::format`] made.
    pub dir: PathBuf,
    /// Refuse a folder of another cluster.
    pub cluster: Option<ClusterId>,
    pub clock: Arc<dyn Clock>,
    pub config: Config,
    /// The log's; it is never made here: a lost log must not pass for an empty one.
    pub log: raft::Config,
}

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The folder is not one this program may use; the sentence says why.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Meta(#[from] MetaError),
}

impl OpenError {
    /// Whether the state's file is damaged, or lacks what it had: with the same state made anew the start would go on.
    pub fn is_state_damaged(&self) -> bool {
        matches!(self, Self::Log(LogError::StateBehind { .. })) || matches!(self, Self::State(error) if error.is_damage())
    }

    /// The log and the service report a damaged database as their own failure. The state keeps the cause.
    fn or_damage_of(self, state: &State) -> Self {
        state.check().err().filter(StateError::is_damage).map_or(self, Self::State)
    }
}

/// How often a start looks whether the log leads.
const LEAD_LOOK: Duration = Duration::from_millis(2);

/// What remains of a start once the log leads.
#[derive(Default)]
pub(crate) struct Startup {
    /// Go on without staged bytes that the log lacks.
    accept_stale: bool,
    /// The superblock that asks for a new incarnation, because the log may lack commands.
    to_raise: Option<(Arc<dyn Disk>, PathBuf, ClusterId)>,
    kept: Option<Kept>,
}

impl Service {
    /// Recovers the state and the log in `deps.dir` and serves. Its background work runs in the runtime this is called in.
    pub fn open(deps: Deps) -> BoxFuture<'static, Result<Arc<Self>, OpenError>> {
        Box::pin(async move {
            let (service, mut startup) = Self::open_storage(deps, Metrics::default()).await?;
            let cause = |error: OpenError| error.or_damage_of(&service.core.state);
            service.wait_to_lead().await.map_err(cause)?;
            service.core.unless_overdue(service.take_over(&mut startup), || Err(overdue().into())).await.map_err(cause)?;
            service.core.state.set_awaits_space(true);
            Ok(service)
        })
    }

    pub(crate) async fn open_storage(deps: Deps, metrics: Metrics) -> Result<(Arc<Self>, Startup), OpenError> {
        let Deps { disk, dir, cluster, clock, mut config, log } = deps;
        config.cluster = cluster.unwrap_or_default();
        if config.external.is_some() {
            crate::external::prepare_cache(&*disk, &dir, config.cluster)?;
        }
        let id = match superblock::inspect(&*disk, &dir)? {
            Found::Ready(id) if cluster.is_none_or(|c| c == id) => id,
            other => return Err(OpenError::Refused(format!("{} {}", dir.display(), other.fault()))),
        };
        let rejoining = superblock::is_rejoining(&*disk, &dir)?;
        if rejoining && (log.group.is_none() || log.mirrors.accept_stale) {
            let advice = "start the node with --listen and without --accept-stale";
            return Err(OpenError::Refused(format!("{} is still being copied from the other voters; {advice}", dir.display())));
        }
        crate::format::reset_if_superseded(&disk, &dir, &log).await.map_err(|e| OpenError::Refused(e.to_string()))?;
        let ballast = Ballast::open(disk.clone(), &dir, config.ballast_bytes).await?;
        let file = disk.open(&superblock::state_path(&dir), Open::Existing)?;
        let (cache, blocking) = (config.state.page_cache_bytes(), log.log.blocking);
        let (store, kept) = match config.copies.take().filter(|_| blocking == Blocking::Pool) {
            Some(copies) if copies.count == 0 => {
                let file = Solitary::new(disk.clone(), &dir, Cushioned { file, ballast: ballast.clone() }, config.ballast_bytes, copies);
                (Store::open(file.clone(), cache, blocking)?, Kept::Solitary(file))
            }
            Some(copies) => {
                let twin = Twin::open(disk.clone(), &dir, file, ballast.clone(), config.ballast_bytes, copies)?;
                (Store::open_twin(twin.clone(), cache)?, Kept::Twin(twin))
            }
            None => (Store::open(Arc::new(Cushioned { file, ballast: ballast.clone() }), cache, blocking)?, Kept::Ballast(ballast.clone())),
        };
        let state = State::open(store, config.state.clone(), metrics.clone())?;
        if log.group.is_some() {
            state.track_level(config.level.clone())?;
        }
        if let Some(snapshots) = &mut config.snapshots {
            state.begin_cover(snapshots)?;
        }
        let wal = superblock::wal_path(&dir);
        let accept_stale = log.mirrors.accept_stale;
        let mut log = raft::Config { create: false, ..log };
        let (on, at) = (disk.clone(), dir.clone());
        let doubted = move |doubt| superblock::write_to_raise(&*on, &at, id, doubt == Doubt::Stale).map_err(|e| e.to_string());
        log.mirrors.on_doubt = Some(OnDoubt(Arc::new(doubted)));
        if let Some(group) = &mut log.group {
            group.rejoining = rejoining;
            let (kept, runtime) = (kept.clone(), Handle::current());
            group.state_tight = Arc::new(move || kept.is_tight(&runtime));
        }
        let segment = log.log.segment_bytes;
        let log = match &config.external {
            Some(external) => external.open_log(state.clone()).await,
            None => match raft::open(disk.clone(), vec![wal.clone()], log.clone(), clock.clone(), state.clone()).await {
                // On a full device it may lack the segment that every start begins.
                Err(e) if ballast.make_way(segment + BLOCK as u64).is_ok_and(|given| given > 0) => {
                    tracing::warn!("{e}; retrying with the space reserved for the metadata database; free some space in {}", dir.display());
                    raft::open(disk.clone(), vec![wal], log, clock.clone(), state.clone()).await
                }
                opened => opened,
            },
        };
        let log = log.map_err(|error| OpenError::from(error).or_damage_of(&state))?;
        let service = Self::assemble(state, log, Some(kept.clone()), clock, config, metrics);
        if let Some(snapshots) = service.core.config.snapshots.clone() {
            service.work.expect_snapshots(snapshots);
        }
        let to_raise = superblock::is_to_raise(&*disk, &dir)?.then_some((disk, dir, id));
        Ok((service, Startup { accept_stale, to_raise, kept: Some(kept) }))
    }

    /// Prepares a service whose log leads: settles the sessions of its predecessors and starts freeing orphans.
    pub(crate) async fn take_over(&self, startup: &mut Startup) -> Result<(), OpenError> {
        let core = &self.core;
        // Everything before this command is applied when it is answered.
        core.propose_own(Command::ForgetStripes { stripes: Vec::new() }).await?;
        core.first_command.get_or_init(|| core.log.applied());

        // The whole log has been applied under the rules of its own levels. No further command may run at a level before a migration.
        self.raise_format_level(core.config.level.get()).await?;

        core.adopt_sessions().await?;
        self.check_staged(startup.accept_stale)?;
        if let Some((disk, dir, id)) = &startup.to_raise {
            self.part_from_lost().await?;
            superblock::write_raised(&**disk, dir, *id)?;
        }
        startup.to_raise = None;
        core.begin_tenure()?;
        self.work.start(Supply::Leadership);
        Ok(startup.kept.take().map_or(Ok(()), |kept| kept.allow_copies())?)
    }

    /// A service whose state and log live in memory and end with it: for tests of those who use metadata. Call it within a runtime.
    pub fn in_memory() -> Arc<Self> {
        Self::in_memory_with(
            Config { stripe_grace: Duration::ZERO, orphan_grace: Duration::ZERO, ..Config::default() },
            Arc::new(RealClock),
        )
    }

    /// The same with a clock and bounds of the caller's.
    pub fn in_memory_with(config: Config, clock: Arc<dyn Clock>) -> Arc<Self> {
        let metrics = Metrics::default();
        let state = State::in_memory(config.level.get(), config.state.clone(), metrics.clone()).expect("memory holds a fresh state");
        let log = Solo::open(clock.clone(), state.clone()).expect("memory does not fail");
        let service = Self::assemble(state, log, None, clock, config, metrics);
        service.work.start(Supply::Leadership);
        service
    }

    pub(crate) fn assemble(
        state: Arc<State>,
        log: SharedLog,
        kept: Option<Kept>,
        clock: Arc<dyn Clock>,
        config: Config,
        metrics: Metrics,
    ) -> Arc<Self> {
        Self::new(Core::new(state, log, kept, clock, config, metrics), None)
    }

    async fn wait_to_lead(&self) -> Result<(), OpenError> {
        let core = &self.core;
        let leads = async {
            while let Err(e) = core.log.may_read() {
                if let LogError::Failed(_) = e {
                    return Err(e);
                }
                tokio::time::sleep(LEAD_LOOK).await;
            }
            Ok(())
        };
        Ok(tokio::time::timeout(core.config.lead_timeout, leads).await.unwrap_or(Err(LogError::NotLeader { leader: None }))?)
    }

    fn check_staged(&self, accept_stale: bool) -> Result<(), OpenError> {
        let core = &self.core;
        let lacking = core.state.staged_lacking();
        if lacking > 0 {
            failpoint::reached("meta.staged_lacking");
            let why =
                format!("the metadata log lacks the bytes of {lacking} small writes that no pack has: it was cut short or is another");
            if !accept_stale {
                return Err(OpenError::Refused(format!(
                    "{why}; bring back the device with the newest copy of the log, or start with --accept-stale, which discards \
                     those bytes"
                )));
            }
            core.state.give_up_lacking();
            let note =
                format!("{why}. Reading them fails with EIO; a start needs --accept-stale until their files are overwritten or deleted");
            tracing::error!("{note}");
            core.notes.lock().insert(Note::LostSmallWrites, note);
        }
        Ok(())
    }

    /// For a start whose log may lack commands: no id they granted is given again, and inline bytes do not depend on entries from before
    /// any more. Repeated by the next start if it does not come to its end.
    async fn part_from_lost(&self) -> Result<(), OpenError> {
        let core = &self.core;
        core.propose_own(Command::RaiseIncarnation { at_least: incarnation_at(core.clock.wall_ns()) }).await?;
        self.work.stage_all_anew().await?;
        failpoint::reached("meta.parted_from_lost");
        Ok(())
    }

    /// Starts packing inline bytes and other small stripes through `store`. Once in a run; without it writers send nothing inline.
    pub fn pack_stripes(&self, store: Arc<dyn PackStore>) {
        self.core.credits.lock().attach(&store);
        self.work.start(Supply::Store(store));
    }

    /// Starts making snapshots of the state in the pool, which `packs` writes. The first one has `code`. Only the first call that
    /// starts them counts in a term.
    pub fn make_snapshots(&self, packs: Arc<dyn PackStore>, store: Arc<dyn SnapshotStore>, code: Code) {
        self.work.start(Supply::ImageStore(packs, store, code));
    }

    /// Makes a snapshot in the pool of all that is applied now; an error is the sentence that says why not.
    pub async fn snapshot(&self) -> Result<SnapshotStatus, String> {
        if self.core.log.external().is_none() {
            return self.work.snapshot_now().await;
        }
        let made = self.work.trim_log();
        self.core.unless_overdue(made, || Ok(Err(overdue().to_string()))).await.map_err(|e| e.to_string())?
    }

    /// Lets lifecycle passes run, except while `unconfirmed` is set. Restored metadata may bring back deleted rules, and lack newer locks.
    /// The reaper follows the same flag, so this comes before [`Service::reap_stripes`].
    pub fn allow_lifecycle(&self, unconfirmed: Arc<std::sync::atomic::AtomicBool>) {
        self.core.unconfirmed.get_or_init(|| unconfirmed);
        self.core.effects.publish(Effect::ExpiriesChanged);
    }

    /// Starts deleting retired stripes through `reaper`. Once in a run.
    pub fn reap_stripes(&self, reaper: Arc<dyn StripeReaper>) {
        self.work.start(Supply::Reaper(reaper));
    }

    /// Makes all that is applied durable in the state, so that the next start replays little; the index of the last command in it.
    pub async fn checkpoint(&self) -> Result<u64, OpenError> {
        Ok(self.core.state.checkpoint().await?)
    }

    /// Begins an image of all that is applied now. `cluster` names it.
    pub async fn export(&self, cluster: ClusterId) -> Result<Export, OpenError> {
        Ok(self.core.state.capture(cluster, self.core.clock.wall_ns()).await?)
    }

    /// Stops in order: ends sessions, stops background work, checkpoints, closes the log and the state.
    pub async fn shutdown(&self) -> Result<(), OpenError> {
        self.core.state.set_awaits_space(false);
        let sessions: Vec<_> = self.core.sessions.lock().values().cloned().collect();
        let drain = async {
            for s in sessions {
                self.core.close(&s).await;
            }
            self.stop_work().await;
        };
        self.core.unless_overdue(drain, || self.core.announce_stop()).await;
        self.core.state.hurry();
        let checkpoint = self.core.state.checkpoint().await;
        self.core.log.shutdown().await;
        checkpoint?;
        self.core.state.close().await?;
        Ok(())
    }
}
