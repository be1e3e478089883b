//! The recovery root: a copy of the metadata in the S3 store, from which `up --recover` starts.
//!
//! A hold keeps a root's file data from before its rows are captured until the root is deleted. The newest two roots stay.
//! A round writes the first root. From then on the leader renews it, because a promoted replica changes without rounds.
//! Images are not stripes: the recovered metadata could not know those, and would collect the objects that it came from.

use crate::image::stored::{Image, ImageId, RecoveryRoot, RecoveryStore, TRANSFERS_MAX};
use crate::image::{Export, Parts};
use crate::service::admin::notes::Note;
use crate::service::errors::state_error;
use crate::service::handles::{Context, Holds};
use crate::state::Change;
use futures::future::try_join_all;
use holdfast_meta_core::hold::{self, BackupHold};
use holdfast_meta_core::{format_level, incarnation};
use holdfast_meta_log::Blocking;
use holdfast_objstore_proto::meta::{Command, HoldChange, MetaError, MetaResult};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A chain starts anew at this length, so that one page of a listing usually has all objects.
const IMAGES_MAX: usize = 512;
/// It also starts anew when its changes outweigh its first image, so a changed row is uploaded twice on average.
const CHANGED_BYTES_MIN: u64 = 1 << 20;
/// What `meta holds` shows in place of a file.
const LABEL: &str = "(recovery root in the store)";
/// The age at which a root is renewed. Each renewal costs a checkpoint and about eight requests.
const RENEWAL: Duration = Duration::from_secs(60);
/// The pause after a slow renewal, as a multiple of its duration, and its upper limit. The limit matters after an outage of the store.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(900);
/// How often a cluster with a root commits a command. Its guard then rewrites the store's history, which `up --recover` watches.
const HEARTBEAT: Duration = Duration::from_secs(4);
const OUTDATED: &str = "`up --recover` would lose recent changes";

/// The roots of this term. Each term starts with an image of all rows.
#[derive(Default)]
struct Chain {
    newest: Option<RecoveryRoot>,
    /// The store has acknowledged `newest`, and older roots are deleted.
    is_settled: bool,
    uploaded: Option<Instant>,
}

pub(super) struct Roots {
    ctx: Context,
    holds: Holds,
    chain: tokio::sync::Mutex<Chain>,
}

impl crate::Service {
    #[cfg(test)]
    pub(crate) async fn publish_recovery_root(&self) -> MetaResult<()> {
        self.work.site.roots.publish_recovery_root().await
    }

    /// Brings the recovery root up to date, if the cluster has one. It is cancel-safe.
    pub async fn renew_recovery_root(&self) -> MetaResult<()> {
        self.work.site.roots.renew_recovery_root().await
    }
}

/// Returns only if there is no S3 store. The status has a warning while renewals fail.
pub(super) async fn renew_regularly(roots: &Roots) {
    if roots.ctx.config().recovery_store.is_none() {
        return;
    }
    futures::future::join(renew(roots), show_life(roots)).await;
}

async fn show_life(roots: &Roots) {
    loop {
        sleep(HEARTBEAT).await;
        if roots.recovery_holds().is_ok_and(|holds| !holds.is_empty())
            && let Err(error) = roots.ctx.propose_own(Command::ForgetStripes { stripes: Vec::new() }).await
        {
            tracing::debug!(%error, "a heartbeat for the store is left out");
        }
    }
}

async fn renew(roots: &Roots) {
    let mut pause = RENEWAL;
    loop {
        sleep(pause).await;
        let age = roots.chain.lock().await.uploaded.map_or(RENEWAL, |at| at.elapsed());
        let started = Instant::now();
        let outcome = if age < RENEWAL { Ok(()) } else { roots.renew_recovery_root().await };
        pause = if age < RENEWAL { RENEWAL.saturating_sub(age) } else { (started.elapsed() * PAUSE_FACTOR).clamp(RENEWAL, PAUSE_MAX) };
        roots.ctx.notes().lock().remove(&Note::RecoveryRootOutdated);
        if let Err(error) = outcome {
            let note = format!("{OUTDATED}: {error}");
            tracing::warn!("{note}");
            roots.ctx.notes().lock().insert(Note::RecoveryRootOutdated, note);
        }
    }
}

