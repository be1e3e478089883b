//! Reads that may consult several inodes with foreign writers.
//!
//! Each writer is asked at most once per read. What it changes after its answer is concurrent with the read, so a busy writer
//! cannot starve a reader. Only a callback that this read started counts: an earlier glimpse may predate a completed write.

use super::grants::{Blocked, Grants};
use crate::service::core::Core;
use crate::service::reads::cold::Rows;
use crate::service::sessions::grace::Subject;
use crate::service::sessions::session::Session;
use crate::state::Layers;
use holdfast_meta_client::{Glimpsed, Grant, Wanted};
use holdfast_meta_core::lease::{Ask, Asker, Hold, NameChanges, Part, Row, Using};
use holdfast_meta_core::{StateError, Traversal, read};
use holdfast_objstore_proto::meta::{Attr, Kind, MetaResult, Name};
use holdfast_objstore_proto::{InodeId, SessionId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// Callbacks that one read waits for at a time.
const CALLBACKS_MAX: usize = 64;
/// A listing stops recalling new files after this many rounds. By then only concurrent changes bring more of them onto its page.
const ROUNDS_MAX: usize = 4;
/// A read of data recalls after this many peeks that a newer write has overtaken.
const PEEKS_MAX: usize = 3;
/// The cookie of `..`.
const LISTING_START: u64 = 2;

/// What a read has learned in earlier attempts.
#[derive(Default)]
struct Progress {
    answers: BTreeMap<InodeId, Glimpsed>,
    /// The writer that each directory on the path had when it was glimpsed.
    path: BTreeMap<InodeId, SessionId>,
    /// A mount commits its whole queue before it shares a directory, so its other directories need no glimpse.
    drained: BTreeSet<SessionId>,
    /// The newest stamp of each file when it was first in the way.
    files: BTreeMap<InodeId, Option<u64>>,
    rounds: usize,
    /// The latest answer of each hold, by its stamp.
    peeks: BTreeMap<(InodeId, u64), Glimpsed>,
    /// The newest share of each inode when the read first met it. Later shares have only concurrent changes.
    last_shares: BTreeMap<InodeId, u64>,
    /// For a read of data: the size before the bytes were asked for, and the stamp of each hold that has answered for them.
    size_min: Option<u64>,
    data_peeks: Vec<u64>,
    has_recalled_owners: bool,
}

/// One attempt at a read. Its result is discarded if any inode was blocked.
pub(crate) struct Attempt<'a> {
    grants: &'a Grants,
    asker: Asker,
    now_ns: u64,
    lingering: &'a [SessionId],
    progress: &'a mut Progress,
    blocked: Vec<(InodeId, Blocked)>,
}

