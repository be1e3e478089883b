//! Writes without a delegation. Each is durable and published before it is answered.

use super::garbage::Unnamed;
use super::publish::{Snapshot, refused};
use super::write::FILE_BYTES_MAX;
use crate::inode::Inode;
use crate::session::unexpected;
use crate::types::{Error, Result};
use crate::vfs::Vfs;
use bytes::Bytes;
use holdfast_meta_client::{MetaError, Use};
use holdfast_objstore_proto::StripeMeta;
use holdfast_objstore_proto::meta::{CHUNK_BYTES, Command, Extent, Inline, Reply};
use holdfast_objstore_proto::stripe::{INLINE_BYTES_MAX, STRIPE_BYTES_MAX};
use std::sync::Arc;

/// Tries to publish a write against others who publish to the same file.
const THROUGH_TRIES: usize = 1000;

impl Vfs {
    /// Without a grant: durable and published before the reply, against others who may do the same. False: a grant came meanwhile, under which others of
    /// this mount may have written what is not committed: begin again.
    pub(super) async fn write_through(&self, inode: &Arc<Inode>, offset: Option<u64>, data: &Bytes, kill_suidgid: bool) -> Result<bool> {
        let s = self.session().await?;
        let mut written = Unnamed { vfs: self, stripes: Vec::new() };
        let (mut inline, mut bare) = (Vec::new(), None);
        let mut from = 0;
        if data.len() <= INLINE_BYTES_MAX && s.meta.inline_room(data.len()) {
            let (stripe, inlined) = self.inline_stripe(&s, std::slice::from_ref(data)).await?;
            inline.push(Inline { stripe: stripe.id, data: inlined.data });
            bare = Some(stripe);
            from = data.len();
        }
        while from < data.len() {
            let part = data.slice(from..data.len().min(from + STRIPE_BYTES_MAX as usize));
            from += part.len();
            let chunk = (offset.unwrap_or(0) / CHUNK_BYTES) as u32;
            written.stripes.extend(self.put_stripes(&s, inode, vec![part], chunk).await?);
        }
        let (stripes, lost) = self.stabilise(&s, written.stripes.clone()).await;
        if lost {
            return Err(Error::Io);
        }
        let _order = inode.order.lock().await;
        for _ in 0..THROUGH_TRIES {
            let granting = self.granting();
            let (attr, grant) = s.meta.getattr(inode.ino).await.map_err(|e| self.meta_error(&s, e))?;
            if self.granted(&s, &granting, inode, &attr, grant, Use::Read) {
                return Ok(false);
            }
            let at = offset.unwrap_or(attr.size);
            let end = at.saturating_add(data.len() as u64);
            if end > FILE_BYTES_MAX {
                return Err(Error::FileTooLarge);
            }
            let extents = extents_over(at, bare.iter().chain(&stripes));
            let publish =
                Snapshot::of_write(&attr, extents, inline.clone(), self.now(), kill_suidgid).to_publish(inode.ino, stripes.clone());
            self.metrics().vfs_publishes.inc();
            written.named();
            let _publishing = PublishingThrough::begin(inode);
            let answer = self.submit_raw(&s, Command::Publish(publish)).await;
            if answer.as_ref().is_err_and(refused) {
                written.stripes = stripes.clone();
            }
            match answer {
                Ok(Reply::Attr(attr)) => {
                    self.learned(&s, inode, &attr);
                    let mut st = inode.state.lock();
                    st.data.map.forget();
                    st.kept_meanwhile(&(at..end));
                    if st.lease.is_held() && self.is_current(&s) {
                        // A grant that came since may have been written under; that is no reason to hide this.
                        if let Some(own) = st.attr.as_mut().filter(|own| own.change <= attr.change) {
                            own.size = own.size.max(end);
                        }
                    }
                    return Ok(true);
                }
                Ok(other) => return Err(unexpected(other)),
                Err(MetaError::PublishRefused(_)) => tokio::task::yield_now().await,
                Err(e) => return Err(self.meta_error(&s, e)),
            }
        }
        tracing::warn!(inode = %inode.ino, "a write found no turn among those of others");
        Err(Error::Io)
    }
}

/// Sets [`super::FileData::is_publishing_through`] while it lives.
struct PublishingThrough<'a>(&'a Inode);

impl<'a> PublishingThrough<'a> {
    fn begin(inode: &'a Inode) -> Self {
        inode.state.lock().data.publishing_through = true;
        Self(inode)
    }
}

impl Drop for PublishingThrough<'_> {
    fn drop(&mut self) {
        self.0.state.lock().data.publishing_through = false;
        self.0.changed.notify_waiters();
    }
}

/// Stripes one after the other from `at`, cut at chunk borders.
fn extents_over<'a>(at: u64, stripes: impl Iterator<Item = &'a Arc<StripeMeta>>) -> Vec<Extent> {
    let mut extents = Vec::new();
    let mut offset = at;
    for s in stripes {
        let mut done = 0;
        while done < s.len {
            let room = CHUNK_BYTES - offset % CHUNK_BYTES;
            let len = (s.len - done).min(room as u32);
            extents.push(Extent { offset, len, stripe: s.id, stripe_offset: done });
            done += len;
            offset += len as u64;
        }
    }
    extents
}
