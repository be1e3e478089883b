//! A log that another service stores. The local database is then a cache, rebuilt from a snapshot in the pool and the log.

use crate::PackStore;
use crate::state::State;
use crate::superblock::{self, ClusterId, Found};
use bytes::{Buf, BytesMut};
use holdfast_meta_log::{Error, Result, SharedLog, SnapshotLoader, SnapshotStripe, StateMachine};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_base::disk::{Disk, DiskError, Open};
use holdfast_objstore_base::told::Told;
use std::path::Path;
use std::sync::Arc;

#[derive(Clone)]
pub struct External {
    pub open: Arc<dyn Fn(Arc<dyn StateMachine>, SnapshotLoader) -> BoxFuture<'static, Result<SharedLog>> + Send + Sync>,
    /// Reads snapshots. A node of a networked cluster sets it after its replica is open.
    pub pool: Arc<Told<Option<Arc<dyn PackStore>>>>,
    /// The log's outage deadline also ends the sessions of mounts, which drops their unsynced data.
    pub evicts_mounts: bool,
}

impl std::fmt::Debug for External {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("External").finish_non_exhaustive()
    }
}

impl External {
    pub(crate) async fn open_log(&self, state: Arc<State>) -> Result<SharedLog> {
        let (pool, machine) = (self.pool.clone(), state.clone());
        let loader: SnapshotLoader = Arc::new(move |stripes| {
            let (pool, state) = (pool.clone(), state.clone());
            Box::pin(async move { install(state, pool.until(Option::clone).await, stripes).await })
        });
        (self.open)(machine, loader).await
    }
}

/// Creates whatever is missing of the cache in `dir`. Files of another cluster or a newer release are left for the caller to refuse.
pub(crate) fn prepare_cache(disk: &dyn Disk, dir: &Path, cluster: ClusterId) -> std::result::Result<(), DiskError> {
    let path = superblock::state_path(dir);
    match superblock::inspect(disk, dir)? {
        Found::Ready(found) if found == cluster => {}
        Found::Ready(_) | Found::Newer { .. } => return Ok(()),
        _ => {
            disk.create_dir_all(dir)?;
            if disk.exists(&path) {
                superblock::set_state_aside(disk, dir)?;
            }
            superblock::write_ready(disk, dir, cluster)?;
        }
    }
    if !disk.exists(&path) {
        disk.open(&path, Open::CreateNew)?;
        disk.sync_dir(dir)?;
    }
    Ok(())
}

/// Reads a stripe of a snapshot without the help of the metadata.
pub(crate) async fn read_stripe(pool: &dyn PackStore, stripe: SnapshotStripe) -> std::result::Result<Vec<u8>, String> {
    let SnapshotStripe { id, len, .. } = stripe;
    let found = pool.find(id).await.filter(|found| found.len == len).ok_or_else(|| format!("{id} is missing or unreachable"))?;
    let data = pool.read(&Arc::new(found), 0..len).await?.concat();
    if crc32c(&data) == stripe.crc32c { Ok(data) } else { Err(format!("checksum mismatch in {id}")) }
}

/// The stripes hold the chunks of an image, each after its length as a little-endian u32.
async fn install(state: Arc<State>, pool: Arc<dyn PackStore>, stripes: Vec<SnapshotStripe>) -> Result<()> {
    let unreadable = |why: &str| Error::Refused(format!("cannot read the metadata snapshot: {why}"));
    if stripes.is_empty() {
        return Err(unreadable("the leader has not written it yet"));
    }
    let (mut sink, mut buffer) = (state.import().await?, BytesMut::new());
    for stripe in stripes {
        buffer.extend_from_slice(&read_stripe(&*pool, stripe).await.map_err(|why| unreadable(&why))?);
        while let Some(len) = buffer.first_chunk().map(|len| u32::from_le_bytes(*len) as usize).filter(|len| len + 4 <= buffer.len()) {
            buffer.advance(4);
            sink.write(buffer.split_to(len).freeze()).await?;
        }
    }
    sink.install().await
}
