//! `MetaLog`: orders opaque commands, makes them durable in groups, hands them to a [`StateMachine`].

use crate::raft::mirror::{Folder, Place, Reached};
use crate::{ExternalLog, Leadership, Member, MemberChange};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::cluster::{NodeId, Term};
use std::path::PathBuf;
use std::sync::Arc;

/// A committed command. The proposer's clock stamped `now_ns` (wall nanoseconds), as [`next_stamp`] describes.
#[derive(Debug, Clone)]
pub struct Entry {
    pub index: u64,
    pub now_ns: i64,
    pub command: Bytes,
}

/// The most that a stamp stays ahead of the proposer's clock.
const STAMP_LEAD_MAX_NS: i64 = 2_000_000_000;

/// The stamp that follows `previous`. It hides small steps back, as after a change of leader. After a larger step it follows the clock,
/// because the earlier time was probably wrong and would freeze all timestamps until the clock caught up.
pub fn next_stamp(previous: i64, clock_ns: u64) -> i64 {
    let clock = i64::try_from(clock_ns).unwrap_or(i64::MAX).max(1);
    if previous.saturating_sub(clock) > STAMP_LEAD_MAX_NS { clock } else { clock.max(previous) }
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// Another member leads: ask it.
    #[error("not the leader")]
    NotLeader { leader: Option<String> },
    /// The term ended while the proposal was in the log. It is either committed before the next term's first entry, or never.
    #[error("the metadata leader changed before the command was confirmed")]
    OutcomeUnknown,
    /// This member leads, but its read lease has lapsed. [`MetaLog::confirm`] waits for the renewal.
    #[error("the metadata leader has not heard from a majority")]
    Unconfirmed,
    /// The request changed nothing, and the log keeps running.
    #[error("{0}")]
    Refused(String),
    /// The log or the state failed; the service cannot go on until it is restarted.
    #[error("metadata log failed: {0}")]
    Failed(String),
    /// The state ends before the log begins: it is an old one, or has lost what it had.
    #[error("the database ends at command {applied}, and the metadata log begins after command {purged}")]
    StateBehind { applied: u64, purged: u64 },
}

pub type Result<T> = std::result::Result<T, Error>;

/// How much of the room that the log has beyond a checkpoint's threshold is taken, in thousandths: at 1000 proposals wait for a checkpoint to end.
pub type Fill = Arc<dyn Fn() -> u32 + Send + Sync>;

/// What the log drives. `meta/server` implements it over redb; tests over a map.
pub trait StateMachine: Send + Sync + 'static {
    /// Applies committed commands in order and answers one reply each. Synchronous and short: it runs on the data thread.
    /// `tail` is opaque bytes of the log (its own membership and last-applied record) that the state must keep and hand back from
    /// `restore`, atomically with the effects. An error is final.
    fn apply(&self, entries: &[Entry], tail: Bytes) -> Result<Vec<Bytes>>;
    /// What a start finds: the index of the last durably applied command (0: none), and the `tail` kept with it.
    fn restore(&self) -> Result<(u64, Option<Bytes>)>;
    /// Index of the oldest entry of which the state still needs the bytes though it has applied it: from there on entries stay in the log
    /// whatever checkpoint covers them. `None`: none. It only grows, but for entries that are applied in between.
    fn hold(&self) -> Option<u64> {
        None
    }
    /// Index of an entry from which on a snapshot of the state that lies elsewhere needs the log. Entries are kept from there on as from `hold`, but
    /// only as long as they are no more than the log has room for. `None`: there is no such snapshot.
    fn keep(&self) -> Option<u64> {
        None
    }
    /// At a start, before anything is applied: entries from `hold` up to what is durably applied, as far as the log has them, in the order of
    /// the log. They are shown for their bytes only; one may be shown that was overwritten and comes again.
    fn restage(&self, entry: &Entry) -> Result<()> {
        let _ = entry;
        Ok(())
    }
    /// Where the state learns how urgent the end of a checkpoint is. Once, at a start.
    fn pace_by(&self, fill: Fill) {
        let _ = fill;
    }
    /// Begins a durable checkpoint of all that is applied now and returns its index when it is stable. In the background of whoever awaits it.
    fn checkpoint(&self) -> BoxFuture<'_, Result<u64>>;
    /// Captures an image of at least everything applied so far, including the bytes that `hold` protects.
    fn export(self: Arc<Self>) -> BoxFuture<'static, Result<Box<dyn ImageSource>>> {
        Box::pin(async { Err(Error::Refused("this database cannot be exported".into())) })
    }
    /// Prepares to receive another member's image, and discards any unfinished one. The current state stays in use.
    fn import(self: Arc<Self>) -> BoxFuture<'static, Result<Box<dyn ImageSink>>> {
        Box::pin(async { Err(Error::Refused("this database cannot be imported".into())) })
    }
    /// The index of the last command in the most recently installed image. It is durable together with that image.
    fn installed(&self) -> Option<u64> {
        None
    }
}

/// Reads an image of a state.
pub trait ImageSource: Send {
    /// The next chunk, of at most a few MiB, or `None` after the last.
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Bytes>>>;
    /// The index of the last command in the image. It is known at the latest after the last chunk.
    fn applied(&self) -> Option<u64>;
}

/// Receives the chunks of an [`ImageSource`], in order.
pub trait ImageSink: Send + Sync {
    /// After an error the sink must be dropped.
    fn write(&mut self, chunk: Bytes) -> BoxFuture<'_, Result<()>>;
    /// The log's `tail` in the image, once the image is complete.
    fn tail(&self) -> Option<Bytes>;
    /// Replaces the state atomically and durably. The log applies nothing meanwhile. An error is final.
    fn install(self: Box<Self>) -> BoxFuture<'static, Result<()>>;
}

