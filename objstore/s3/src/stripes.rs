//! Stripes of a body that nothing refers to yet.
//!
//! What always holds: those that were written are deleted when this is dropped, whatever ended the request: a checksum that is wrong, a refused
//! commit, a client that went away. From the moment a command that names them is on its way only its refusal deletes them.
//! A write that failed or was dropped has no record. Its id is given up, so that repair deletes the shards that it left.

use crate::door::{Inner, Session};
use crate::error;
use holdfast_meta_client::MetaResult;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_client::{Error, StripeWrite};
use holdfast_objstore_proto::meta::{CHUNK_BYTES, Command, Extent, Reply};
use holdfast_objstore_proto::shard::Hint;
use holdfast_objstore_proto::{Code, StripeId, StripeMeta};
use parking_lot::Mutex;
use s3s::S3Result;
use std::sync::{Arc, Weak};

/// See the module. Shared with the tasks that write them: the last one to drop it deletes.
pub struct Stripes {
    door: Arc<Inner>,
    written: Mutex<Vec<Arc<StripeMeta>>>,
    /// The writes that have begun and not succeeded.
    unfinished: Mutex<Vec<(StripeId, Code)>>,
}

impl Stripes {
    pub fn new(door: Arc<Inner>) -> Self {
        Self { door, written: Mutex::default(), unfinished: Mutex::default() }
    }

    /// Writes the data at `offset` of a body, and returns its extents. No piece may cross a chunk. If the OSDs cannot take all of it as one
    /// stripe, each piece becomes a stripe.
    pub async fn write(&self, session: &Session, write: StripeWrite, mut offset: u64, wanted: &Weak<()>) -> S3Result<Vec<Extent>> {
        self.unfinished.lock().push((write.id, write.code));
        let whole = match self.door.write(write.clone(), wanted).await {
            Err(Error::TooLong) => None,
            written => Some(self.landed(written)?),
        };
        let (start, mut extents) = (offset, Vec::new());
        for piece in &write.data {
            let (stripe, stripe_offset) = match whole {
                Some(stripe) => (stripe, (offset - start) as u32),
                None => {
                    let (id, hint) =
                        (session.ids.stripe().await.map_err(error::meta)?, Hint { chunk: (offset / CHUNK_BYTES) as u32, ..write.hint });
                    self.unfinished.lock().push((id, write.code));
                    (self.landed(self.door.write(StripeWrite { id, hint, data: vec![piece.clone()], ..write }, wanted).await)?, 0)
                }
            };
            extents.push(Extent { offset, len: piece.len() as u32, stripe, stripe_offset });
            offset += piece.len() as u64;
        }
        Ok(extents)
    }

    fn landed(&self, written: Result<Arc<StripeMeta>, Error>) -> S3Result<StripeId> {
        let stripe = written.map_err(error::objects)?;
        self.unfinished.lock().retain(|(id, _)| *id != stripe.id);
        self.written.lock().push(stripe.clone());
        Ok(stripe.id)
    }

    /// Makes all of them stable.
    pub async fn flush(&self) -> S3Result<()> {
        let written = self.written.lock().clone();
        if !written.is_empty() {
            let stable = self.door.objects.flush(written).await.map_err(error::flush)?;
            *self.written.lock() = stable;
        }
        Ok(())
    }

    /// Commits the command made for them.
    pub async fn commit(&self, session: &Session, command: impl FnOnce(Vec<Arc<StripeMeta>>) -> Command) -> MetaResult<Reply> {
        self.commit_for(None, session, command).await
    }

    /// The same for a command that creates an object.
    pub async fn commit_for(
        &self,
        caller: Option<&crate::access::Caller>,
        session: &Session,
        command: impl FnOnce(Vec<Arc<StripeMeta>>) -> Command,
    ) -> MetaResult<Reply> {
        // Out of the guard's reach: dropped here, the command may still be carried out.
        let stripes = std::mem::take(&mut *self.written.lock());
        let reply = self.door.commit_for(caller, session, command(stripes.clone())).await;
        if reply.as_ref().is_err_and(error::is_definite) {
            *self.written.lock() = stripes;
        }
        reply
    }
}

impl Drop for Stripes {
    fn drop(&mut self) {
        let stripes = std::mem::take(self.written.get_mut());
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let unfinished = self.unfinished.get_mut();
        // Like large stripes, this needs OSDs.
        if unfinished.first().is_some_and(|(_, code)| self.door.objects.stripe_sizes(*code).is_some()) {
            let (door, bare) = (self.door.clone(), Vec::from_iter(unfinished.iter().map(|(id, _)| Arc::new(StripeMeta::bare(*id, 0)))));
            runtime.spawn(async move { discard(&door, &bare).await });
        }
        if stripes.is_empty() {
            return;
        }
        failpoint::reached("s3.upload_given_up");
        let door = self.door.clone();
        runtime.spawn(async move {
            if stripes[0].is_external() {
                discard(&door, &stripes).await;
            } else if let Err(e) = door.objects.delete(stripes).await {
                tracing::warn!("stripes of a failed upload stay until reconciliation: {e}");
            }
        });
    }
}

/// Hands stripes to the leader, external ones once their uploads have ended. After a failure, they go when the session ends.
async fn discard(door: &Inner, stripes: &[Arc<StripeMeta>]) {
    while stripes[0].is_external() && door.objects.flush(stripes.to_vec()).await.is_err() {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
    let Ok(session) = door.session().await else { return };
    for batch in stripes.chunks(1024) {
        if let Err(e) = door.commit(&session, Command::DiscardStripes { stripes: batch.to_vec() }).await {
            tracing::warn!("stripes of a failed upload stay until the session ends: {e}");
        }
    }
}
