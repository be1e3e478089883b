//! Tells the holders of files that another mount has read them.
//!
//! A note of a read recalls nobody. A mount that only lists files keeps its delegations for weeks, and would otherwise show the old times.

use crate::service::core::Core;
use holdfast_meta_core::read;
use holdfast_objstore_proto::meta::{ReadNote, TimeNs};
use holdfast_objstore_proto::{InodeId, SessionId};
use std::collections::BTreeMap;

impl Core {
    /// Call it when the notes of `reader` are applied.
    pub(crate) fn announce_reads(&self, reader: SessionId, notes: &[ReadNote]) {
        let mut by_holder = BTreeMap::<SessionId, Vec<(InodeId, TimeNs)>>::new();
        for note in notes {
            let holders = Vec::from_iter(self.grants.lock().table().holders(note.ino).filter(|holder| *holder != reader));
            if !holders.is_empty()
                && let Ok(attr) = self.view_applied(|kv| read::getattr(kv, note.ino))
            {
                holders.into_iter().for_each(|holder| by_holder.entry(holder).or_default().push((note.ino, attr.atime)));
            }
        }

        for (id, times) in by_holder {
            let holder = self.sessions.lock().get(&id).cloned();
            if let Some(holder) = holder {
                holder.events.files_read(times);
            }
        }
    }
}