/// One log. Callers cannot tell which implementation.
pub trait MetaLog: Send + Sync + 'static {
    /// Returns the state machine's reply once the command is durable on a quorum and applied.
    fn propose(&self, command: Bytes) -> BoxFuture<'_, Result<Bytes>>;
    /// Ok while this member may answer reads from its applied state (leader, lease valid).
    fn may_read(&self) -> Result<()>;
    /// Whether no later leader can exist yet. A single process on an external log may read without knowing this.
    fn is_sole_leader(&self) -> bool {
        self.may_read().is_ok()
    }
    /// The current leadership. The defaults of this and the next methods suit a log with one permanent leader.
    fn leadership(&self) -> Leadership {
        Leadership { leading: Some(Term::default()), ..Leadership::default() }
    }
    /// Waits until the leadership differs from `seen`. Cancel-safe.
    fn leadership_change(&self, seen: Leadership) -> BoxFuture<'_, Leadership> {
        let now = self.leadership();
        Box::pin(async move { if now == seen { std::future::pending().await } else { now } })
    }
    /// Like `propose`, but the command enters the log only in `term`. Returns at the latest when the term ends.
    /// After [`Error::NotLeader`] the command will never commit.
    fn propose_in(&self, _term: Term, command: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        self.propose(command)
    }
    /// Ok if this member leads `term` and no later leader exists yet. A read of the applied state that follows is linearizable.
    fn may_read_in(&self, _term: Term) -> Result<()> {
        self.may_read()
    }
    /// Like `may_read_in`, but waits instead of returning [`Error::Unconfirmed`]. A leader without a majority soon ends its term.
    fn confirm(&self, term: Term) -> BoxFuture<'_, Result<()>> {
        Box::pin(std::future::ready(self.may_read_in(term)))
    }
    /// The voters and learners, by id. Empty if the log has no network, or has not been added to a group yet.
    fn members(&self) -> Vec<Member> {
        Vec::new()
    }
    /// Changes the membership in `term`, and returns once the change is committed.
    fn change_members(&self, _term: Term, _change: MemberChange) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Err(Error::Refused("this metadata log has no network".into())) })
    }
    /// Ends this member's term and asks the most advanced other voter to lead. Does nothing without a term or such a voter.
    fn hand_over(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
    /// Tells this member where another one listens, after the known address has stopped answering.
    fn set_address(&self, _node: NodeId, _address: String) {}
    /// Whether this member has lost its log and may not vote yet.
    fn is_rejoining(&self) -> bool {
        false
    }
    /// Whether this member has learnt that the group was recovered from another node. Its log is then useless.
    fn is_superseded(&self) -> bool {
        false
    }
    /// Index of the last applied command.
    fn applied(&self) -> u64;
    /// What each device that may hold a copy of the log is doing. Empty: the log is not kept on devices.
    fn mirrors(&self) -> Vec<Mirror> {
        Vec::new()
    }
    /// Takes in on which devices copies may lie from now on. Returns when nothing more can be done about it, which may be after a copy was moved;
    /// answers folders that are still relied on although they were not to be kept.
    fn devices(&self, now: Devices) -> BoxFuture<'_, Vec<PathBuf>> {
        let _ = now;
        Box::pin(std::future::ready(Vec::new()))
    }
    /// How far it has come on every copy, to be kept outside of it ([`mirror::Config::reached`](crate::raft::mirror::Config::reached)).
    fn reached(&self) -> Option<Reached> {
        None
    }
    /// What the start could not make sure of, a sentence each.
    fn notes(&self) -> Vec<String> {
        Vec::new()
    }
    /// The device has no room for the log to grow: only commands that free room should be proposed until this is false again.
    /// On a leader, this is also true while the voters that have free space form no quorum.
    fn tight(&self) -> bool {
        false
    }
    /// What the log keeps for a snapshot that lies elsewhere.
    fn kept(&self) -> Kept {
        Kept::default()
    }
    /// Present if another service stores the log and elects the leader.
    fn external(&self) -> Option<&dyn ExternalLog> {
        None
    }
    /// Stops in order: nothing is in flight afterwards.
    fn shutdown(&self) -> BoxFuture<'_, ()>;
}

/// What a log keeps for a snapshot of the state that lies elsewhere.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Kept {
    /// It has every entry from this index on.
    pub first: u64,
    /// Bytes written since the entry that the snapshot ends at.
    pub bytes: u64,
    /// A checkpoint that finds more drops them.
    pub bytes_max: u64,
}

/// On which devices copies of the log may lie. A folder is named by its place among them all, which never changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Devices {
    /// All folders, those among them that the log was opened with.
    pub folders: Vec<Folder>,
    /// Of those that are there, one for each device.
    pub devices: Vec<Place>,
    /// Those that stay, there or not. The log relies on no other any more.
    pub kept: Vec<Place>,
    /// Those that lie on another device than before.
    pub renewed: Vec<Place>,
    /// Copies to keep, as far as there are devices. A lower number than before has no effect.
    pub copies: usize,
}

/// A device that may hold a copy of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mirror {
    /// The copy's folder.
    pub dir: PathBuf,
    /// `copy`, `filling`, `spare`, `late` or `lost`.
    pub role: &'static str,
    /// Records and bytes it lacks.
    pub lag_records: u64,
    pub lag_bytes: u64,
    /// Why it is out of service.
    pub why: Option<String>,
}

pub type SharedLog = Arc<dyn MetaLog>;
