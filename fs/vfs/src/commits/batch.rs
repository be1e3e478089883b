//! Commits the front of the queue: writes the files' data, flushes it once, and submits the batch.
//!
//! Small files travel inside the batch, or share stripes.
//! A file whose data meets any error takes the single-file path of `publish` afterwards,
//! which retries it or reports the loss. Its name is committed in either case.
//! A rename that replaces a file waits for that path. If the data is lost, the rename and the rest of the queue are lost with it.

use crate::commits::Commits;
use crate::data::publish::Snapshot;
use crate::data::shared::Shared;
use crate::inode::Inode;
use crate::tables::queue::{Entry, encoded_bytes};
use crate::tables::session::Session;
use futures::future::join_all;
use holdfast_meta_client::QUIET_NS;
use holdfast_meta_client::{MetaError, MetaResult};
use holdfast_objstore_proto::meta::{Attr, BATCH_STEPS_MAX, Change, Command, Kind, Outcome, Reply, Step};
use holdfast_objstore_proto::{InodeId, StripeId, StripeMeta};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// A larger batch is split. The log takes commands of up to 4 MiB.
const COMMAND_BYTES_MAX: usize = 3 << 20;

type Inodes = BTreeMap<InodeId, Arc<Inode>>;

type Snapshots = BTreeMap<InodeId, Snapshot>;

/// What the outcome of a step needs of it.
struct Summary {
    ino: InodeId,
    created: Option<InodeId>,
    is_essential: bool,
    is_replacement: bool,
    is_publish: bool,
    empties: bool,
}

impl Summary {
    fn of(change: &Change) -> Self {
        Self {
            ino: change.subject(),
            created: change.created(),
            is_essential: change.is_essential(),
            is_replacement: change.replacement().is_some(),
            is_publish: matches!(change, Change::Publish(_)),
            empties: matches!(change, Change::Empty { .. }),
        }
    }
}

/// A batch that cannot be committed alone, because it lacks the data of a file whose unlink comes later.
pub(super) struct Incomplete {
    pub entries: Vec<Entry>,
    pub shared: Shared,
}

