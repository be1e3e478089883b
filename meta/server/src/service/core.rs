//! What the requests of one term share, and the way to the log and the state. It knows no worker, and only publishes effects.

use super::admin::diff::PagedDiff;
use super::admin::notes::Note;
use super::admin::protection::Pins;
use super::delegations::grants::Grants;
use super::delegations::handover::Handovers;
use super::effects::Effects;
use super::errors::{log_error, state_error};
use super::locks::FileLocks;
use super::remote::{Credits, InlineAllowances, Room};
use super::sessions::grace::Grace;
use super::sessions::losses::Losses;
use super::sessions::opens::Opens;
use super::sessions::session::Session;
use crate::ballast::Ballast;
use crate::config::Config;
use crate::metrics::{Metrics, Wait};
use crate::state::{self, Layers, State};
use crate::twin::{Solitary, Twin};
use holdfast_meta_client::remote::wire::Tenure;
use holdfast_meta_core::read::Births;
use holdfast_meta_core::{SERVICE_EPOCH, SERVICE_SESSION, StateError};
use holdfast_meta_log::{Error as LogError, SharedLog, raft};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::SessionId;
use holdfast_objstore_proto::cluster::Term;
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult, Reply, Request, TimeNs};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::runtime::Handle;

pub(crate) struct Core {
    pub log: SharedLog,
    pub state: Arc<State>,
    /// `None` for a service in memory.
    pub kept: Option<Kept>,
    pub clock: Arc<dyn Clock>,
    pub config: Config,
    pub metrics: Metrics,
    /// Where background work runs: the runtime the service was opened in.
    pub runtime: Handle,
    pub grants: Grants,
    pub opens: Opens,
    pub locks: FileLocks,
    pub handovers: Handovers,
    pub losses: Losses,
    pub quota_askers: Mutex<super::admin::quota::Askers>,
    pub sessions: Mutex<BTreeMap<SessionId, Arc<Session>>>,
    pub effects: Effects,
    pub pins: Pins,
    /// Held from the beginning of a backup hold until its seal.
    pub capturing: tokio::sync::Mutex<()>,
    /// Held while the record of an operator's eviction is rewritten.
    pub dismissing: tokio::sync::Mutex<()>,
    /// Writers may send their bytes inline, because those will leave the log again.
    pub accepts_inline: AtomicBool,
    /// See [`Config::keeps_orphans`].
    pub keeps_orphans: AtomicBool,
    /// The process sets this flag while restored metadata is unconfirmed.
    pub unconfirmed: OnceLock<Arc<AtomicBool>>,
    /// The term has ended, or the service is shutting down.
    pub stopping: Told<bool>,
    pub paged_diff: PagedDiff,
    /// The survey of one running restore, for its later pages.
    pub births: Mutex<Option<Births>>,
    /// The last command that would have made metadata grow was refused for want of room.
    pub refusing: AtomicBool,
    /// What the start could not make sure of, a sentence each.
    pub notes: Arc<Mutex<BTreeMap<Note, String>>>,
    /// The accepted data of some remote mount waited for space at the last tick of the leases.
    pub has_stalled_mount: AtomicBool,
    /// The only term in which this service commits. `None` in a single process.
    pub term: Option<Term>,
    pub tenure: OnceLock<Tenure>,
    /// The index of the first command that this service committed.
    pub first_command: OnceLock<u64>,
    pub deposed: Told<bool>,
    pub grace: Grace,
    /// The sessions that have outlived their lease, until they have resumed or their end is committed.
    pub lingering: Told<BTreeSet<SessionId>>,
    pub credits: Mutex<Credits>,
    pub inline_allowances: Mutex<InlineAllowances>,
    pub reclaimer: Mutex<super::reclaimer::Progress>,
    /// An older release holds it shared to open a session. An upgrade holds it exclusively.
    pub older_sessions: Arc<tokio::sync::RwLock<()>>,
}

