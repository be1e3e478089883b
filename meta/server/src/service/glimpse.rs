//! Reads that may consult several inodes with foreign writers.
//!
//! Each writer is asked at most once per read. What it changes after its answer is concurrent with the read, so a busy writer
//! cannot starve a reader. Only a callback that this read started counts: an earlier glimpse may predate a completed write.

use super::cold::Rows;
use super::core::Core;
use super::grace::Subject;
use super::grants::{Blocked, Grants};
use super::session::Session;
use crate::state::Layers;
use holdfast_meta_client::{Glimpsed, Grant};
use holdfast_meta_core::StateError;
use holdfast_meta_core::lease::{Ask, Asker};
use holdfast_objstore_proto::meta::{Attr, Kind, MetaResult};
use holdfast_objstore_proto::{InodeId, SessionId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Callbacks that one read waits for at a time.
const CALLBACKS_MAX: usize = 64;
/// A listing stops recalling new files after this many rounds. By then only concurrent changes bring more of them onto its page.
const ROUNDS_MAX: usize = 4;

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
}

/// One attempt at a read. Its result is discarded if any inode was blocked.
pub(super) struct Attempt<'a> {
    grants: &'a Grants,
    asker: Asker,
    now_ns: u64,
    progress: &'a mut Progress,
    blocked: Vec<(InodeId, Blocked)>,
}

impl Attempt<'_> {
    /// The read needs the names or attributes of `ino`.
    pub fn glimpse(&mut self, ino: InodeId) {
        if !self.progress.answers.contains_key(&ino) {
            self.ask(ino, Ask::Glimpse);
        }
    }

    /// The read passes through `dir` and wants no delegation on it.
    pub fn traverse(&mut self, dir: InodeId) {
        let writer = self.grants.lock().table().row(dir).writer();
        if writer.is_none_or(|writer| !self.progress.drained.contains(&writer)) {
            self.progress.path.extend(writer.map(|writer| (dir, writer)));
            self.glimpse(dir);
        }
    }

    /// The read returns this inode as an object. An ETag describes committed data, so the writer of a file is recalled.
    pub fn object(&mut self, attr: &Attr) {
        if attr.kind == Kind::Dir {
            return self.traverse(attr.ino);
        }
        let row = self.grants.lock().table().row(attr.ino);
        let Progress { files, rounds, .. } = &mut *self.progress;
        if row.hides(self.asker.session) && (*rounds < ROUNDS_MAX || files.contains_key(&attr.ino)) {
            let stamp = row.holds.iter().map(|hold| hold.stamp).max();
            if stamp <= *files.entry(attr.ino).or_insert(stamp) {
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
        match (self.try_grant(committed.ino), self.progress.answers.get(&committed.ino)) {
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
    pub(super) async fn read_past_writers<T>(
        self: &Arc<Self>,
        session: &Session,
        subject: Subject<'_>,
        rows: Rows<'_>,
        read: impl Fn(&Layers, &mut Attempt<'_>) -> Result<MetaResult<T>, StateError>,
    ) -> MetaResult<T> {
        self.pass_grace(Some(session.id), subject).await?;
        let asker = Asker { session: session.id, caching: session.caching };
        let mut progress = Progress::default();
        let result = loop {
            let files_before = progress.files.len();
            let try_read = || {
                self.admits(session)?;
                let mut attempt =
                    Attempt { grants: &self.grants, asker, now_ns: self.now_ns(), progress: &mut progress, blocked: Vec::new() };
                let result = self.view(|kv| read(kv, &mut attempt));
                // The callbacks must start even if a page was missing.
                if attempt.is_blocked() { Ok(Err(attempt.blocked)) } else { result.map(Ok) }
            };
            let blocked = match self.when_cached(rows, try_read).await {
                Ok(Err(blocked)) => blocked,
                Ok(Ok(found)) => break Ok(found),
                Err(e) => break Err(e),
            };
            let (inos, waits): (Vec<_>, Vec<_>) = blocked.into_iter().map(|(ino, blocked)| (ino, self.begin(blocked))).unzip();
            let answered = self.wait_for_holder(session, futures::future::join_all(waits)).await?;
            progress.rounds += usize::from(progress.files.len() > files_before && inos.iter().all(|ino| progress.files.contains_key(ino)));
            for (ino, answer) in inos.into_iter().zip(answered) {
                progress.answers.extend(answer.map(|answer| (ino, answer)));
                progress.drained.extend(progress.path.get(&ino).filter(|_| answer == Some(Glimpsed::Shared)));
            }
        };
        self.metrics.reads.inc();
        result
    }
}