impl Attempt<'_> {
    fn inspect<T>(&self, ino: InodeId, look: impl FnOnce(&Row) -> T) -> T {
        look(&self.grants.lock().table().row(ino))
    }

    /// Asks the writer, or the shares that have `part`. With `None`, a writer must give up a directory.
    fn glimpse(&mut self, ino: InodeId, part: Part<'_>, wanted: Option<Wanted>) {
        let mut rows = self.grants.lock();
        if !rows.hides(ino, self.asker.session) {
            return;
        }
        if !rows.table().row(ino).is_shared() {
            if !self.progress.answers.contains_key(&ino) && self.blocked.len() < CALLBACKS_MAX {
                let asked = rows.ask(ino, Asker { caching: false, ..self.asker }, Ask::Glimpse, self.now_ns);
                self.block(ino, asked.err(), wanted);
            }
            return;
        }
        let newest = rows.table().row(ino).holds.iter().map(|hold| hold.stamp).max().unwrap_or(0);
        let last = *self.progress.last_shares.entry(ino).or_insert(newest);
        let owners = rows.table().row(ino).owners(part);
        for hold in owners {
            if hold.stamp <= last && !self.progress.peeks.contains_key(&(ino, hold.stamp)) {
                let blocked = rows.decide(ino, self.asker.session, self.now_ns, |row| row.peek(hold));
                self.block(ino, blocked, wanted.clone().or(Some(Wanted::NoData)));
            }
        }
    }

    fn block(&mut self, ino: InodeId, mut blocked: Option<Blocked>, peek: Option<Wanted>) {
        if let Some(Blocked::Glimpse { wanted, .. }) = &mut blocked {
            *wanted = peek;
        }
        self.blocked.extend(blocked.map(|blocked| (ino, blocked)));
    }

    /// Whether the directory's only holders are mounts that linger. A read that needs none of their changes takes the committed state.
    pub fn has_only_lingering_holders(&self, dir: InodeId) -> bool {
        !self.lingering.is_empty()
            && self.inspect(dir, |row| !row.holds.is_empty() && row.holds.iter().all(|hold| self.lingering.contains(&hold.session)))
    }

    pub fn has_waiting_names(&self, dir: InodeId) -> bool {
        self.grants.lock().table().has_waiting_names(dir)
    }

    /// Waits for the waiting names that the read `meets`. False if the directory has none, so that its holders must be glimpsed.
    pub fn pass_waiting_names(&mut self, dir: InodeId, meets: impl Fn(&NameChanges) -> bool) -> bool {
        let mut rows = self.grants.lock();
        let has_waiting_names = rows.table().has_waiting_names(dir);
        if has_waiting_names {
            self.blocked.extend(rows.pass_waiting_names(dir, self.asker.session, self.now_ns, meets).map(|blocked| (dir, blocked)));
        }
        has_waiting_names
    }

    pub fn names(&mut self, dir: InodeId, part: Part<'_>) {
        if let Part::Name(name) = part
            && self.pass_waiting_names(dir, |waiting| waiting.contains_key(name))
        {
            return;
        }
        let wanted = match part {
            Part::Name(name) => Wanted::Name(name.clone()),
            _ => Wanted::NoData,
        };
        self.glimpse(dir, part, Some(wanted));
    }

    /// POSIX leaves it open whether a listing shows changes after its start, so only its first page disturbs writers.
    /// If each page made a writer commit, each would bring new names, and the listing would never reach the end.
    /// Returns the waiting names for the first page.
    pub fn listing(&mut self, dir: InodeId, after: u64) -> NameChanges {
        if self.pass_waiting_names(dir, |_| false) {
            return if after <= LISTING_START { self.inspect(dir, Row::waiting_names) } else { NameChanges::new() };
        }
        if after <= LISTING_START || !self.inspect(dir, |row| row.is_shared() || row.has_current_writer(self.asker.session)) {
            self.names(dir, Part::All);
        }
        NameChanges::new()
    }

    /// Call it before [`Self::attr`]. The claims of a directory tell its attributes without a callback.
    pub fn attributes(&mut self, kv: &Layers, committed: &Attr) -> Result<(), StateError> {
        if committed.kind == Kind::Dir && self.pass_waiting_names(committed.ino, |_| false) {
            let kind_of = |name: &Name| Ok(read::lookup(kv, committed.ino, name)?.ok().flatten().map(|entry| entry.attr.kind));
            return self.grants.lock().change(committed.ino, |row| row.count_waiting_names(committed.change, kind_of));
        }
        if committed.kind == Kind::Dir && self.inspect(committed.ino, |row| row.is_shared() && !row.has_unknown_claims()) {
            return super::shares::settle_names(kv, &mut self.grants.lock(), committed);
        }
        if committed.kind == Kind::Dir && self.has_only_lingering_holders(committed.ino) {
            return Ok(());
        }
        let wanted = if committed.kind == Kind::Dir { Wanted::Attributes } else { Wanted::NoData };
        self.glimpse(committed.ino, Part::All, Some(wanted));
        Ok(())
    }

    pub fn flush(&mut self, ino: InodeId) {
        self.glimpse(ino, Part::All, Some(Wanted::AllData));
    }

    /// Committed attributes with what the remaining holders have reported. A hold that has ended has committed everything.
    fn newest(&self, row: &Row, committed: Attr) -> Attr {
        if committed.kind == Kind::Dir {
            return row.with_claimed_names(committed);
        }
        row.holds.iter().fold(committed, |attr, hold| match (self.progress.peeks.get(&(attr.ino, hold.stamp)), hold.using) {
            (Some(answer), Using::Share) => answer.merge(attr),
            (Some(answer), Using::Write) => answer.overlay(attr),
            _ => attr,
        })
    }

    /// The read needs these bytes of a file. Returns the size that belongs to them.
    ///
    /// The size is learnt before the bytes. Otherwise a later write could extend the file over bytes that are still buffered.
    pub fn data(&mut self, committed: &Attr, range: &Range<u64>) -> u64 {
        let (ino, session) = (committed.ino, self.asker.session);
        let (is_shared, is_busy) = self.inspect(ino, |row| (row.is_shared(), row.has_busy_writer(session)));

        if !is_shared && !is_busy {
            self.ask(ino, Ask::Look);
            return committed.size;
        }

        if is_shared && self.progress.size_min.is_none() && range.end > committed.size {
            self.glimpse(ino, Part::All, Some(Wanted::NoData));
        }
        if self.is_blocked() {
            return 0;
        }

        let mut rows = self.grants.lock();
        let (size_max, owners, confirmed) = {
            let row = rows.table().row(ino);
            let owners = row.owners(Part::Bytes(range));
            let confirmed = owners.first().and_then(|hold| self.confirmed_size(&row, hold, committed));
            (self.newest(&row, committed.clone()).size, owners, confirmed)
        };

        let size_min = *self.progress.size_min.get_or_insert(size_max);
        let blocked = match (&owners[..], confirmed) {
            // Without an owner, all of the range is committed.
            ([], _) => return size_max,
            ([_], Some(size)) => return size.max(size_min).min(size_max),
            ([hold], None) if self.progress.data_peeks.len() < PEEKS_MAX => rows.decide(ino, session, self.now_ns, |row| row.peek(*hold)),
            _ => {
                // One owner can claim again while the others still commit. Only a recall of all shares prevents that.
                let is_repeated = std::mem::replace(&mut self.progress.has_recalled_owners, true) && owners.iter().any(|hold| !hold.called);
                rows.decide(ino, session, self.now_ns, |row| row.vacate(if is_repeated { Part::All } else { Part::Bytes(range) }))
            }
        };

        if let Some(Blocked::Glimpse { hold, .. }) = &blocked {
            self.progress.peeks.remove(&(ino, hold.stamp));
            self.progress.data_peeks.push(hold.stamp);
        }
        self.block(ino, blocked, Some(Wanted::Bytes { range: range.clone(), size_min }));
        0
    }

    /// The size in the holder's answer about the bytes. A later Publish voids the answer, because it may carry only part of a write.
    fn confirmed_size(&self, row: &Row, hold: &Hold, committed: &Attr) -> Option<u64> {
        let &Glimpsed::Busy { size, number, .. } = self.progress.peeks.get(&(committed.ino, hold.stamp))? else { return None };
        let published = row.write_number(hold.session).unwrap_or(committed.number);
        (self.progress.data_peeks.contains(&hold.stamp) && published <= number).then_some(size)
    }

    /// The read has followed a key.
    pub fn follow(&mut self, path: &Traversal) {
        for dir in &path.dirs {
            self.traverse(*dir, |waiting| path.meets(*dir, waiting));
        }
    }

    /// The read passes through `dir` and wants no delegation on it.
    pub fn traverse(&mut self, dir: InodeId, meets: impl Fn(&NameChanges) -> bool) {
        if self.pass_waiting_names(dir, meets) {
            return;
        }
        let writer = self.grants.lock().table().row(dir).writer();
        if writer.is_none_or(|writer| !self.progress.drained.contains(&writer)) {
            self.progress.path.extend(writer.map(|writer| (dir, writer)));
            self.glimpse(dir, Part::All, None);
        }
    }

    /// The read returns this inode as an object. An ETag describes committed data, so the writer of a file is recalled.
    pub fn object(&mut self, attr: &Attr) {
        if attr.kind == Kind::Dir {
            return self.traverse(attr.ino, |_| false);
        }
        let row = self.grants.lock().table().row(attr.ino);
        let Progress { files, rounds, .. } = &mut *self.progress;
        if row.hides(self.asker.session) && (*rounds < ROUNDS_MAX || files.contains_key(&attr.ino)) {
            let stamp = row.holds.iter().map(|hold| hold.stamp).max();
            let oldest = if row.is_shared() { row.holds.iter().map(|hold| hold.stamp).min() } else { stamp };
            if oldest <= *files.entry(attr.ino).or_insert(stamp) {
                self.ask(attr.ino, Ask::Look);
            }
        }
    }

    fn ask(&mut self, ino: InodeId, ask: Ask) {
        let mut rows = self.grants.lock();
        if self.blocked.len() < CALLBACKS_MAX && rows.hides(ino, self.asker.session) {
            let asked = rows.ask(ino, Asker { caching: false, ..self.asker }, ask, self.now_ns);
            self.blocked.extend(asked.err().map(|blocked| (ino, blocked)));
        }
    }

    /// A read delegation, if it needs no callback. `None` if the inode has a foreign writer.
    fn try_grant(&self, ino: InodeId) -> Option<Grant> {
        let mut rows = self.grants.lock();
        if self.is_blocked() || rows.hides(ino, self.asker.session) { None } else { rows.ask(ino, self.asker, Ask::Look, self.now_ns).ok() }
    }

    /// Call it after every glimpse.
    pub fn grant(&self, ino: InodeId) -> Grant {
        self.try_grant(ino).unwrap_or(Grant::Through)
    }

    /// The current attributes of a glimpsed inode.
    pub fn attr(&self, committed: Attr) -> (Attr, Grant) {
        if committed.kind == Kind::Dir && self.has_waiting_names(committed.ino) {
            return (self.inspect(committed.ino, |row| row.with_claimed_names(committed)), Grant::Through);
        }
        match (self.try_grant(committed.ino), self.progress.answers.get(&committed.ino)) {
            (None, _) if self.inspect(committed.ino, Row::is_shared) => {
                (self.inspect(committed.ino, |row| self.newest(row, committed)), Grant::Through)
            }
            (None, Some(answer)) => (answer.overlay(committed), Grant::Through),
            (grant, _) => (committed, grant.unwrap_or(Grant::Through)),
        }
    }

    pub fn is_blocked(&self) -> bool {
        !self.blocked.is_empty()
    }
}

