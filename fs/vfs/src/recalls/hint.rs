//! Follows a hint: another mount's walk will soon need these files.
//!
//! The mount gives up only closed, clean files, by the steps of an idle downgrade or of a sweep. It owes the leader no answer.

use crate::inode::State;
use crate::recalls::Recalls;
use futures::stream::{self, StreamExt};
use holdfast_meta_client::{Grant, Hint};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::meta::Kind;
use std::sync::Arc;

/// A mount that holds a file again so soon after a hint is using it. Two mounts would otherwise take such files in turns.
const IGNORE_SECONDS: u32 = 5;
/// Each may occupy a notifier thread.
const RETURNS_AT_ONCE: usize = 8;

impl State {
    fn may_follow_hint(&self, stamp: u64) -> bool {
        let is_at_rest = self.is_idle() && self.is_clean() && !self.data.is_publishing_through() && !self.data.has_mapped_stores();
        is_at_rest && self.lease.current() == (Grant::Excl { stamp }) && !self.lease.is_glimpsed()
    }
}

impl Recalls {
    pub(crate) fn hint(self: &Arc<Self>, generation: u64, hint: Hint) {
        let s = self.tables.current_session();
        if s.generation != generation || self.is_taking_over.get() {
            return;
        }

        let now_s = self.tables.boot_time().as_secs() as u32;
        let kind = usize::from(hint.keeps_read);
        let mut returns = Vec::new();
        for (ino, stamp) in hint.holds {
            let Some(inode) = self.tables.cached_inode(ino).filter(|inode| inode.kind != Kind::Dir) else { continue };
            let mut st = inode.state.lock();
            if s.is_over() || !st.may_follow_hint(stamp) || now_s < st.session.guessed.ignores_hints_until_s[kind] {
                continue;
            }

            if hint.keeps_read {
                let is_downgraded = st.lease.may_buffer() && self.downgrade(&s, &inode, &mut st, stamp);
                if !is_downgraded {
                    continue;
                }
                self.count_hint();
            } else {
                returns.push((inode.clone(), stamp));
            }
            st.namespace.share();
            st.session.guessed.ignores_hints_until_s[kind] = now_s + IGNORE_SECONDS;
        }
        if returns.is_empty() {
            return;
        }

        let me = self.clone();
        self.tables.runtime.spawn(stream::iter(returns).for_each_concurrent(RETURNS_AT_ONCE, move |(inode, stamp)| {
            let me = me.clone();
            let s = s.clone();
            async move {
                let begun = {
                    let mut st = inode.state.lock();
                    if !s.is_over() && st.may_follow_hint(stamp) { st.lease.begin_return() } else { None }
                };
                if let Some(stamp) = begun {
                    me.count_hint();
                    me.return_for_hint(&s, &inode, stamp).await;
                }
            }
        }));
    }

    fn count_hint(&self) {
        failpoint::reached("vfs.hint_followed");
        self.tables.metrics().vfs_hinted.inc();
    }
}
