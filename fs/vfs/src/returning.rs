//! Saves the closed new files of a session that has ended, and puts them back. `docs/design/returning-files.md` has the rules.
//!
//! ```text
//! journal ── the session ends ──> capture ──> Rescue ──> archive ──> put_back ──> the rest stays in the archive
//! ```

mod archive;
mod capture;
mod journal;
mod presence;
mod put_back;
mod rescue;

pub(crate) use capture::{Contents, KeptFile};
pub(crate) use journal::Track;
pub use rescue::Rescue;

use crate::inode::Inode;
use crate::losses::Losses;
use crate::losses::withdrawal::Reports;
use crate::tables::Tables;
use crate::tables::session::Session;
use holdfast_meta_client::MetaService;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::{BucketId, InodeId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Programs wait this long for the files, and a sync for their archive. The work goes on afterwards.
const WAIT_MAX: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// What a mount shows. Only a mount that shows the same may put an archive's files back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Origin {
    pub bucket: BucketId,
    pub root: InodeId,
}

/// The archives that this machine has for one cluster and one token.
pub trait Archives: std::fmt::Debug + Send + Sync + 'static {
    /// Makes the archive durable, claimed by this mount, and returns its name. It is complete or absent after a crash.
    fn save(&self, origin: Origin, rescue: Arc<Rescue>) -> BoxFuture<'static, io::Result<String>>;
    /// Takes the archives that [may return](Rescue::may_return), and that no live mount has claimed.
    fn claim(&self, origin: Origin) -> BoxFuture<'static, Vec<(String, Rescue)>>;
    fn remove(&self, name: String) -> BoxFuture<'static, ()>;
}

#[derive(Default)]
struct Progress {
    /// Rescues before the end of their first attempt to save, and to return.
    saving: usize,
    returning: usize,
    /// The paths that exist only in this process, by the name of their rescue.
    unsaved: BTreeMap<String, Vec<String>>,
}

pub(crate) struct Returns {
    me: Weak<Returns>,
    tables: Arc<Tables>,
    losses: Arc<Losses>,
    service: Arc<dyn MetaService>,
    /// `None` if the mount rescues nothing.
    archives: Option<Arc<dyn Archives>>,
    journal: Mutex<journal::Journal>,
    /// Held while steps move from the journal into the counters. It is locked before the inodes.
    settling: Mutex<()>,
    progress: Told<Progress>,
}

/// One rescue on its way.
struct Job {
    rescue: Arc<Rescue>,
    /// The archive that has it. After a return, it may have more until the rest is saved.
    archive: Option<String>,
    is_saved: bool,
    /// What the mount has reported as lost, if the rescue has all of that.
    reports: Option<Reports>,
}

