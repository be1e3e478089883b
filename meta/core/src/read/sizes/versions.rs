//! The old versions at and below a path, each for the user who owned the file.
//!
//! A version counts if its contents are no longer those of a present file, as in quotas. A user's sums have only the versions in
//! directories that the user could list.

use super::{Step, directory_of, names, prefix_of};
use crate::files::dir;
use crate::read::path_of_directory;
use crate::read::versions::{Keys, successor};
use crate::state::fail::Done;
use crate::tracking::versions::tree::clearance::{self, Sight};
use crate::tracking::versions::tree::{may_list, versions_of};
use crate::tracking::versions::{History, Version};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Kind, Name, Shape, SizeCursor, SizeSum};

/// What the checks of a user's rights to one version cost, in items.
const SIGHT_ITEMS: usize = 4;

impl Step<'_> {
    pub(super) fn count_versions(&mut self, suffix: &[u8], mut below: u64) -> Done<Option<SizeCursor>> {
        let (target, base) = self.base()?;
        let prefix = prefix_of(&base);
        let mut keys = Keys::new(self.kv, self.bucket, None);
        let mut from = [&base[..], suffix].concat();
        let mut listable = Vec::<u8>::new();

        while self.left > 0 {
            self.left -= 1;
            let Some(key) = keys.first_from(&from)? else { return Ok(None) };
            if key[..] != from[..] {
                below = u64::MAX;
            }

            let directory = match key.strip_prefix(&prefix[..]) {
                Some(rest) => directory_of(rest).to_vec(),
                None if key[..] == base[..] => Vec::new(),
                None if key[..] > prefix[..] => return Ok(None),
                None => {
                    (from, below) = (prefix.clone(), u64::MAX);
                    continue;
                }
            };

            // One jump passes an unlistable directory, so not even the number of pages depends on what it has.
            if directory != listable
                && let Some(hidden) = self.first_unlistable(target, &directory)?
            {
                (from, below) = ([&prefix[..], &hidden[..], &[b'/' + 1][..]].concat(), u64::MAX);
                continue;
            }

            let history = History::of(self.kv, self.bucket, self.record.flat_root(), &key)?;
            let versions_max = self.left / SIGHT_ITEMS + 1;
            let versions = history.below(self.kv, below, versions_max)?;
            for version in &versions {
                self.count_version(&history, version, &directory, base.len())?;
            }

            listable = directory;
            (from, below) = match versions.get(versions_max - 1) {
                Some(last) => (key.to_vec(), last.sequence),
                None => (successor(&key), u64::MAX),
            };
        }
        Ok(Some(SizeCursor::Versions { suffix: Name::copy_from_slice(&from[base.len()..]), below }))
    }

    /// The inode of the request's path, and that path from the bucket's root.
    fn base(&self) -> Done<(InodeId, Vec<u8>)> {
        if self.record.shape == Shape::Flat {
            return Ok((self.top, self.flat_path()));
        }

        let (target, _) = self.target()?;
        let top = path_of_directory(self.kv, self.bucket, self.top)??;
        Ok((target, Vec::from_iter(names(&top).chain(names(&self.query.request.path))).join(&b'/')))
    }

    /// The path of the topmost present directory on the way that the user may not list.
    fn first_unlistable(&self, mut ino: InodeId, directory: &[u8]) -> Done<Option<Vec<u8>>> {
        if self.query.user.is_root {
            return Ok(None);
        }

        let mut path = Vec::new();
        for name in names(directory) {
            let Some(entry) = dir::find(self.kv, ino, name)?.filter(|entry| entry.kind == Kind::Dir) else { break };
            ino = entry.ino;
            path = [prefix_of(&path), name.to_vec()].concat();
            if !may_list(self.kv, ino, &self.query.user)? {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    /// The user has named the first `named` bytes of the key.
    fn count_version(&mut self, history: &History, version: &Version, directory: &[u8], named: usize) -> Done<()> {
        self.left = self.left.saturating_sub(1);
        let Some(ino) = version.ino else { return Ok(()) };
        let inode = dir::inode(self.kv, ino)?;
        let is_tree = self.record.shape == Shape::Tree;
        let is_old = if is_tree { inode.nlink == 0 } else { version.superseded.is_some() };
        if !is_old || inode.kind() != Kind::File || !self.is_visible(history, version, named)? {
            return Ok(());
        }

        // A rename leaves several versions with one inode.
        let is_shared = is_tree && versions_of(self.kv, ino, 2)?.len() > 1;
        let sum = SizeSum { version_bytes: inode.size, versions: 1, ..SizeSum::default() };
        let group = self.group_of(directory);
        self.count(group, inode.uid, is_shared.then_some(ino), sum);
        Ok(())
    }

    fn is_visible(&mut self, history: &History, version: &Version, named: usize) -> Done<bool> {
        if self.query.user.is_root {
            return Ok(true);
        }

        self.left = self.left.saturating_sub(SIGHT_ITEMS - 1);
        let user = &self.query.user;
        Ok(match clearance::sight(self.kv, self.bucket, &self.record, history, version, user, named)? {
            Sight::Own => true,
            // The user must know the name. Asking for the newest version reads no long history.
            Sight::Foreign => match history.below(self.kv, u64::MAX, 2)?.iter().find(|newest| newest.ino.is_some()) {
                Some(newest) => clearance::concealing_directory(self.kv, self.bucket, &self.record, history, newest, user)?.is_none(),
                None => false,
            },
            Sight::Behind(_) | Sight::Nothing => false,
        })
    }
}
