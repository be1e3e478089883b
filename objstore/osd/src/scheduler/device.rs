//! The [`Window`] that the logs of one process share on one device.
//!
//! Each OSD keeps its own queues and gets an equal part of the window. A transfer holds its turn while its log prepares a segment, so
//! with common queues one OSD would stop its neighbours.

use super::window::Window;
use holdfast_objstore_base::disk::QueueId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

static DEVICES: Mutex<BTreeMap<QueueId, Weak<Device>>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Device {
    window: Mutex<Window>,
    /// A copy of the window's limit, or 0 while it is open.
    limit_bytes: AtomicU64,
    osds: AtomicU64,
}

/// One log's access to the window of its device.
pub(crate) struct DeviceShare {
    device: Arc<Device>,
    is_osd: bool,
}

impl DeviceShare {
    /// For a write-ahead log, which has only small requests.
    pub fn for_commits(queue: QueueId) -> Self {
        let mut devices = DEVICES.lock();
        devices.retain(|_, device| device.strong_count() > 0);

        let device = devices.get(&queue).and_then(Weak::upgrade).unwrap_or_default();
        devices.insert(queue, Arc::downgrade(&device));
        Self { device, is_osd: false }
    }

    pub(super) fn for_osd(queue: QueueId) -> Self {
        let mut share = Self::for_commits(queue);
        share.is_osd = true;
        share.device.osds.fetch_add(1, Relaxed);
        share
    }

    pub(super) fn has_one_osd(&self) -> bool {
        self.device.osds.load(Relaxed) == 1
    }

    /// This OSD's part of [`Window::limit_bytes`].
    pub(super) fn limit_bytes(&self) -> Option<u64> {
        let limit = self.device.limit_bytes.load(Relaxed);
        (limit > 0).then(|| limit / self.device.osds.load(Relaxed))
    }

    pub fn note_small(&self, took: Duration) {
        let mut window = self.device.window.lock();
        if self.is_osd {
            window.note_small_transfer(took)
        } else {
            window.note_small(took)
        }
        self.publish_limit(&window);
    }

    pub(super) fn note_large(&self, bytes: u64) {
        let mut window = self.device.window.lock();
        window.note_large(Instant::now(), bytes);
        self.publish_limit(&window);
    }

    fn publish_limit(&self, window: &Window) {
        let limit_bytes = window.limit_bytes().unwrap_or(0);
        if self.device.limit_bytes.swap(limit_bytes, Relaxed) != limit_bytes {
            tracing::debug!(limit_bytes, "the window of a device has changed");
        }
    }
}

impl Drop for DeviceShare {
    fn drop(&mut self) {
        self.device.osds.fetch_sub(self.is_osd.into(), Relaxed);
    }
}
