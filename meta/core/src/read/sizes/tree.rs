//! The walk through the directories of a tree. It takes the entries in the order of their creation, because their inodes are then close.

use super::{Step, live_file, names, prefix_of};
use crate::files::dir;
use crate::files::paths::PATH_BYTES_MAX;
use crate::read::inode_of_key;
use crate::state::fail::{Done, invalid};
use crate::state::keys;
use crate::state::record::{CookieRecord, Inode, decode};
use crate::tracking::versions::tree::{may_list, may_search};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Kind, MetaError, Name, SizeCursor, SizeGroup, SkipReason, SnapshotTag};
use std::ops::ControlFlow;

/// One scan reads inodes whose numbers are at most this far apart. Programs that create files at the same time leave such gaps.
const GAP_MAX: u64 = 8;

/// A directory on the way to the walk's position.
#[derive(Clone, Copy)]
struct Level {
    dir: InodeId,
    /// The length of its path.
    path_bytes: usize,
    /// The cookie of the last counted entry.
    after: u64,
}

impl Step<'_> {
    /// What the request's path names. The user may list it if it is a directory.
    pub(super) fn target(&self) -> Done<(InodeId, Kind)> {
        let user = &self.query.user;
        let (mut ino, mut kind) = (self.top, Kind::Dir);
        for name in names(&self.query.request.path) {
            if kind != Kind::Dir {
                return Err(MetaError::NotFound.into());
            }
            if !may_search(self.kv, ino, user)? {
                return invalid("you may not enter a directory above it");
            }
            let entry = dir::find(self.kv, ino, name)?.ok_or(MetaError::NotFound)?;
            (ino, kind) = (entry.ino, entry.kind);
        }

        if kind == Kind::Dir && !may_list(self.kv, ino, user)? {
            return invalid("you may not list this directory");
        }
        Ok((ino, kind))
    }

    pub(super) fn count_tree(&mut self) -> Done<Option<SizeCursor>> {
        let (target, kind) = self.target()?;
        if kind != Kind::Dir {
            self.count_files(&Name::new(), vec![target])?;
            return Ok(None);
        }

        let (mut levels, mut path) = self.resume(target)?;
        while let Some(level) = levels.pop() {
            path.truncate(level.path_bytes);
            if self.left == 0 {
                let cookies = levels.iter().chain([&level]).map(|level| level.after).collect();
                return Ok(Some(SizeCursor::Tree { path: path.into(), cookies }));
            }

            let entries = self.entries(level)?;
            let is_full = entries.len() == self.left;
            self.left -= entries.len().max(1);

            let group = self.group_of(&path);
            let files = entries.iter().filter(|(_, entry)| entry.kind != Kind::Dir).map(|(_, entry)| entry.ino);
            self.count_files(&group, files.collect())?;

            let Some((cookie, last)) = entries.last() else { continue };
            if is_full || last.kind == Kind::Dir {
                levels.push(Level { after: *cookie, ..level });
            }
            if last.kind == Kind::Dir {
                path = [prefix_of(&path), last.name.to_vec()].concat();
                levels.extend(self.enter(last.ino, &path)?);
            }
        }
        Ok(None)
    }

    /// The cursor's way, as far as it still exists and the user may list it.
    fn resume(&self, target: InodeId) -> Done<(Vec<Level>, Vec<u8>)> {
        let mut level = Level { dir: target, path_bytes: 0, after: 0 };
        let SizeCursor::Tree { path: wanted, cookies } = &self.query.cursor else { return Ok((vec![level], Vec::new())) };
        if wanted.len() > PATH_BYTES_MAX {
            return Err(MetaError::NameTooLong.into());
        }

        level.after = cookies.first().copied().unwrap_or(0);
        let mut levels = vec![level];
        let mut path = Vec::new();
        for (name, after) in names(wanted).zip(cookies.iter().skip(1)) {
            let Some(entry) = dir::find(self.kv, level.dir, name)?.filter(|entry| entry.kind == Kind::Dir) else { break };
            if !may_list(self.kv, entry.ino, &self.query.user)? {
                break;
            }

            path = [prefix_of(&path), name.to_vec()].concat();
            level = Level { dir: entry.ino, path_bytes: path.len(), after: *after };
            levels.push(level);
        }
        Ok((levels, path))
    }

    /// The next entries with their cookies. They end with the first directory, or with the step's last item.
    fn entries(&self, Level { dir, after, .. }: Level) -> Done<Vec<(u64, CookieRecord)>> {
        let Some(from) = after.checked_add(1) else { return Ok(Vec::new()) };
        let mut found = Vec::new();
        self.kv.scan(&keys::cookie(dir, from), &keys::end_of(&keys::cookies(dir)), &mut |key, value| {
            let entry = decode::<CookieRecord>(value);
            let is_file = entry.as_ref().is_ok_and(|entry| entry.kind != Kind::Dir);
            found.push(entry.map(|entry| (keys::tail_u64(key).unwrap_or_default(), entry)));
            if is_file && found.len() < self.left { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(found.into_iter().collect::<Result<Vec<_>, _>>()?)
    }

    /// `None` if the directory is skipped.
    fn enter(&mut self, dir: InodeId, path: &[u8]) -> Done<Option<Level>> {
        let is_listable = may_list(self.kv, dir, &self.query.user)?;
        if !is_listable || path.len() > PATH_BYTES_MAX {
            let reason = if is_listable { SkipReason::TooDeep } else { SkipReason::Unlistable };
            self.skipped.push((Name::copy_from_slice(path), reason));
            return Ok(None);
        }

        // An empty directory has a row too.
        if !self.query.request.by_owner {
            let group = SizeGroup { path: self.group_of(path), uid: None, shared: None };
            self.sums.entry(group).or_default();
        }
        Ok(Some(Level { dir, path_bytes: path.len(), after: 0 }))
    }

    fn count_files(&mut self, group: &Name, mut files: Vec<InodeId>) -> Done<()> {
        files.sort_unstable();
        files.dedup();

        // A snapshot's view cannot scan across inodes.
        let gap_max: u64 = if SnapshotTag::of_inode(self.query.user.top).is_some() { 0 } else { GAP_MAX };
        for run in files.chunk_by(|a, b| b.0 - a.0 <= gap_max) {
            for (ino, inode) in self.inodes(run)? {
                let bytes = if inode.kind() == Kind::File { inode.size } else { 0 };
                self.count(group.clone(), inode.uid, (inode.nlink > 1).then_some(ino), live_file(bytes));
            }
        }
        Ok(())
    }

    /// `run` has ascending numbers that are close together. One scan spares a search of the database for each.
    fn inodes(&self, run: &[InodeId]) -> Done<Vec<(InodeId, Inode)>> {
        let (first, last) = match *run {
            [] => return Ok(Vec::new()),
            [ino] => return Ok(vec![(ino, dir::inode(self.kv, ino)?)]),
            [first, .., last] => (first, last),
        };

        let mut found = Vec::with_capacity(run.len());
        self.kv.scan(&keys::inode(first), &keys::inode(InodeId(last.0.saturating_add(1))), &mut |key, value| {
            if let Some(ino) = inode_of_key(key).filter(|ino| run.binary_search(ino).is_ok()) {
                found.push(decode::<Inode>(value).map(|inode| (ino, inode)));
            }
            ControlFlow::Continue(())
        })?;

        if found.len() < run.len() {
            return Err(MetaError::Stale.into());
        }
        Ok(found.into_iter().collect::<Result<Vec<_>, _>>()?)
    }
}
