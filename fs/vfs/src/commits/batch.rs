//! Commits the front of the queue: writes the files' data, flushes it once, and submits the batch.
//!
//! Small files travel inside the batch, or share stripes.
//! A file whose data meets any error takes the single-file path of `publish` afterwards,
//! which retries it or reports the loss. Its name is committed in either case.

use crate::commits::Commits;
use crate::data::publish::Snapshot;
use crate::data::shared::Shared;
use crate::inode::Inode;
use crate::tables::queue::Entry;
use crate::tables::session::Session;
use futures::future::join_all;
use holdfast_meta_client::{MetaError, MetaResult};
use holdfast_objstore_proto::meta::{Attr, Change, Command, Kind, Outcome, Reply, Step};
use holdfast_objstore_proto::{InodeId, StripeId, StripeMeta};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// A larger batch is split. The log takes commands of up to 4 MiB.
const COMMAND_BYTES_MAX: usize = 3 << 20;

type Inodes = BTreeMap<InodeId, Arc<Inode>>;

type Snapshots = BTreeMap<InodeId, Snapshot>;

impl Commits {
    /// `last` is the number of the last entry. An error means that names are lost.
    pub(super) async fn commit_entries(&self, s: &Arc<Session>, entries: Vec<Entry>, last: u64) -> MetaResult<()> {
        let by_number = |inode: &Arc<Inode>| (inode.ino, inode.clone());
        let inodes: Inodes = entries.iter().flat_map(|entry| &entry.inodes).map(by_number).collect();
        let files: Inodes = entries.iter().map(|entry| &entry.inodes[0]).filter(|inode| inode.kind == Kind::File).map(by_number).collect();
        let mut dirty: Inodes = entries.iter().filter(|entry| entry.step.is_none()).map(|entry| by_number(&entry.inodes[0])).collect();
        // The data of a file that this batch deletes may never be needed.
        dirty.retain(|_, inode| {
            let st = inode.state.lock();
            !st.is_nameless() || st.namespace.queued() > last
        });
        let in_order =
            entries.iter().filter(|entry| entry.step.is_none()).filter_map(|entry| dirty.get(&entry.inodes[0].ino).cloned()).collect();
        let mut shared = Box::pin(self.writer.write_shared(s, in_order)).await;
        let (unshared, order) = self.write_and_lock(s, &dirty, &files, &mut shared).await;
        let mut snapshots: Snapshots = unshared.values().filter_map(|file| Some((file.ino, self.writer.snapshot_now(s, file)?))).collect();
        let mut publishes = self.flush_files(s, &dirty, &mut snapshots).await;
        publishes.extend(shared.publishes().map(|publish| (publish.ino, Step { at: self.tables.now(), change: Change::Publish(publish) })));
        let mut steps = Vec::with_capacity(entries.len());
        for entry in entries {
            steps.extend(match entry.step {
                Some(step) => Some(keep_later_writes(step, &entry.inodes[0], entry.writes)),
                None => publishes.remove(&entry.inodes[0].ino),
            });
        }
        for steps in split(steps) {
            self.submit_batch(s, steps, &inodes, &mut snapshots, &mut shared).await?;
        }
        let refused = Box::pin(self.writer.finish_shared(s, shared)).await;
        snapshots.extend(refused.iter().filter_map(|file| Some((file.ino, self.writer.snapshot_now(s, file)?))));
        join_all(snapshots.into_iter().map(|(ino, snapshot)| self.writer.publish_one(s, &inodes[&ino], snapshot))).await;
        dirty.values().for_each(|file| file.state.lock().data.end_publish());
        drop(order);

        inodes.values().for_each(|inode| self.dequeued(s, inode, last, dirty.contains_key(&inode.ino)));
        self.writer.forget_pressable();
        Ok(())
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
            let stable: Vec<_> = snapshot.stripes.iter().filter_map(|stripe| flushed.get(&stripe.id).cloned()).collect();
            if stable.len() == snapshot.stripes.len() && !files[ino].state.lock().data.has_dropped_data() {
                steps.insert(*ino, Step { at: self.tables.now(), change: Change::Publish(snapshot.to_publish(*ino, stable.clone())) });
            }
            snapshot.stable = Some(stable);
        }
        steps
    }

    /// Removes the snapshots that it has published.
    async fn submit_batch(
        &self,
        s: &Session,
        steps: Vec<Step>,
        inodes: &Inodes,
        snapshots: &mut Snapshots,
        shared: &mut Shared,
    ) -> MetaResult<()> {
        let summary: Vec<_> =
            steps.iter().map(|step| (step.change.subject(), step.change.created(), step.change.changes_names())).collect();
        self.tables.metrics().vfs_batches.inc();
        let Reply::Batch(outcomes) = s.submit(Command::Batch(steps)).await? else {
            return Err(MetaError::Failed("unexpected reply to a batch".into()));
        };
        for ((ino, created, changes_names), outcome) in summary.into_iter().zip(outcomes) {
            match outcome {
                Outcome::Failed(error) if changes_names => return Err(error),
                // A failed Publish keeps its snapshot. A SetAttr fails only if the inode has been freed.
                Outcome::Failed(_) | Outcome::Orphaned(_) => {}
                Outcome::Done => created.iter().for_each(|ino| inodes[ino].state.lock().namespace.end_creation()),
                Outcome::Published { mapped, change } => {
                    let own = inodes[&ino].state.lock().attr.clone();
                    if let (Some(snapshot), Some(own)) = (snapshots.remove(&ino).or_else(|| shared.published(ino)), own) {
                        self.writer.published_in_batch(s, &inodes[&ino], snapshot, Attr { mapped, change, ..own });
                    }
                }
            }
        }
        Ok(())
    }

    fn dequeued(&self, s: &Session, inode: &Arc<Inode>, last: u64, was_written: bool) {
        let forgotten = {
            let mut st = inode.state.lock();
            if !s.is_over() && st.namespace.dequeue_through(last) {
                if was_written && st.writers == 0 {
                    // One Publish may not have held all extents.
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

/// A write after a queued SetAttr can be published before it. The step must not undo that write's timestamps or restore set-ID bits.
fn keep_later_writes(mut step: Step, subject: &Inode, writes: u64) -> Step {
    if let Change::SetAttr { change, .. } = &mut step.change {
        let st = subject.state.lock();
        if let Some(own) = st.attr.as_ref().filter(|_| st.data.attr_changes() != writes) {
            change.mode = change.mode.map(|mode| mode & (own.mode | !(libc::S_ISUID | libc::S_ISGID)));
            (change.mtime, change.ctime) = (change.mtime.and(Some(own.mtime)), Some(own.ctime));
        }
    }
    step
}

/// An upper bound on a step's encoded size.
fn encoded_bytes(step: &Step) -> usize {
    640 + match &step.change {
        Change::Create { target, .. } | Change::CreateClaimed { target, .. } => target.len(),
        Change::Publish(publish) => {
            let stripes: usize = publish.stripes.iter().map(|stripe| 64 + 3 * stripe.osds.len()).sum();
            40 * publish.extents.len() + stripes + publish.inline.iter().map(|inline| 32 + inline.data.len()).sum::<usize>()
        }
        _ => 0,
    }
}

fn split(steps: Vec<Step>) -> Vec<Vec<Step>> {
    let (mut commands, mut bytes) = (Vec::<Vec<Step>>::new(), 0);
    for step in steps {
        bytes += encoded_bytes(&step);
        match commands.last_mut() {
            Some(command) if bytes <= COMMAND_BYTES_MAX => command.push(step),
            _ => {
                bytes = encoded_bytes(&step);
                commands.push(vec![step]);
            }
        }
    }
    commands
}
