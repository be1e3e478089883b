//! The task that commits a session's queue.
//!
//! Batches commit one at a time and in order. While one commits, the next full ones already write their shared stripes.
//! The devices would otherwise idle during each flush and commit of a short backlog.

use crate::commits::Commits;
use crate::commits::batch::Incomplete;
use crate::data::shared::Shared;
use crate::tables::queue::{Entry, Next};
use crate::tables::session::Session;
use holdfast_meta_client::{MetaError, MetaResult};
use holdfast_objstore_proto::meta::BATCH_STEPS_MAX;
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinHandle;

/// The longest delay while entries keep coming.
const AGE_MAX: Duration = Duration::from_millis(800);
/// The same with a store that charges per request.
const STORE_AGE_MAX: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(100);

/// Entries that have left the queue before their turn. The queue's bound still counts them.
struct Ahead {
    entries: Vec<Entry>,
    last: u64,
    shared: JoinHandle<Shared>,
}

pub(super) async fn commit_until_empty(commits: Weak<Commits>, s: Arc<Session>) {
    let mut ahead = VecDeque::new();
    while let Some(commits) = commits.upgrade().filter(|_| !s.is_over()) {
        let committed = if ahead.is_empty() {
            let age_max = if commits.tables.config.batch_writeback { STORE_AGE_MAX } else { AGE_MAX };
            match s.queue.next(commits.tables.boot_time(), age_max) {
                Next::Commit(entries, last) => commits.commit(&s, &mut ahead, entries, last, Shared::default()).await,
                Next::Wait => {
                    drop(commits);
                    let _ = tokio::time::timeout(POLL, s.queue.woken()).await;
                    continue;
                }
                Next::End => return,
            }
        } else {
            Box::pin(commits.commit_written(&s, &mut ahead)).await
        };

        if let Err(error) = committed {
            // The caches show changes that will never exist. Ending the session drops them and reports the loss.
            tracing::warn!(%error, "queued changes could not be committed");
            commits.delegations.evicted(s.generation);
            return s.meta.abandon_session().await;
        }
    }
}

impl Commits {
    async fn commit(
        &self,
        s: &Arc<Session>,
        ahead: &mut VecDeque<Ahead>,
        mut entries: Vec<Entry>,
        mut last: u64,
        mut shared: Shared,
    ) -> MetaResult<()> {
        loop {
            s.queue.begin_commit(last);
            let commit = Box::pin(self.commit_entries(s, entries, last, shared));
            let Some(incomplete) = self.write_ahead_during(s, ahead, commit).await? else { break };

            Incomplete { entries, shared } = incomplete;
            while let Some(next) = ahead.pop_front() {
                shared.merge(next.shared.await.map_err(|error| MetaError::Failed(error.to_string()))?);
                entries.extend(next.entries);
            }
            let (rest, newest) = s.queue.take_all();
            entries.extend(rest);
            last = newest;
        }

        s.queue.committed(last);
        Ok(())
    }

    /// Commits the first batch of `ahead`, with those after it that are written by then.
    async fn commit_written(&self, s: &Arc<Session>, ahead: &mut VecDeque<Ahead>) -> MetaResult<()> {
        let mut entries = Vec::new();
        let mut last = 0;
        let mut shared = Shared::default();
        // A longer batch would be split into commands, perhaps between entries that a rewrite has tied together.
        let may_join = |next: &Ahead, count: usize| next.shared.is_finished() && count + next.entries.len() <= BATCH_STEPS_MAX;
        while let Some(next) = ahead.pop_front_if(|next| entries.is_empty() || may_join(next, entries.len())) {
            let written = if entries.is_empty() { self.write_ahead_during(s, ahead, next.shared).await } else { next.shared.await };
            shared.merge(written.map_err(|error| MetaError::Failed(error.to_string()))?);
            entries.extend(next.entries);
            last = next.last;
        }
        if s.is_over() {
            return Ok(());
        }
        self.commit(s, ahead, entries, last, shared).await
    }

    async fn write_ahead_during<T>(&self, s: &Arc<Session>, ahead: &mut VecDeque<Ahead>, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                done = &mut work => return done,
                (entries, last) = s.queue.take_ahead() => {
                    let files = entries.iter().filter_map(Entry::written_file).cloned().collect();
                    let writing = self.writer.clone().write_ahead(s.clone(), files, last - entries.len() as u64);
                    ahead.push_back(Ahead { entries, last, shared: tokio::spawn(writing) });
                }
            }
        }
    }
}