impl Returns {
    pub fn new(tables: &Arc<Tables>, losses: &Arc<Losses>, service: Arc<dyn MetaService>) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            tables: tables.clone(),
            losses: losses.clone(),
            service,
            archives: tables.config.archives.clone().filter(|_| tables.leased),
            journal: Mutex::default(),
            settling: Mutex::default(),
            progress: Told::default(),
        })
    }

    fn origin(&self) -> Origin {
        Origin { bucket: self.tables.bucket.id, root: self.tables.root }
    }

    /// Takes the closed new files out of `inodes`, which are all of the mount's. Call it after `ended` has ended, and before its
    /// losses are recorded.
    pub fn rescue(&self, ended: &Session, inodes: &[Arc<Inode>]) {
        if self.archives.is_none() {
            return;
        }
        let Some((rescue, is_everything)) = self.capture(ended, inodes) else { return };

        let reports = is_everything.then(|| self.losses.coming_reports(inodes)).flatten();
        self.start(Job { rescue: Arc::new(rescue), archive: None, is_saved: false, reports });
    }

    /// Starts to put back what earlier mounts have left on this machine.
    pub async fn claim_archives(&self) {
        let config = &self.tables.config;
        let Some(archives) = self.archives.as_ref().filter(|_| !config.starts_read_only && !config.stops_after_eviction) else { return };

        for (name, rescue) in archives.claim(self.origin()).await {
            self.start(Job { rescue: Arc::new(rescue), archive: Some(name), is_saved: true, reports: None });
        }
    }

    /// Waits for the first attempt of each return, so that the mount's own programs neither miss the files nor prevent their return.
    pub async fn await_returns(&self) {
        let _ = timeout(WAIT_MAX, self.progress.until(|progress| (progress.returning == 0).then_some(()))).await;
    }

    pub async fn await_archives(&self) {
        let _ = timeout(WAIT_MAX, self.await_archives_before_exit()).await;
    }

    /// Has no limit, because the process has the only copy.
    pub async fn await_archives_before_exit(&self) {
        self.progress.until(|progress| (progress.saving == 0).then_some(())).await;
    }

    /// Whether the end of this process would lose closed files.
    pub fn has_only_copy(&self) -> bool {
        self.progress.look(|progress| progress.saving > 0 || !progress.unsaved.is_empty())
    }

    /// The closed files that are neither in the bucket nor in an archive, because saving has failed.
    pub fn unsaved_paths(&self) -> Vec<String> {
        self.progress.look(|progress| progress.unsaved.values().flatten().cloned().collect())
    }

    fn start(&self, mut job: Job) {
        let Some(me) = self.me.upgrade() else { return };
        self.progress.tell(|progress| {
            progress.saving += 1;
            progress.returning += 1;
        });

        self.tables.runtime.spawn(async move {
            me.save(&mut job).await;
            me.progress.tell(|progress| progress.saving -= 1);
            let mut is_done = me.advance(&mut job).await;
            me.progress.tell(|progress| progress.returning -= 1);

            let returns = me.me.clone();
            drop(me);
            while !is_done {
                sleep(RETRY_PAUSE).await;
                let Some(me) = returns.upgrade().filter(|me| !me.tables.is_stopping()) else { return };
                is_done = me.advance(&mut job).await;
            }
        });
    }

    /// Returns whether nothing is left to put back or to save.
    async fn advance(&self, job: &mut Job) -> bool {
        if job.rescue.may_return() && !self.tables.is_stopping() {
            match Box::pin(self.put_back(&job.rescue)).await {
                Ok((arrived, obstacle)) => {
                    let rest = job.rescue.without(&arrived, obstacle);
                    tracing::info!(closed = job.rescue.paths().len(), left = rest.paths().len(), "closed files were put back");
                    if let Some(reports) = job.reports.take().filter(|_| arrived.len() == job.rescue.items.len()) {
                        self.losses.withdraw(reports);
                    }
                    (job.rescue, job.is_saved) = (Arc::new(rest), false);
                }
                Err(error) => tracing::warn!(%error, "closed files cannot be put back yet"),
            }
        }

        self.save(job).await;
        job.is_saved && !job.rescue.may_return()
    }

    /// Makes the job's archive equal to its rescue.
    async fn save(&self, job: &mut Job) {
        let Some(archives) = self.archives.as_ref().filter(|_| !job.is_saved) else { return };

        let mut archive = None;
        if !job.rescue.items.is_empty() {
            match archives.save(self.origin(), job.rescue.clone()).await {
                Ok(name) => archive = Some(name),
                Err(error) => return self.note_unsaved(job, &error),
            }
            tracing::warn!(archive, paths = job.rescue.paths().len(), "closed files are saved in an archive");
        }
        if !job.rescue.may_return() {
            job.rescue.log_obstacles();
        }

        if let Some(former) = std::mem::replace(&mut job.archive, archive) {
            archives.remove(former).await;
        }
        job.is_saved = true;
        self.progress.tell(|progress| progress.unsaved.remove(&job.rescue.name()));
    }

    fn note_unsaved(&self, job: &Job, error: &io::Error) {
        if job.archive.is_some() {
            return tracing::debug!(%error, "an archive cannot be reduced to the files that stay");
        }

        let is_news = self.progress.tell(|progress| progress.unsaved.insert(job.rescue.name(), job.rescue.paths()).is_none());
        if is_news {
            tracing::error!(%error, "closed files cannot be saved in an archive, and stay in memory");
        }
    }
}