/// What stands behind the state's file.
#[derive(Clone)]
pub(crate) enum Kept {
    /// Room on its device.
    Ballast(Arc<Ballast>),
    /// The same, and a copy on another device.
    Twin(Arc<Twin>),
    /// The first, until disks are added.
    Solitary(Arc<Solitary>),
}

impl Kept {
    /// Whether the state has no room to grow. If so, tries to regain it in the background.
    pub(crate) fn is_tight(&self, runtime: &Handle) -> bool {
        let ballast = self.ballast();
        let spent = ballast.spent();
        if spent {
            runtime.spawn(async move { ballast.refill().await });
        }
        spent
    }

    pub(crate) fn ballast(&self) -> Arc<Ballast> {
        match self {
            Kept::Ballast(ballast) => ballast.clone(),
            Kept::Twin(twin) => twin.ballast(),
            Kept::Solitary(file) => file.ballast(),
        }
    }

    pub(crate) fn twin(&self) -> Option<&Arc<Twin>> {
        match self {
            Kept::Ballast(_) => None,
            Kept::Twin(twin) => Some(twin),
            Kept::Solitary(file) => file.twin(),
        }
    }

    /// Call it once, when the startup is over.
    pub(crate) fn allow_copies(&self) -> holdfast_objstore_base::disk::Result<()> {
        match self {
            Kept::Ballast(_) => {}
            Kept::Twin(twin) => twin.keep_copies()?,
            Kept::Solitary(file) => file.allow_copies(),
        }
        Ok(())
    }
}

impl Core {
    pub(crate) fn new(
        state: Arc<State>,
        log: SharedLog,
        kept: Option<Kept>,
        clock: Arc<dyn Clock>,
        config: Config,
        metrics: Metrics,
    ) -> Self {
        Core {
            log,
            state,
            kept,
            clock,
            grants: Grants::new(config.leases, metrics.clone()),
            keeps_orphans: AtomicBool::new(config.keeps_orphans),
            config,
            metrics,
            runtime: Handle::current(),
            opens: Opens::default(),
            locks: FileLocks::default(),
            handovers: Handovers::default(),
            losses: Losses::default(),
            quota_askers: Mutex::default(),
            sessions: Mutex::default(),
            effects: Effects::default(),
            pins: Pins::default(),
            capturing: Default::default(),
            dismissing: Default::default(),
            accepts_inline: AtomicBool::new(false),
            unconfirmed: OnceLock::new(),
            stopping: Told::new(false),
            paged_diff: PagedDiff::default(),
            births: Mutex::default(),
            refusing: AtomicBool::new(false),
            notes: Arc::default(),
            has_stalled_mount: AtomicBool::new(false),
            term: None,
            first_command: OnceLock::new(),
            tenure: OnceLock::new(),
            deposed: Told::new(false),
            grace: Grace::default(),
            lingering: Told::default(),
            credits: Mutex::default(),
            inline_allowances: Mutex::default(),
            reclaimer: Mutex::default(),
            older_sessions: Arc::default(),
        }
    }

    pub(crate) fn check_term(&self) -> MetaResult<()> {
        if self.deposed.get() { Err(MetaError::NotLeader) } else { Ok(()) }
    }

    pub(crate) fn now_ns(&self) -> u64 {
        self.clock.boot_ns()
    }

    pub(crate) fn wall_time(&self) -> TimeNs {
        TimeNs::try_from(self.clock.wall_ns()).unwrap_or(TimeNs::MAX)
    }

    /// Ok while reads may be answered from applied state.
    pub(crate) fn may_read(&self) -> MetaResult<()> {
        self.check_term()?;
        self.term.map_or_else(|| self.log.may_read(), |term| self.log.may_read_in(term)).map_err(log_error)
    }

    /// Reads one moment of the state.
    pub(crate) fn view<T>(&self, read: impl FnOnce(&Layers) -> Result<MetaResult<T>, StateError>) -> MetaResult<T> {
        self.may_read()?;
        self.view_applied(read)
    }

