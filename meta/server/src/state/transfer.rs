//! Capturing an image of the state, and replacing the state with one.
//!
//! All access to the file goes through the checkpoint worker, so it is ordered with the checkpoints.

use super::directories::Directories;
use super::fold::{Folder, Work};
use super::{Layers, Mark, Snapshot, State, Store};
use crate::image::{Export, Head};
use crate::superblock::ClusterId;
use holdfast_meta_core::StateError;
use holdfast_objstore_proto::meta::Inline;
use tokio::sync::oneshot;

/// A request for the rows and the inline bytes of the next checkpoint.
pub(super) type Capture = oneshot::Sender<(Option<(Mark, Snapshot)>, Vec<Inline>)>;

fn no_worker() -> StateError {
    StateError::new("the database has no open file".into())
}

impl State {
    /// An image of everything applied so far. Its rows and its inline bytes are of the same moment.
    pub(crate) async fn capture(&self, cluster: ClusterId, wall_ns: u64) -> Result<Export, StateError> {
        self.folder.as_ref().ok_or_else(|| StateError::new("a database in memory has no image".into()))?;
        let _not_replaced = self.replacing.lock().await;
        let (request, mut captured) = oneshot::channel();
        self.layers.write().captures.push(request);
        let (image, inline) = loop {
            let changed = self.reached.changed();
            self.check()?;
            self.seal();
            tokio::select! {
                biased;
                captured = &mut captured => break captured.map_err(|_| no_worker())?,
                () = changed => {}
            }
        };
        let (mark, rows) = image.ok_or_else(|| StateError::new("nothing was ever written".into()))?;
        Ok(Export::new(Head { cluster, applied: mark.applied, wall_ns, behind: None, tail: mark.tail }, rows, inline))
    }

    /// Queues the work that must see the file exactly as `layers` is now. The checkpoint of `layers` is already queued.
    pub(super) fn after_seal(layers: &mut Layers, folder: &Folder) {
        for request in std::mem::take(&mut layers.captures) {
            let inline = layers.staging.all().collect();
            folder.send(Work::Call(Box::new(move |_, store| store.image().map(|image| drop(request.send((image, inline)))))));
        }
        if layers.has_installed_inline && layers.staging.hold().is_none_or(|oldest| Some(oldest) > layers.installed) {
            layers.has_installed_inline = false;
            folder.send(Work::Call(Box::new(|_, store| store.discard_installed_inline())));
        }
    }

    /// Deletes retired rows in the background, one step between any two checkpoints.
    pub(crate) fn delete_retired(&self, store: &Store) -> Result<(), StateError> {
        if let Some(folder) = &self.folder
            && store.has_retired()?
        {
            folder.send(Work::Call(Box::new(|state, store| store.delete_some_retired().and_then(|()| state.delete_retired(store)))));
        }
        Ok(())
    }

    /// Runs `call` on the checkpoint worker. An error is final for the state.
    pub(crate) async fn with_store(
        &self,
        call: impl FnOnce(&State, &Store) -> Result<(), StateError> + Send + 'static,
    ) -> Result<(), StateError> {
        let (done, result) = oneshot::channel();
        self.folder.as_ref().ok_or_else(no_worker)?.send(Work::Call(Box::new(move |state, store| {
            let result = call(state, store).inspect_err(|e| state.fail(e));
            let _ = done.send(result);
            Ok(())
        })));
        result.await.map_err(|_| no_worker())?
    }

    /// Replaces the state with the received image. Nothing may be applied meanwhile.
    pub(crate) async fn install(&self, mark: Mark) -> Result<(), StateError> {
        let _exclusive = self.replacing.lock().await;
        // With nothing left to fold, no old overlay can land on the new rows.
        self.checkpoint().await?;
        self.seal();
        self.with_store(move |state, store| {
            store.install_incoming(&mark)?;
            state.delete_retired(store)?;
            let mut fresh = Layers::load(store)?;
            fresh.directories = Directories::new(state.config.directory_cache_bytes());
            let mut layers = state.layers.write();
            (fresh.generation, fresh.hidden) = (layers.generation, layers.hidden.clone());
            *layers = fresh;
            state.count(&layers);
            state.staged_changed(&layers, true, false);
            state.cover.replaced(mark.applied);
            state.reached.tell(|reached| reached.applied = mark.applied);
            state.publish_level(&layers)
        })
        .await
    }
}
