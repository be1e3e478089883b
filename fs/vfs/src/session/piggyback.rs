//! Answers a `getattr` of a shared directory from the reply to the mount's next claim.
//!
//! The kernel creates one name of a directory at a time. While one thread creates, the others check their permission and then wait for
//! its lock. A claim that is sent after their `getattr` has arrived brings attributes that are as current as their own request's.

use crate::inode::Inode;
use crate::vfs::Vfs;
use holdfast_objstore_proto::meta::{Attr, Kind};
use std::time::Duration;
use tokio::sync::oneshot;

/// The mount counts as creating for this long after a claim. No `getattr` waits longer.
const CREATING: Duration = Duration::from_millis(20);
/// A claim follows the creator's own `getattr` within this time.
const CLAIM_DELAY: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(crate) struct Piggyback {
    /// Unanswered requests for the attributes, and claims.
    requests: usize,
    pub waiters: Vec<oneshot::Sender<Attr>>,
}

pub(crate) struct Request<'a>(&'a Inode);

impl<'a> Request<'a> {
    pub fn begin(dir: &'a Inode) -> Option<Self> {
        let mut st = dir.state.lock();
        st.share_mut().filter(|_| dir.kind == Kind::Dir)?.piggyback.requests += 1;
        Some(Self(dir))
    }
}

impl Drop for Request<'_> {
    fn drop(&mut self) {
        if let Some(share) = self.0.state.lock().share_mut() {
            share.piggyback.requests = share.piggyback.requests.saturating_sub(1);
        }
        self.0.changed.notify_waiters();
    }
}

impl Vfs {
    pub(crate) async fn attr_of_next_claim(&self, dir: &Inode) -> Option<Attr> {
        let reply = {
            let mut st = dir.state.lock();
            let share = st.share_mut().filter(|share| share.piggyback.requests > 0 && self.boot_time() < share.claimed_at + CREATING)?;
            let (sender, reply) = oneshot::channel();
            share.piggyback.waiters.push(sender);
            reply
        };
        let is_quiet = |st: &crate::inode::State| st.share().is_none_or(|share| share.piggyback.requests == 0);
        let no_claim = async {
            loop {
                dir.until(|st| is_quiet(st).then_some(())).await;
                tokio::time::sleep(CLAIM_DELAY).await;
                if is_quiet(&dir.state.lock()) {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            attr = reply => attr.ok(),
            _ = Box::pin(tokio::time::timeout(CREATING, no_claim)) => None,
        }
    }
}