impl Commits {
    /// `last` is the number of the last entry, and `shared` has the stripes that were written ahead. An error means that names are lost.
    pub(super) async fn commit_entries(
        &self,
        s: &Arc<Session>,
        entries: Vec<Entry>,
        last: u64,
        mut shared: Shared,
    ) -> MetaResult<Option<Incomplete>> {
        let by_number = |inode: &Arc<Inode>| (inode.ino, inode.clone());
        let inodes: Inodes = entries.iter().flat_map(|entry| &entry.inodes).map(by_number).collect();
        let subjects = entries.iter().map(|entry| entry.replacement().unwrap_or(&entry.inodes[0]));
        let files: Inodes = subjects.filter(|inode| inode.kind == Kind::File).map(by_number).collect();
        let mut dirty: Inodes = entries.iter().filter_map(Entry::written_file).map(by_number).collect();
        // The data of a file that this batch deletes may never be needed. A replacement can end the batch before that deletion.
        if entries.iter().all(|entry| entry.replacement().is_none()) {
            dirty.retain(|_, inode| {
                let st = inode.state.lock();
                let is_transient =
                    st.namespace.is_being_created() && st.attr.as_ref().is_some_and(|attr| attr.ctime - attr.btime < QUIET_NS);
                !st.is_nameless() || st.namespace.queued() > last || self.tables.keeps_versions() && !is_transient
            });
        }
        self.delegations.pin_nameless(s, inodes.values()).await;
        let in_order = entries.iter().filter_map(|entry| dirty.get(&entry.written_file()?.ino).cloned()).collect();
        shared.merge(Box::pin(self.writer.write_shared(s, in_order)).await);
        let (unshared, order) = self.write_and_lock(s, &dirty, &files, &mut shared).await;
        let lacks_unlink = |file: &Arc<Inode>| {
            let st = file.state.lock();
            st.data.is_abandoned() && st.namespace.queued() > last
        };
        if dirty.values().any(lacks_unlink) {
            return Ok(Some(Incomplete { entries, shared }));
        }

        let mut snapshots: Snapshots = unshared.values().filter_map(|file| Some((file.ino, self.writer.snapshot_now(s, file)?))).collect();
        let mut publishes = self.flush_files(s, &dirty, &mut snapshots).await;
        publishes.extend(shared.publishes().map(|publish| (publish.ino, Step { at: self.tables.now(), change: Change::Publish(publish) })));
        let mut steps = Vec::with_capacity(entries.len());
        // The user of each step. The steps that remain to be submitted are always the last ones.
        let mut uids = Vec::with_capacity(entries.len());
        let numbered = entries.iter().rev().zip((0..=last).rev());
        let mut numbers = Vec::from_iter(numbered.filter(|(entry, _)| entry.step.is_some()).map(|(_, number)| number));
        for entry in entries {
            steps.extend(entry.written_file().and_then(|file| publishes.remove(&file.ino)));
            uids.resize(steps.len(), entry.written_file().and_then(|file| file.last_writer.get()));
            steps.extend(entry.step.map(|step| keep_later_writes(step, &entry.inodes[0], entry.writes)));
            uids.resize(steps.len(), entry.uid);
        }
        // The rescue of closed files needs the flights in `shared`, so the session ends before they are dropped.
        let end_session = |_: &MetaError| self.delegations.evicted(s.generation);
        while let Some(first) = steps.first() {
            if let Some(ino) = first.change.replacement() {
                Box::pin(self.finish_replacement(s, &inodes[&ino], &mut snapshots, &mut shared)).await.inspect_err(end_session)?;
            }
            let is_ready =
                |ino, is_carried| is_whole(&inodes[&ino]) && (is_carried || !snapshots.contains_key(&ino) && !shared.contains(ino));
            let len = command_len(&steps, is_ready);
            let cut = first_cut(&steps[..len], &inodes);
            let remaining_uids = &uids[uids.len() - steps.len()..];
            let rest = steps.split_off(cut.map_or(len, |(index, _)| index + 1));
            steps = self
                .submit_batch(s, steps, remaining_uids, &mut numbers, &inodes, &mut snapshots, &mut shared)
                .await
                .inspect_err(end_session)?;
            if let Some((_, file)) = cut.filter(|_| steps.is_empty()) {
                let is_published = Box::pin(self.publish_rest(s, file, snapshots.remove(&file.ino))).await;
                if !is_published {
                    file.state.lock().data.note_dropped_data();
                }
            }
            steps.extend(rest);
        }
        let refused = Box::pin(self.writer.finish_shared(s, shared)).await;
        snapshots.extend(refused.iter().filter_map(|file| Some((file.ino, self.writer.snapshot_now(s, file)?))));
        join_all(snapshots.into_iter().map(|(ino, snapshot)| self.writer.publish_one(s, &inodes[&ino], snapshot))).await;
        dirty.values().for_each(|file| file.state.lock().data.end_publish());
        drop(order);

        inodes.values().for_each(|inode| self.dequeued(s, inode, last, dirty.contains_key(&inode.ino)));
        self.writer.forget_pressable();
        Ok(None)
    }