impl Roots {
    pub fn new(ctx: Context, holds: Holds) -> Self {
        Self { ctx, holds, chain: Default::default() }
    }

    /// An operator ends the renewals by releasing the holds of the roots.
    pub(super) async fn renew_recovery_root(&self) -> MetaResult<()> {
        if self.ctx.config().recovery_store.is_none() || self.recovery_holds()?.is_empty() {
            return Ok(());
        }
        // Restored metadata may be older than the roots that it would replace.
        if self.ctx.is_unconfirmed()? {
            return Err(store_error("the metadata awaits `holdfast meta confirm`"));
        }
        self.publish_recovery_root().await
    }

    /// Returns once the S3 store and its key alone can recover every command that was applied before the call.
    /// It returns at once without an S3 store. It is cancel-safe, and may be repeated after an error.
    ///
    /// A replication round calls it after its last command, and before it reports its point or releases its base.
    pub(crate) async fn publish_recovery_root(&self) -> MetaResult<()> {
        let Some(store) = self.ctx.config().recovery_store.as_deref() else { return Ok(()) };
        let mut chain = self.chain.lock().await;
        // Finishing the previous attempt first keeps holds and images from piling up while the store refuses some requests.
        self.settle_root(store, &mut chain).await?;
        self.release_recovery_holds(|hold| !hold.is_complete).await?;
        let root = self.upload_image(store, chain.newest.as_ref()).await?;
        self.ctx.state().recovery_cover().taken(root.id.applied);
        *chain = Chain { newest: Some(root), is_settled: false, uploaded: Some(Instant::now()) };
        self.settle_root(store, &mut chain).await
    }

    async fn upload_image(&self, store: &dyn RecoveryStore, previous: Option<&RecoveryRoot>) -> MetaResult<RecoveryRoot> {
        let cover = self.ctx.state().recovery_cover();
        if previous.is_none() {
            cover.begin(0, 0);
        }
        let (export, hold) = self.capture_held().await?;
        let head = export.head().clone();
        let (incarnation, level) = self.ctx.view_applied(|kv| Ok(Ok((incarnation(kv)?, format_level(kv)?))))?;
        let id = ImageId { incarnation, applied: head.applied };
        let (mut images, change) = match (previous.filter(|root| takes_more(root)), cover.change()) {
            (Some(root), change @ Change::Rows(_)) => (root.images.clone(), change),
            _ => (Vec::new(), Change::All),
        };
        let (parts, inline) = export.into_parts(images.last().map_or(0, |image| image.id.applied), change);
        images.push(self.upload_parts(store, id, parts).await?);
        store.put(id.inline(), inline).await.map_err(store_error)?;
        let secrets = store.secrets().await.map_err(store_error)?;
        // A new leader releases incomplete holds, so this precedes the root.
        self.holds.change(HoldChange::Complete { id: hold }).await?;
        Ok(RecoveryRoot { cluster: head.cluster, id, format_level: level.0, wall_ns: head.wall_ns, hold, images, secrets })
    }

    async fn capture_held(&self) -> MetaResult<(Export, u64)> {
        let (id, _only_one) = self.holds.begin().await?;
        self.holds.change(HoldChange::NameFile { id, file: LABEL.into() }).await?;
        let export = self.ctx.state().capture(self.ctx.config().cluster, self.ctx.clock().wall_ns()).await.map_err(state_error)?;
        self.holds.change(HoldChange::Seal { id }).await?;
        Ok((export, id))
    }

