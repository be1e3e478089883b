//! For whom the running task calls an OSD. The OSD's scheduler orders its transfers by this.

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Origin {
    /// Tells apart those who take turns: a writer's session, or a reader's connection. Readers in the OSD's own process have 0.
    pub client: u64,
    /// The cluster's own work, such as repair.
    pub is_maintenance: bool,
}

tokio::task_local! {
    static ORIGIN: Origin;
}

impl Origin {
    pub const MAINTENANCE: Origin = Origin { client: 0, is_maintenance: true };

    pub fn current() -> Origin {
        ORIGIN.try_with(|origin| *origin).unwrap_or_default()
    }

    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        ORIGIN.scope(self, work)
    }
}