    /// Writes the `dirty` files that share no stripe, and locks the order of all `files`. Returns the former, and the locks.
    async fn write_and_lock<'a>(
        &self,
        s: &Arc<Session>,
        dirty: &Inodes,
        files: &'a Inodes,
        shared: &mut Shared,
    ) -> (Inodes, Vec<tokio::sync::MutexGuard<'a, ()>>) {
        loop {
            let mut unshared = dirty.clone();
            unshared.retain(|ino, _| !shared.contains(*ino));
            self.writer.write_files(s, &unshared).await;
            let mut order = Vec::with_capacity(files.len());
            for file in files.values() {
                order.push(file.order.lock().await);
            }
            let excluded = shared.prepare();
            if excluded.is_empty() {
                return (unshared, order);
            }
            drop(order);
            self.writer.fly_all(s, excluded).await;
        }
    }

    /// Returns the Publish of every file whose data is complete and durable.
    async fn flush_files(&self, s: &Session, files: &Inodes, snapshots: &mut Snapshots) -> BTreeMap<InodeId, Step> {
        let (flushed, _) =
            self.writer.stabilise(s, snapshots.values().flat_map(|snapshot| snapshot.stripes.iter().cloned()).collect::<Vec<_>>()).await;
        let flushed: HashMap<StripeId, Arc<StripeMeta>> = flushed.into_iter().map(|stripe| (stripe.id, stripe)).collect();
        let mut steps = BTreeMap::new();
        for (ino, snapshot) in snapshots {
            let mut stable: Vec<_> = snapshot.stripes.iter().filter_map(|stripe| flushed.get(&stripe.id).cloned()).collect();
            if stable.len() < snapshot.stripes.len() {
                Box::pin(self.writer.resend_lost(s, &files[ino], snapshot, &mut stable)).await;
            }
            if stable.len() == snapshot.stripes.len() && !snapshot.covers_dropped_data(&files[ino].state.lock()) {
                steps.insert(*ino, Step { at: self.tables.now(), change: Change::Publish(snapshot.to_publish(*ino, stable.clone())) });
            }
            snapshot.stable = Some(stable);
        }
        steps
    }

    /// Publishes what the steps so far have left of a file that is about to replace another one. The caller holds its order.
    async fn finish_replacement(&self, s: &Arc<Session>, file: &Inode, snapshots: &mut Snapshots, shared: &mut Shared) -> MetaResult<()> {
        let mut snapshot = snapshots.remove(&file.ino);
        if let Some(flight) = shared.take_flight(file.ino) {
            self.writer.fly_all(s, vec![flight]).await;
            snapshot = self.writer.snapshot_now(s, file);
        }
        if !self.publish_rest(s, file, snapshot).await || s.is_over() || file.state.lock().data.has_dropped_data() {
            return Err(MetaError::Failed(format!("{} has lost data, so it replaces no other file", file.ino)));
        }
        Ok(())
    }

    /// Publishes `snapshot`, and whatever one Publish could not hold. Returns false after a failure, which the file's handles report.
    async fn publish_rest(&self, s: &Session, file: &Inode, mut snapshot: Option<Snapshot>) -> bool {
        let rest = || {
            let is_cut = file.state.lock().data.is_cut();
            if is_cut { self.writer.snapshot_now(s, file) } else { None }
        };
        let mut is_published = true;
        while let Some(snapshot) = snapshot.take().or_else(rest) {
            is_published &= self.writer.publish_one(s, file, snapshot).await.is_ok();
        }
        is_published
    }

    /// Removes the snapshots that it has published. Returns the steps from a replacement on whose Publish was refused.
    /// `numbers` has the entries whose steps are not acknowledged, with the next one last.
    async fn submit_batch(
        &self,
        s: &Session,
        steps: Vec<Step>,
        uids: &[Option<u32>],
        numbers: &mut Vec<u64>,
        inodes: &Inodes,
        snapshots: &mut Snapshots,
        shared: &mut Shared,
    ) -> MetaResult<Vec<Step>> {
        let summary = Vec::from_iter(steps.iter().map(|step| Summary::of(&step.change)));
        let first_replacement = steps.iter().position(|step| step.change.replacement().is_some()).unwrap_or(steps.len());
        let mut spare = steps[first_replacement..].to_vec();

        self.tables.metrics().vfs_batches.inc();
        let Reply::Batch(outcomes) = self.writer.submit_flushed(s, Command::Batch(steps), &uids[..summary.len()], s.resumptions()).await?
        else {
            return Err(MetaError::Failed("unexpected reply to a batch".into()));
        };

        let (mut result, mut acknowledged) = (Ok(Vec::new()), None);
        for (index, (Summary { ino, created, is_essential, is_replacement, is_publish, empties }, outcome)) in
            summary.into_iter().zip(outcomes).enumerate()
        {
            match outcome {
                Outcome::Failed(MetaError::PublishRefused(_)) if is_replacement && index > 0 => {
                    result = Ok(spare.split_off(index - first_replacement));
                    break;
                }
                Outcome::Failed(error) if is_essential => {
                    result = Err(error);
                    break;
                }
                // A failed Publish keeps its snapshot. A SetAttr fails only if the inode has been freed.
                Outcome::Failed(_) => {}
                Outcome::Done if empties => {
                    let mut st = inodes[&ino].state.lock();
                    st.note_emptied();
                    self.writer.note_empty_map(s, ino, &mut st);
                    // The old contents are gone. If the file has been closed meanwhile, the new ones are due.
                    s.queue.hurry(st.namespace.queued());
                }
                Outcome::Done | Outcome::Orphaned(_) => {
                    if let Some(ino) = created {
                        let mut st = inodes[&ino].state.lock();
                        st.namespace.end_creation();
                        self.writer.note_empty_map(s, ino, &mut st);
                    }
                }
                Outcome::Published { mapped, change } => {
                    let own = inodes[&ino].state.lock().attr.clone();
                    if let (Some(snapshot), Some(own)) = (snapshots.remove(&ino).or_else(|| shared.published(s, ino)), own) {
                        self.writer.published_in_batch(s, &inodes[&ino], snapshot, Attr { mapped, change, ..own });
                    }
                }
            }
            if !is_publish {
                acknowledged = numbers.pop();
            }
        }

        // If the session ends before the next command, a rescue starts from here.
        if let Some(number) = acknowledged {
            self.delegations.returns.note_commit(s, number);
        }
        result
    }

    fn dequeued(&self, s: &Session, inode: &Arc<Inode>, last: u64, was_written: bool) {
        let forgotten = {
            let mut st = inode.state.lock();
            let was_being_linked = st.namespace.is_being_linked();
            if !s.is_over() && st.namespace.dequeue_through(last) {
                st.leave_backlog();
                if was_being_linked {
                    self.delegations.unpin(inode, &mut st);
                }
                if was_written && st.writers == 0 {
                    // A seal may have left out later appends.
                    st.note_close(self.tables.clock.boot_ns());
                }
                self.writer.deactivate(inode, &mut st);
            }
            st.lookups == 0
        };
        inode.changed.notify_waiters();
        if forgotten {
            self.reap(inode);
        }
    }
}