impl Core {
    /// Repeats `read` until no writer is in its way. Even an error such as `NotFound` counts only then.
    pub(crate) async fn read_past_writers<T>(
        self: &Arc<Self>,
        session: &Session,
        subject: Subject<'_>,
        rows: Rows<'_>,
        read: impl Fn(&Layers, &mut Attempt<'_>) -> Result<MetaResult<T>, StateError>,
    ) -> MetaResult<T> {
        self.pass_grace_to_read(session.id, subject).await?;

        let asker = Asker { session: session.id, caching: session.caching };
        let mut progress = Progress::default();

        let result = loop {
            let files_before = progress.files.len();
            let lingering = self.lingering_ids();
            let try_read = || {
                self.admits(session)?;
                let mut attempt = Attempt {
                    grants: &self.grants,
                    asker,
                    now_ns: self.now_ns(),
                    lingering: &lingering,
                    progress: &mut progress,
                    blocked: Vec::new(),
                };
                let result = self.view(|kv| read(kv, &mut attempt));
                // The callbacks must start even if a page was missing.
                if attempt.is_blocked() { Ok(Err(attempt.blocked)) } else { result.map(Ok) }
            };

            let blocked = match self.when_cached(rows, try_read).await {
                Ok(Err(blocked)) => blocked,
                Ok(Ok(found)) => break Ok(found),
                Err(e) => break Err(e),
            };
            let glimpsed = |(_, blocked): &(InodeId, Blocked)| if let Blocked::Glimpse { hold, .. } = blocked { Some(*hold) } else { None };
            let holds = Vec::from_iter(blocked.iter().map(glimpsed));

            let (inos, waits): (Vec<_>, Vec<_>) =
                blocked.into_iter().map(|(ino, blocked)| (ino, self.begin_for_read(blocked, &lingering))).unzip();
            let answered = self.wait_for_holder(session, futures::future::join_all(waits)).await?;

            progress.rounds += usize::from(progress.files.len() > files_before && inos.iter().all(|ino| progress.files.contains_key(ino)));
            for ((ino, hold), answer) in inos.into_iter().zip(holds).zip(answered) {
                progress.peeks.extend(hold.zip(answer).map(|(hold, answer)| ((ino, hold.stamp), answer)));
                if hold.is_some_and(|hold| hold.using == Using::Share) {
                    continue;
                }
                progress.answers.extend(answer.map(|answer| (ino, answer)));
                progress.drained.extend(progress.path.get(&ino).filter(|_| answer == Some(Glimpsed::Shared)));
            }
        };

        self.metrics.reads.inc();
        result
    }
}
