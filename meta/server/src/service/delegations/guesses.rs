//! Answers [`Guess`]: the attributes, upgrades and listings that a walk expects to need.
//!
//! A guess gets only what needs no callback. It never waits for another session, and takes nothing that one can use.
//! Holders that are in its way may get a [`Hint`], of which the table keeps no record.

use crate::service::core::Core;
use crate::service::reads::cold::Rows;
use crate::service::sessions::session::Session;
use crate::state::Layers;
use holdfast_meta_client::{DirPage, Grant, Guess, GuessReply, Hint, PREFETCH_MAX};
use holdfast_meta_core::lease::{Ask, Asker, Using};
use holdfast_meta_core::{KvRead, StateError, read};
use holdfast_objstore_proto::meta::{Attr, DirEntry, Kind, MetaError, MetaResult};
use holdfast_objstore_proto::{InodeId, SessionId};
use std::collections::BTreeMap;
use std::time::Duration;

/// A mount that has missed two heartbeats gets no hints.
const SILENCE_MAX: Duration = Duration::from_secs(2);

pub(crate) struct Listing {
    dir: Attr,
    parent: InodeId,
    entries: Vec<(DirEntry, Attr)>,
}

/// Reads the directories that fit, in order. Together they cost no more than one page of a listing.
pub(crate) fn read_listings(kv: &dyn KvRead, dirs: &[InodeId], entries_max: usize) -> Result<Vec<Listing>, StateError> {
    let mut room = entries_max.min(PREFETCH_MAX);
    let mut listings = Vec::new();
    for &ino in dirs {
        let fits = |dir: &Attr| dir.kind == Kind::Dir && dir.nlink > 0 && dir.size < room as u64;
        let Some(dir) = read::getattr(kv, ino)?.ok().filter(fits) else { continue };
        let Ok(parent) = read::parent(kv, ino)? else { continue };
        let Ok(entries) = read::readdir(kv, ino, 0, room)? else { continue };

        // The size of the list of snapshots does not count its entries.
        let Some(rest) = room.checked_sub(entries.len() + 1) else { break };
        room = rest;
        listings.push(Listing { dir, parent, entries });
    }
    Ok(listings)
}

impl Core {
    pub(crate) async fn guess(&self, session: &Session, guess: &Guess) -> MetaResult<GuessReply> {
        self.metrics.reads.inc();
        if guess.inodes().len() > PREFETCH_MAX {
            return Err(MetaError::Invalid(format!("more than {PREFETCH_MAX} inodes")));
        }
        // A holder that has not reclaimed its delegations yet is not in the table.
        if self.grace.is_active() {
            return Ok(GuessReply::default());
        }

        let mut reply = GuessReply::default();
        match guess {
            Guess::Attributes { inos, sends_hints } => {
                reply.inodes = self.guess_attributes(session, inos).await?;
                if *sends_hints {
                    self.send_hints(session, inos, Using::Read);
                }
            }
            Guess::Upgrades { inos } => reply.inodes = self.guess_upgrades(session, inos).await?,
            Guess::Opens { inos } => {
                reply.inodes = self.guess_upgrades(session, inos).await?;
                session.writes.note(reply.inodes.iter().filter(|(attr, _)| attr.kind == Kind::File).map(|(attr, _)| attr.ino));
            }
            Guess::Listings { dirs, entries_max } => reply.listings = self.guess_listings(session, dirs, *entries_max).await?,
        }
        Ok(reply)
    }

    /// Those of `inos` whose committed state the session may read without a callback.
    fn unhidden(&self, session: &Session, inos: &[InodeId]) -> Vec<InodeId> {
        let rows = self.grants.lock();
        inos.iter().copied().filter(|ino| !rows.hides(*ino, session.id)).collect()
    }

    /// Call it within the view that has read `attr`.
    fn grant_guessed(&self, session: &Session, attr: Attr, now_ns: u64) -> Option<(Attr, Grant)> {
        let mut rows = self.grants.lock();
        if rows.hides(attr.ino, session.id) {
            return None;
        }

        let asked = rows.ask(attr.ino, Asker { session: session.id, caching: session.caching }, Ask::Look, now_ns);
        debug_assert!(asked.is_ok(), "only a hidden inode blocks a read");
        asked.ok().filter(|grant| *grant != Grant::Through).map(|grant| (attr, grant))
    }

    async fn guess_attributes(&self, session: &Session, inos: &[InodeId]) -> MetaResult<Vec<(Attr, Grant)>> {
        let inos = self.unhidden(session, inos);
        let describe = |kv: &Layers| -> Result<MetaResult<Vec<(Attr, Grant)>>, StateError> {
            let mut attrs = Vec::new();
            for &ino in &inos {
                attrs.extend(read::getattr(kv, ino)?.ok().filter(|attr| attr.nlink > 0));
            }

            let now_ns = self.now_ns();
            Ok(Ok(attrs.into_iter().filter_map(|attr| self.grant_guessed(session, attr, now_ns)).collect()))
        };
        self.when_cached(Rows::Inodes(&inos), || self.admits(session).and_then(|()| self.view(describe))).await
    }

    async fn guess_upgrades(&self, session: &Session, inos: &[InodeId]) -> MetaResult<Vec<(Attr, Grant)>> {
        self.revoke_for_guess(session, inos);
        let granted = self.upgrades(session, inos).await?;
        self.send_hints(session, inos, Using::Write);
        Ok(granted.into_iter().map(|file| (file.attr, file.grant)).collect())
    }

    async fn guess_listings(&self, session: &Session, dirs: &[InodeId], entries_max: usize) -> MetaResult<Vec<(Attr, DirPage)>> {
        if self.grants.lock().table().is_crowded() {
            return Ok(Vec::new());
        }

        let dirs = self.unhidden(session, dirs);
        let list = |kv: &Layers| -> Result<MetaResult<Vec<(Attr, DirPage)>>, StateError> {
            let now_ns = self.now_ns();
            let grant_listing = |Listing { dir, parent, entries }| {
                let (dir, grant) = self.grant_guessed(session, dir, now_ns)?;
                let (entries, attrs): (Vec<_>, Vec<_>) = entries.into_iter().unzip();
                let children = attrs.into_iter().filter_map(|attr| self.grant_guessed(session, attr, now_ns)).collect();
                Some((dir, DirPage { entries, is_last: true, parent, grant, children, waiting: Default::default() }))
            };
            Ok(Ok(read_listings(kv, &dirs, entries_max)?.into_iter().filter_map(grant_listing).collect()))
        };
        self.when_cached(Rows::Directories(&dirs, entries_max), || self.admits(session).and_then(|()| self.view(list))).await
    }

    /// Sends one hint to each holder that keeps `session` from `wanted`.
    fn send_hints(&self, session: &Session, inos: &[InodeId], wanted: Using) {
        let mut by_holder = BTreeMap::<SessionId, Vec<(InodeId, u64)>>::new();
        for &ino in inos {
            let holds = self.grants.lock().table().holds_to_hint(ino, session.id, wanted);
            for hold in holds {
                by_holder.entry(hold.session).or_default().push((ino, hold.stamp));
            }
        }

        let is_listening = |holder: &Session| !holder.is_over() && holder.lease.as_ref().is_none_or(|lease| lease.silence() < SILENCE_MAX);
        for (id, holds) in by_holder {
            let holder = self.sessions.lock().get(&id).cloned();
            if let Some(holder) = holder.filter(|holder| is_listening(holder)) {
                holder.events.hint(Hint { holds, keeps_read: wanted == Using::Read });
            }
        }
    }
}
