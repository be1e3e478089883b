//! For whom the running task calls an OSD. The OSD's scheduler orders its transfers by this.

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Origin {
    /// The bucket that the caller works in, or 0 if it has named none. Buckets take turns first. A stripe does not tell, because clones share it.
    pub bucket: u32,
    /// Those who take turns within a bucket: a writer's session, or a reader's process. Readers that bypass the shard protocol have 0.
    pub client: u64,
    /// The cluster's own work, such as repair.
    pub is_maintenance: bool,
}

tokio::task_local! {
    static ORIGIN: Origin;
}

impl Origin {
    pub const MAINTENANCE: Origin = Origin { bucket: 0, client: 0, is_maintenance: true };

    /// A client's work in a bucket.
    pub fn in_bucket(bucket: u32) -> Origin {
        Origin { bucket, ..Origin::default() }
    }

    pub fn current() -> Origin {
        ORIGIN.try_with(|origin| *origin).unwrap_or_default()
    }

    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        ORIGIN.scope(self, work)
    }

    /// The same for a function that starts work without waiting for it.
    pub fn sync_scope<T>(self, start: impl FnOnce() -> T) -> T {
        ORIGIN.sync_scope(self, start)
    }
}