    /// The same without the read lease, for decisions that only take effect through a commit in this term.
    pub(crate) fn view_applied<T>(&self, read: impl FnOnce(&Layers) -> Result<MetaResult<T>, StateError>) -> MetaResult<T> {
        self.state.view(read).map_err(state_error)?
    }

    /// Whether a device has no room left for metadata to grow.
    pub(crate) fn tight(&self) -> bool {
        self.lacks_room().is_some()
    }

    /// What has no room left to grow, if anything.
    fn lacks_room(&self) -> Option<&'static str> {
        let spent = self.kept.as_ref().is_some_and(|kept| kept.is_tight(&self.runtime));
        if self.log.tight() {
            return Some("a copy of its log");
        }
        spent.then_some("its database")
    }

    /// Whether a command that makes metadata grow may go on; tells the log when that changes.
    pub(crate) fn may_grow(&self) -> bool {
        let lacks = self.lacks_room();
        if self.refusing.swap(lacks.is_some(), Ordering::Relaxed) != lacks.is_some() {
            match lacks {
                Some(what) => tracing::warn!("new names and data are refused: the device of the metadata has no space for {what} to grow"),
                None => tracing::info!("the metadata has free space again"),
            }
        }
        lacks.is_none()
    }

    /// Puts a request through the log.
    pub(crate) async fn propose(&self, request: &Request) -> MetaResult<Reply> {
        let bytes = state::encode_request(request).map_err(|e| MetaError::Failed(format!("a command cannot be encoded: {e}")))?;
        if bytes.len() > raft::COMMAND_BYTES_MAX {
            return Err(MetaError::Invalid(format!("a command of {} bytes; the largest is {}", bytes.len(), raft::COMMAND_BYTES_MAX)));
        }
        self.check_term()?;
        let commit = self.metrics.waits.start(Wait::Commit);
        let answer = match self.term {
            // The tables in memory cannot account for a command whose outcome is unknown. The next service starts after it.
            Some(term) => self.log.propose_in(term, bytes).await.inspect_err(|e| {
                if !matches!(e, LogError::Refused(_) | LogError::Unconfirmed) {
                    self.depose();
                }
            }),
            None => self.log.propose(bytes).await,
        };
        drop(commit);
        let answer = answer.map_err(log_error)?;
        self.metrics.commands.inc();
        match state::decode_reply(&answer).map_err(|e| MetaError::Failed(format!("a reply cannot be decoded: {e}")))? {
            Reply::Error(e) => Err(e),
            reply => Ok(reply),
        }
    }

    /// A command of the service itself; safe to repeat.
    pub(crate) async fn propose_own(&self, command: Command) -> MetaResult<Reply> {
        let callers = self.callers_of(None, &command, Default::default())?;
        self.propose(&Request { session: SERVICE_SESSION, epoch: SERVICE_EPOCH, seq: 0, acked: 0, command, callers }).await
    }

    /// The same for one of many steps. It waits for space in the overlays, and lets requests go first.
    pub(crate) async fn propose_step(&self, command: Command) -> MetaResult<Reply> {
        drop(self.state.room().await);
        tokio::task::yield_now().await;
        self.propose_own(command).await
    }

    /// Whether a writer may send this many bytes inline.
    pub(crate) fn inline_room(&self, bytes: usize) -> bool {
        self.accepts_inline.load(Ordering::Relaxed) && self.config.external.is_none() && self.state.staged_room(bytes)
    }

    /// Long inline writes stop at half of the table, so that short ones always find room.
    pub(crate) fn room_for_long_inline(&self) -> Room {
        let bytes_max = self.config.state.staged_bytes_max / 2;
        let free_bytes = if self.inline_room(0) { bytes_max.saturating_sub(self.state.staged_memory()) } else { 0 };
        Room { bytes_max: bytes_max as u64, free_bytes: free_bytes as u64 }
    }

    /// Refuses what an ended session asks, and everything once the service has failed.
    pub(crate) fn admits(&self, session: &Session) -> MetaResult<()> {
        if session.is_over() {
            return Err(MetaError::Evicted);
        }
        self.check_term()?;
        self.state.check().map_err(state_error)
    }
}
