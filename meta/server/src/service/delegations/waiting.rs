//! Directories with waiting names: the holder's report, and what a request needs of those names.
//!
//! `meta/core` decides who passes. `docs/design/coherence.md` describes the protocol.

use crate::service::core::Core;
use crate::service::sessions::session::Session;
use crate::state::Layers;
use holdfast_meta_core::lease::{Hold, NameChanges, WaitingNames};
use holdfast_meta_core::{StateError, read, rules};
use holdfast_objstore_proto::meta::{Kind, ListItem, ListPage, ListQuery, MetaError, MetaResult, Name};
use holdfast_objstore_proto::{BucketId, InodeId};

/// The changes of one directory that could alter a page of an S3 listing.
pub(crate) enum Interest {
    Nothing,
    Name(Name),
    Prefix(Name),
    /// The page shows only that the directory has some key.
    Removals,
    All,
}

impl Interest {
    pub fn of_listing(kv: &Layers, bucket: BucketId, query: &ListQuery, page: &ListPage, dir: InodeId) -> Result<Self, StateError> {
        let Some(bucket) = read::bucket_by_id(kv, bucket)? else { return Ok(Self::All) };

        // `top` becomes the directory in which the prefix ends.
        let (mut top, mut rest) = (bucket.root, query.prefix.clone());
        while let Some(slash) = rest.iter().position(|byte| *byte == b'/') {
            let name = rest.slice(..slash);
            if top == dir {
                return Ok(Self::Name(name));
            }
            let Ok(Some(entry)) = read::lookup(kv, top, &name)? else { return Ok(Self::Nothing) };
            (top, rest) = (entry.ino, rest.slice(slash + 1..));
        }
        if top == dir {
            return Ok(Self::Prefix(rest));
        }

        let mut child = dir;
        loop {
            match read::parent(kv, child)? {
                Ok(parent) if parent == top => break,
                Ok(parent) if parent == child => return Ok(Self::Nothing),
                Ok(parent) => child = parent,
                Err(_) => return Ok(Self::All),
            }
        }

        let start = query.prefix.len() - rest.len();
        for item in page.items.iter().filter(|_| query.delimiter.as_deref() == Some(&b"/"[..])) {
            if let ListItem::CommonPrefix(prefix) = item
                && let Ok(Some(entry)) = read::lookup(kv, top, &prefix.slice(start..prefix.len() - 1))?
                && entry.ino == child
            {
                return Ok(Self::Removals);
            }
        }
        Ok(Self::All)
    }

    pub fn meets(&self, changes: &NameChanges) -> bool {
        match self {
            Self::Nothing => false,
            Self::Name(name) => changes.contains_key(name),
            Self::Prefix(prefix) => changes.keys().any(|name| name.starts_with(prefix)),
            // A name that passes to a link or to an empty directory is no key any more.
            Self::Removals => changes.values().any(|entry| entry.is_none_or(|(_, kind)| kind != Kind::File)),
            Self::All => !changes.is_empty(),
        }
    }
}

impl Core {
    pub(crate) fn accept_waiting_names(&self, session: &Session, report: WaitingNames) -> MetaResult<bool> {
        self.admits(session)?;
        report.names.keys().try_for_each(|name| rules::check_name(name))?;
        if self.view_applied(|kv| read::getattr(kv, report.dir))?.kind != Kind::Dir {
            return Err(MetaError::NotDir);
        }

        Ok(self.grants.lock().accept_waiting_names(session.id, report))
    }

    /// Completes if the holder reports waiting names. It then answers its callback only when they are committed.
    pub(crate) async fn until_names_wait(&self, dir: InodeId, hold: Hold) {
        loop {
            let changed = {
                let mut rows = self.grants.lock();
                let row = rows.table().row(dir);
                if row.waiting_names_of(hold.session).is_some() {
                    return;
                }
                row.hold(hold.session).is_some_and(|own| own.called).then(|| rows.wait(dir, hold.session).changed)
            };

            let Some(changed) = changed else { break };
            if changed.await.is_err() {
                break;
            }
        }
        std::future::pending().await
    }
}