    async fn upload_parts(&self, store: &dyn RecoveryStore, id: ImageId, mut parts: Parts) -> MetaResult<Image> {
        let mut image = Image { id, parts: 0, bytes: 0 };
        loop {
            let cut = move || {
                let batch: Result<Vec<Vec<u8>>, _> = std::iter::from_fn(|| parts.next().transpose()).take(TRANSFERS_MAX).collect();
                (batch, parts)
            };
            let batch;
            (batch, parts) = match self.ctx.state().blocking() {
                Blocking::Here => cut(),
                Blocking::Pool => tokio::task::spawn_blocking(cut).await.map_err(store_error)?,
            };
            let mut uploads = Vec::new();
            for part in batch.map_err(store_error)? {
                image.bytes += part.len() as u64;
                uploads.push(store.put(id.part(image.parts), part));
                image.parts += 1;
            }
            if try_join_all(uploads).await.map_err(store_error)?.len() < TRANSFERS_MAX {
                return Ok(image);
            }
        }
    }

    /// Publishes the newest root, and frees what neither it nor its predecessor needs.
    async fn settle_root(&self, store: &dyn RecoveryStore, chain: &mut Chain) -> MetaResult<()> {
        let Some(root) = chain.newest.as_ref().filter(|_| !chain.is_settled) else { return Ok(()) };
        store.put(root.id.root(), root.encode()).await.map_err(store_error)?;
        let names = store.list().await.map_err(store_error)?;
        let previous = ImageId::roots_among(&names).filter(|id| *id != root.id).max();
        if previous > Some(root.id) {
            return Err(store_error("the store has a newer one, from another process"));
        }
        let previous = match previous {
            // A predecessor that cannot be read is of no use.
            Some(id) => RecoveryRoot::read(store, id).await.ok(),
            None => None,
        };
        let kept = [root, previous.as_ref().unwrap_or(root)];
        if let Err(error) = delete_others(store, names, kept).await {
            tracing::warn!("old copies of the metadata stay in the store until the next copy: {error}");
        }
        let holds = kept.map(|root| root.hold);
        self.release_recovery_holds(move |hold| !holds.contains(&hold.id)).await?;
        chain.is_settled = true;
        Ok(())
    }

    async fn release_recovery_holds(&self, is_unused: impl Fn(&BackupHold) -> bool) -> MetaResult<()> {
        for hold in self.recovery_holds()? {
            if is_unused(&hold) {
                self.holds.change(HoldChange::Release { id: hold.id }).await?;
            }
        }
        Ok(())
    }

    fn recovery_holds(&self) -> MetaResult<Vec<BackupHold>> {
        self.ctx.view_applied(|kv| {
            let mut found = Vec::new();
            for hold in hold::holds(kv)?.into_iter().filter(|hold| hold.is_for_recovery() && !hold.is_released) {
                // A backup with a `--keep` of centuries also has no end.
                if hold::file_of(kv, hold.id)?.map_or(!hold.is_complete, |file| file == LABEL) {
                    found.push(hold);
                }
            }
            Ok(Ok(found))
        })
    }
}

/// `kept` has the newest root first. Higher ids belong to a later leader.
async fn delete_others(store: &dyn RecoveryStore, names: Vec<String>, kept: [&RecoveryRoot; 2]) -> Result<(), String> {
    let (mut roots, mut parts) = (Vec::new(), Vec::new());
    for name in names {
        match ImageId::of_name(&name).filter(|id| *id < kept[0].id && !kept.iter().any(|root| root.needs(*id, &name))) {
            Some(id) if name == id.root() => roots.push(name),
            Some(_) => parts.push(name),
            None => {}
        }
    }
    // No root outlives its parts.
    for batch in roots.chunks(TRANSFERS_MAX).chain(parts.chunks(TRANSFERS_MAX)) {
        let deletes: Vec<_> = batch.iter().map(|name| store.delete(name.clone())).collect();
        try_join_all(deletes).await?;
    }
    Ok(())
}

fn takes_more(root: &RecoveryRoot) -> bool {
    let changed: u64 = root.images[1..].iter().map(|image| image.bytes).sum();
    root.images.len() < IMAGES_MAX && changed <= root.images[0].bytes.max(CHANGED_BYTES_MIN)
}

fn store_error(why: impl std::fmt::Display) -> MetaError {
    MetaError::Retry(format!("cannot store the recovery root: {why}"))
}