/// A write after a queued SetAttr or ACL can be published before it. The step must not undo that write's timestamps or restore set-ID bits.
fn keep_later_writes(mut step: Step, subject: &Inode, writes: u64) -> Step {
    if let Change::SetAttr { change, .. } = &mut step.change {
        let st = subject.state.lock();
        if let Some(own) = st.attr.as_ref().filter(|_| st.data.attr_changes() != writes) {
            change.mode = change.mode.map(|mode| mode & (own.mode | !(libc::S_ISUID | libc::S_ISGID)));
            (change.mtime, change.ctime) = (change.mtime.and(Some(own.mtime)), Some(own.ctime));
        }
    }
    if let Change::SetXattr(change) = &mut step.change
        && change.access_acl().is_some()
    {
        let st = subject.state.lock();
        change.clear_sgid |= st.data.attr_changes() != writes && st.attr.as_ref().is_some_and(|own| own.mode & libc::S_ISGID == 0);
    }
    step
}

/// Whether the file's latest snapshot has all of its data.
fn is_whole(file: &Inode) -> bool {
    let st = file.state.lock();
    !st.data.is_cut() && !st.data.has_dropped_data()
}

/// The first Publish that has only a part of its file. The rest must be committed before the next step.
fn first_cut<'a>(steps: &[Step], inodes: &'a Inodes) -> Option<(usize, &'a Inode)> {
    let publishes = steps.iter().enumerate().filter(|(_, step)| matches!(step.change, Change::Publish(_)));
    publishes.map(|(index, step)| (index, &*inodes[&step.change.subject()])).find(|(_, file)| file.state.lock().data.is_cut())
}

/// The number of steps that go into the next command. It ends before a replacement whose data may be incomplete at that point.
/// `is_ready` gets the file, and whether the command carries its Publish.
fn command_len(steps: &[Step], is_ready: impl Fn(InodeId, bool) -> bool) -> usize {
    let mut bytes = 0;
    for (index, step) in steps.iter().enumerate() {
        bytes += encoded_bytes(&step.change);
        let is_carried =
            |ino| steps[..index].iter().rev().any(|step| matches!(&step.change, Change::Publish(publish) if publish.ino == ino));
        let waits = step.change.replacement().is_some_and(|ino| !is_ready(ino, is_carried(ino)));
        if index > 0 && (waits || bytes > COMMAND_BYTES_MAX || index == BATCH_STEPS_MAX) {
            return index;
        }
    }
    steps.len()
}
