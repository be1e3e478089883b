//! The member's tasks on the storage runtime: following openraft's state, trimming the log and reporting on the local disk.

use super::heartbeat::INTERVAL;
use super::membership::LAG_MAX;
use super::{Local, SUPERSEDED, superseded_marker};
use crate::raft::checkpoint;
use crate::raft::types::{Members, command_bytes, term_of};
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::cluster::Term;
use openraft::async_runtime::watch::WatchReceiver;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The part of openraft's metrics that changes seldom.
#[derive(PartialEq)]
struct Observed {
    newest: Arc<Members>,
    committed: Arc<Members>,
    members_applied: bool,
    applied_term: Option<Term>,
    checkpoint: Option<u64>,
}

impl Local {
    pub(super) fn applied_index(&self) -> Option<u64> {
        self.log.raft.metrics().borrow_watched().last_applied.map(|id| id.index)
    }

    pub(super) async fn track_raft(self: Arc<Self>) {
        let mut metrics = self.log.raft.metrics();
        let (mut server, mut checkpoints) = (self.log.raft.server_metrics(), self.log.raft.watch_snapshot_progress());
        let (mut seen, mut was_shared) = (None, false);

        loop {
            let (now, vote) = {
                let m = metrics.borrow_and_update();
                if let Err(e) = &m.running_state {
                    return self.log.health.fail(e);
                }
                let now = Observed {
                    newest: m.membership_config.clone(),
                    committed: m.committed_membership_config.clone(),
                    members_applied: m.last_applied >= *m.membership_config.log_id(),
                    applied_term: m.last_applied.map(|id| term_of(id.leader_id)),
                    checkpoint: m.snapshot.map(|id| id.index),
                };
                (now, term_of(m.vote.leader_id))
            };

            // From then on, commands change nothing that is observed. They would wake this task several times each.
            let is_settled = now.members_applied && now.applied_term == Some(vote);
            if seen.as_ref() != Some(&now) && now.newest.log_id().is_some() {
                self.update_view(&now);
                if now.members_applied {
                    let shared = !now.newest.voter_ids().eq([self.peers.node]);
                    self.log.wal.keep_only(shared.then_some(&self.home));
                    if std::mem::replace(&mut was_shared, shared) != shared {
                        // Startup reads the voters from the state before it opens the WAL.
                        let log = self.log.clone();
                        self.spawn(&self.runtime, async move { _ = checkpoint(&log.raft, &log.shared).await });
                    }
                }
                self.trim().await;
                seen = Some(now);
            }

            if is_settled {
                tokio::select! {
                    biased;
                    _ = server.changed() => {}
                    _ = checkpoints.changed() => {}
                }
            }
            if metrics.changed().await.is_err() {
                return self.log.health.fail("raft stopped");
            }
        }
    }

    fn update_view(&self, now: &Observed) {
        self.peers.close_channels_outside(now.newest.membership());
        self.peers.update(|view, _| {
            view.members_reported(now.newest.membership());
            view.eligible = now.newest.voter_ids().chain(now.committed.voter_ids()).any(|id| id == self.peers.node);
            if let Some(lead) = &mut view.lead {
                lead.ready |= Some(lead.term) == now.applied_term;
            }
        });
    }

    /// Purges entries that the newest checkpoint covers, except a bounded tail for lagging followers.
    async fn trim(&self) {
        let Some(checkpoint) = self.log.raft.metrics().borrow_watched().snapshot else { return };
        let wal = &self.log.wal;
        let alone = self.peers.read(|view, _| view.members().nodes().count() == 1);
        let (is_short, needed) = (alone || wal.tight() || wal.crowded(), self.first_needed_after_image(checkpoint.index));
        let (mut from, mut bytes) = (checkpoint.index + 1, 0);
        for entry in wal.state.lock().window.iter().rev().skip_while(|e| e.log_id.index > checkpoint.index) {
            // At worst each entry has a record, and so a block, of its own.
            bytes += (command_bytes(entry) + BLOCK) as u64;
            let budget = if entry.log_id.index >= needed { self.log.wal_bytes_max } else { wal.checkpoint_bytes / 2 };
            if is_short || bytes > budget {
                break;
            }
            from = entry.log_id.index;
        }
        let from = from.min(self.peers.batching.first_withheld().unwrap_or(u64::MAX));
        if self.peers.retained_from.fetch_max(from, Ordering::AcqRel) < from {
            let _ = self.log.raft.trigger().purge_log(from - 1).await;
        }
    }

    /// The first entry that the receiver of an image may need. Forgets the receivers that have caught up or no longer can.
    fn first_needed_after_image(&self, checkpoint: u64) -> u64 {
        let progress = self.log.raft.metrics().borrow_watched().replication.clone().unwrap_or_default();
        let (last, retained) = (self.last_id().map_or(0, |id| id.index), self.peers.retained_from.load(Ordering::Acquire));
        let mut catching_up = self.peers.catching_up.lock();
        catching_up.retain(|node, has| {
            let Some(matched) = progress.get(node).map(|id| id.map_or(0, |id| id.index)) else { return false };
            let caught_up = matched >= checkpoint.max(*has) && matched + LAG_MAX >= last;
            *has = matched.max(*has);
            !caught_up && *has + 1 >= retained
        });
        catching_up.values().min().map_or(u64::MAX, |has| has + 1)
    }

    /// Resets the heartbeat runtime's stall counter for as long as this runtime and the WAL make progress.
    pub(super) async fn watch_storage(self: Arc<Self>) {
        let wal = &self.log.wal;
        let (mut waited_for, mut marked) = (None, false);

        loop {
            let (pending, bytes) = {
                let state = wal.state.lock();
                (state.oldest_pending(), state.bytes)
            };
            let progressed = (pending.is_none() || pending != waited_for) && bytes <= self.log.wal_bytes_max;
            waited_for = pending;

            let tight = crate::MetaLog::tight(&*self.log) | (self.peers.group.state_tight)();
            let (joint_term, superseded) = self.peers.update(|view, _| {
                view.tight = tight;
                if progressed {
                    view.ticks_without_progress = 0;
                }
                (view.leading().filter(|_| view.members().get_joint_config().len() > 1), view.superseded)
            });

            if let Some(term) = joint_term {
                let local = self.clone();
                tokio::spawn(async move { local.finish_joint_change(term).await });
            }
            if superseded && !std::mem::replace(&mut marked, true) {
                tracing::warn!("{SUPERSEDED}");
                if let Err(e) = wal.mirrors.disk.write_small(&superseded_marker(&self.home), b"", 0o600) {
                    return self.log.health.fail(e);
                }
            }

            if tight || wal.crowded() {
                self.trim().await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
