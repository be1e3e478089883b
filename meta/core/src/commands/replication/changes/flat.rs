//! The versions that differ, by key and from the newest to the oldest.

use super::{Lister, Phase, inode_in, successor};
use crate::files::dir;
use crate::read::Keys;
use crate::state::fail::Done;
use crate::state::keys;
use crate::tracking::snapshot::view::View;
use crate::tracking::versions::{History, Version};
use holdfast_objstore_proto::meta::{Kind, Name};
use holdfast_objstore_proto::replication::{KeyPosition, Record, VersionState};

pub(super) const FIRST: KeyPosition = KeyPosition { key: Name::new(), below: u64::MAX };

/// The version, and whether it is the null version.
fn find(view: &View, history: &History, sequence: u64) -> Done<Option<(Version, bool)>> {
    Ok(history.at(view, sequence)?.map(|version| (version, history.head.is_some_and(|head| head.null == Some(sequence)))))
}

impl Lister<'_> {
    pub fn next_version(&mut self, KeyPosition { key, below }: KeyPosition) -> Done<Phase> {
        let is_first = below == u64::MAX;
        let Some(key) = (if is_first { self.next_key(&key)? } else { Some(key) }) else {
            return Ok(if self.is_flat { Phase::Done } else { Phase::Tree });
        };
        let load = |view: &View| self.files.history(view, &key);
        let (old, new) = (self.old.as_ref().map(load).transpose()?, load(&self.new)?);
        let current = new.head.map(|head| head.current.sequence);
        // The current version goes first, even in a rollback. No older one then becomes current in passing and loses its time.
        if is_first {
            current.map_or(Ok(()), |sequence| self.compare_version(old.as_ref(), &new, sequence))?;
            let below = current.filter(|_| old.is_none()).unwrap_or(u64::MAX - 1);
            return Ok(Phase::Keys(KeyPosition { key, below }));
        }
        let Some(sequence) = self.next_sequence(old.as_ref(), &new, below)? else {
            return Ok(Phase::Keys(KeyPosition { key: successor(&key), below: u64::MAX }));
        };
        if Some(sequence) != current {
            self.compare_version(old.as_ref(), &new, sequence)?;
        }
        Ok(Phase::Keys(KeyPosition { key, below: sequence }))
    }

    /// Every change of a key's versions writes its head or its directory entry.
    fn next_key(&mut self, from: &[u8]) -> Done<Option<Name>> {
        if self.old.is_none() {
            return Ok(Keys::new(&self.new, self.files.bucket, self.files.flat_root).first_from(from)?);
        }
        let mut found = Vec::new();
        for prefix in self
            .files
            .flat_root
            .map(|root| keys::dentry(root, b"").to_vec())
            .into_iter()
            .chain([keys::version_head(self.files.bucket, b"")])
        {
            let row = self.index.first(&prefix, &[&prefix[..], from].concat())?;
            found.extend(row.map(|row| Name::copy_from_slice(&row[prefix.len()..])));
        }
        Ok(found.into_iter().min())
    }

    /// The next version that may differ.
    fn next_sequence(&mut self, old: Option<&History>, new: &History, below: u64) -> Done<Option<u64>> {
        let mut candidates = Vec::new();
        match old.and_then(|old| old.head).zip(new.head).filter(|(old, new)| old.number == new.number) {
            Some((old, new)) => {
                let (bucket, newest) = (self.files.bucket, below.saturating_sub(1));
                let row = self.index.first(&keys::versions(bucket, new.number), &keys::version(bucket, new.number, newest))?;
                candidates.extend(row.and_then(|row| keys::tail_u64(&row)).map(|complement| !complement));
                candidates.push(old.current.sequence);
            }
            None => {
                for (view, history) in self.old.as_ref().zip(old).into_iter().chain([(&self.new, new)]) {
                    candidates.extend(history.below(view, below, 1)?.pop().map(|version| version.sequence));
                }
            }
        }
        Ok(candidates.into_iter().filter(|sequence| *sequence < below).max())
    }

    fn compare_version(&mut self, old: Option<&History>, new: &History, sequence: u64) -> Done<()> {
        let before = self.old.as_ref().zip(old).map_or(Ok(None), |(view, history)| find(view, history, sequence))?;
        let key = new.key().clone();
        match find(&self.new, new, sequence)? {
            after if after == before => {}
            None => self.push(Record::RemoveVersion { key, sequence }),
            Some((Version { ino, created, superseded, lock, .. }, is_null)) => {
                let mut state = VersionState { key, sequence, is_null, created, superseded, lock, object: None, is_whole: false };
                if let Some(ino) = ino {
                    let inode = dir::inode(&self.new, ino)?;
                    state.object = Some(self.files.state(&self.new, ino, &inode)?);
                    state.is_whole = inode_in(self.old.as_ref(), ino)?.is_none();
                    self.cursor.file = (state.is_whole && inode.kind() == Kind::File).then_some((ino, 0));
                }
                self.push(Record::Version(Box::new(state)));
            }
        }
        Ok(())
    }
}
