//! The attributes that writes change, and how they are merged with committed ones.

use crate::inode::{State, without_suid};
use holdfast_objstore_proto::meta::{Attr, InodeFlags, TimeNs};

impl State {
    pub fn has_dirty_data(&self) -> bool {
        !self.data.pages.is_empty()
            || self.data.unpublished.in_flight() > 0
            || !self.data.unpublished.pending.is_empty()
            || self.data.attr_changes != self.data.attr_published
            || self.data.clear_suid
    }

    /// Takes what a Publish determines. The other attributes may have queued changes.
    pub fn absorb_published(&mut self, attr: &Attr) {
        self.track.note_publish(attr.change);

        let Some(own) = self.attr.as_mut().or_else(|| self.session.shared_attr_mut()) else { return };
        (own.number, own.mapped, own.change) = (attr.number, attr.mapped, own.change.max(attr.change));
        own.flags = own.flags.without(InodeFlags::CAPABILITY);
        (self.data.committed_size, self.data.resized_to) = (attr.size, 0);
        // The Publish was already sent when a loss cut its extents here.
        if self.data.shortened.is_some_and(|end| end < attr.size) {
            own.size = own.size.max(attr.size);
            self.data.map.forget();
        }
        if self.data.attr_changes == self.data.attr_published {
            own.size = attr.size;
        }
    }

    /// Takes committed attributes, keeping what is newer here. Only under a grant.
    pub fn absorb(&mut self, attr: &Attr) {
        let own_changes = self.data.attr_changes != self.data.attr_published;
        let clear = self.data.clear_suid;

        match &mut self.attr {
            Some(own) if attr.change < own.change => (),
            Some(own) => {
                self.data.committed_size = attr.size;
                let (size, mtime, ctime) = (own.size, own.mtime, own.ctime);
                let truncating = self.data.truncating.is_some();
                *own = attr.clone();
                if own_changes || truncating {
                    own.size = size;
                    own.mtime = mtime;
                    own.ctime = ctime.max(attr.ctime);
                }
                if clear {
                    own.mode = without_suid(own.mode);
                }
            }
            none => {
                self.data.committed_size = attr.size;
                *none = Some(attr.clone());
            }
        }
    }

    /// A write has changed the data up to `end`.
    pub fn wrote(&mut self, end: u64, now: TimeNs, kill_suidgid: bool) {
        self.data.wrote_at = now;
        // The latest time wins among shares, so a slow clock must still advance it.
        let now = self.shared_attr().map_or(now, |shared| now.max(shared.ctime.saturating_add(1)));
        if let Some(a) = self.attr.as_mut().or_else(|| self.session.shared_attr_mut()) {
            a.size = a.size.max(end);
            a.mtime = now;
            a.ctime = now;
            self.data.attr_changes += 1;
            if kill_suidgid && without_suid(a.mode) != a.mode {
                a.mode = without_suid(a.mode);
                (self.data.clear_suid, self.data.suid_shown) = (true, true);
            }
        }
    }

    /// The queued truncation is committed. A reader may have loaded the old map until now.
    pub fn note_emptied(&mut self) {
        self.namespace.end_emptying();
        self.data.map.forget();
    }

    /// Empties a clean file, as a queued truncation with the returned number will.
    pub fn empty(&mut self, now: TimeNs) -> Option<u64> {
        let attr = self.attr.as_mut()?;
        attr.number += 1;
        attr.size = 0;
        attr.mapped = 0;
        attr.mtime = now;
        attr.ctime = attr.ctime.max(now);
        self.data.will_change(0..u64::MAX);
        self.data.map.forget();
        self.data.committed_size = 0;
        self.data.emptied = true;
        Some(attr.number)
    }

    /// Sets a size that cuts no committed data. The next Publish carries it.
    pub fn resize(&mut self, size: u64, now: TimeNs) {
        self.data.will_change(size..u64::MAX);
        self.data.pages.truncate(size);
        self.data.unpublished.truncate(size);
        self.attr.iter_mut().for_each(|attr| attr.size = size);
        self.wrote(size, now, false);
        self.data.resized_to = size;
    }
}
