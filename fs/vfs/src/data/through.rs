//! Writes without a delegation. Each is durable and published before it is answered.

use crate::data::Writer;
use crate::data::publish::refused;
use crate::data::write::Admitted;
use crate::data::writeback::Put;
use crate::garbage::Unnamed;
use crate::inode::Inode;
use crate::tables::session::unexpected;
use crate::types::{Error, Result, WriteArgs};
use holdfast_objstore_client::space::{Claim, Reservation};
use holdfast_objstore_proto::StripeMeta;
use holdfast_objstore_proto::meta::{ANY_NUMBER, CHUNK_BYTES, Command, Extent, Inline, Publish, Reply, WriteMode};
use holdfast_objstore_proto::stripe::{INLINE_BYTES_MAX, STRIPE_BYTES_MAX};
use std::sync::Arc;

impl Writer {
    /// Without a grant: durable and published before the reply, against others who may do the same. False: a grant came meanwhile, under which others of
    /// this mount may have written what is not committed: begin again.
    pub(crate) async fn write_through(&self, write: &Admitted<'_>, space: Reservation) -> Result<bool> {
        let Admitted { inode, offset, .. } = *write;
        let WriteArgs { ref data, kill_suidgid, .. } = *write.args;
        let s = self.delegations.session().await?;
        let mut written = Unnamed { garbage: &self.garbage, stripes: Vec::new() };
        let (mut inline, mut bare) = (Vec::new(), None);
        let mut from = 0;
        if data.len() <= INLINE_BYTES_MAX && s.meta.inline_room(data.len()) {
            let (stripe, inlined) = self.inline_stripe(&s, std::slice::from_ref(data), None).await?;
            inline.push(Inline { stripe: stripe.id, data: inlined.data });
            bare = Some(stripe);
            from = data.len();
        }
        while from < data.len() {
            let part = data.slice(from..data.len().min(from + STRIPE_BYTES_MAX as usize));
            from += part.len();
            let chunk = (offset.unwrap_or(0) / CHUNK_BYTES) as u32;
            let put = Put { chunk, claim: Claim::New, carries_flush: part.len() == data.len() };
            written.stripes.extend(self.put_stripes(&s, inode, vec![part], put).await?);
        }
        // The Publish may wait for a recall, and that recall for a write that needs this space.
        drop(space);

        let resumptions = s.resumptions();
        let (stripes, lost) = self.stabilise(&s, written.stripes.clone()).await;
        if lost {
            return Err(Error::Io);
        }
        s.drain_unless_stalled().await?;

        let (len, at, now) = (data.len() as u64, offset.unwrap_or(0), self.tables.now());
        let publish = Publish {
            ino: inode.ino,
            number: ANY_NUMBER,
            extents: extents_over(at, bare.iter().chain(&stripes)),
            stripes: stripes.clone(),
            inline,
            size: at + len,
            mtime: now,
            ctime: now,
            clear_suid: kill_suidgid,
        };
        let command = Command::Write(if offset.is_some() { WriteMode::At } else { WriteMode::Append }, publish);
        let Some(_publishing) = PublishingThrough::begin(inode) else { return Ok(false) };
        self.tables.metrics().vfs_publishes.inc();
        written.named();

        let answer = self.submit_flushed(&s, command, &[inode.last_writer.get()], resumptions).await;
        if answer.as_ref().is_err_and(refused) {
            written.stripes = stripes;
        }
        let attr = match answer.map_err(|e| self.delegations.meta_error(&s, e))? {
            Reply::Attr(attr) => attr,
            other => return Err(unexpected(other)),
        };

        let end = offset.map_or(attr.size, |at| at + len);
        self.delegations.learned(&s, inode, &attr);
        let mut st = inode.state.lock();
        write.place(&mut st, end - len);
        st.data.map.forget();
        st.kept_meanwhile(&(end - len..end));
        if st.lease.is_held() && !s.is_over() {
            // A grant that came since may have been written under; that is no reason to hide this.
            if let Some(own) = st.attr.as_mut().filter(|own| own.change <= attr.change) {
                own.size = own.size.max(end);
            }
        }
        Ok(true)
    }
}

/// Sets [`super::FileData::is_publishing_through`] while it lives.
struct PublishingThrough<'a>(&'a Inode);

impl<'a> PublishingThrough<'a> {
    /// `None` if the inode is held.
    fn begin(inode: &'a Inode) -> Option<Self> {
        let mut st = inode.state.lock();
        if st.lease.is_held() {
            return None;
        }
        st.data.publishing_through += 1;
        Some(Self(inode))
    }
}

impl Drop for PublishingThrough<'_> {
    fn drop(&mut self) {
        self.0.state.lock().data.publishing_through -= 1;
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
