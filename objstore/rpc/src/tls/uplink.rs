//! Tells whether the link limits what a client sends to the OSDs, from the sockets' queues.
//!
//! The load of the sockets' threads does not count. They work in bursts, also on a full link, and one that cannot keep up leaves no queue.

use holdfast_objstore_base::real::tcp::waits_for_link;
use parking_lot::Mutex;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Weak};

#[derive(Default)]
pub(super) struct Uplink(Mutex<Vec<Weak<OwnedFd>>>);

impl Uplink {
    /// The socket stays open and watched until the result is dropped.
    pub fn watch(&self, socket: &impl AsFd) -> Option<Arc<OwnedFd>> {
        let socket = Arc::new(socket.as_fd().try_clone_to_owned().ok()?);

        let mut all = self.0.lock();
        all.retain(|watched| watched.strong_count() > 0);
        all.push(Arc::downgrade(&socket));
        Some(socket)
    }

    pub fn is_full(&self) -> bool {
        self.0.lock().iter().filter_map(Weak::upgrade).any(|socket| waits_for_link(&socket))
    }
}
