//! What an older mount does with the leader's callbacks: it follows no hint.
//!
//! The leader admits no mount of release 0.7.0 at the format level that has hints. This mount therefore meets more than a real one can.

use super::tap::Tap;
use super::window::as_they_are;
use crate::coverage::Kind;
use holdfast_meta_client::losses::LostWrites;
use holdfast_meta_client::{Glimpsed, Hint, Recall, SessionEvents, Traffic, Wanted};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::{InodeId, OsdId, StripeMeta};
use std::sync::Arc;

pub const IGNORED_HINTS: &str = "hints that older mounts ignored";

pub struct Events {
    pub inner: Arc<dyn SessionEvents>,
    pub tap: Arc<Tap>,
}

// A method that is left to the trait's default would hide a path of the product from the search.
#[deny(clippy::missing_trait_methods)]
impl SessionEvents for Events {
    fn hint(&self, hint: Hint) {
        match self.tap.older.get() {
            Some(coverage) => coverage.lock().add(Kind::Event, IGNORED_HINTS, 1),
            None => self.inner.hint(hint),
        }
    }

    as_they_are! {
        fn files_read(times: Vec<(InodeId, holdfast_objstore_proto::meta::TimeNs)>) -> ();
        fn recall(recall: Recall) -> BoxFuture<'static, ()>;
        fn glimpse(ino: InodeId, stamp: u64) -> BoxFuture<'static, Glimpsed>;
        fn peek(ino: InodeId, stamp: u64, wanted: Wanted) -> BoxFuture<'static, Glimpsed>;
        fn commit_all() -> BoxFuture<'static, ()>;
        fn writes_lost(loss: LostWrites) -> BoxFuture<'static, ()>;
        fn losses_received(files: &[InodeId]) -> ();
        fn files_being_written() -> Option<Vec<InodeId>>;
        fn released_writers() -> u64;
        fn evicted() -> ();
        fn lease_lapsed() -> ();
        fn may_linger() -> bool;
        fn resume(revoked: &[(InodeId, u64)], unsent: Vec<Arc<StripeMeta>>) -> BoxFuture<'static, bool>;
        fn traffic() -> Traffic;
        fn awaits_space() -> bool;
        fn missing_osds() -> Vec<OsdId>;
        fn buffered_bytes() -> u64;
    }
}
