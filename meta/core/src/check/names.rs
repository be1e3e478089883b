//! Checks buckets, the way from each directory to its root, and names in both orders.

use super::cursor::Cursor;
use super::inodes::{Claim, Claims};
use super::sort::{Sorted, Sorter};
use super::{Report, number, pair};
use crate::state::keys;
use crate::state::record::{Body, BucketRecord, CookieRecord, Dentry, Inode};
use bytes::Bytes;
use holdfast_objstore_proto::meta::{Kind, Shape};
use holdfast_objstore_proto::{BucketId, InodeId};
use std::collections::{BTreeMap, BTreeSet};

/// Directories that are remembered as lying below a root. They take about 1 MiB.
const ATTACHED_MAX: usize = if cfg!(test) { 64 } else { 1 << 16 };

pub(super) struct Roots {
    roots: BTreeSet<InodeId>,
    attached: BTreeSet<InodeId>,
}

impl Roots {
    pub fn check(r: &mut Report) -> Self {
        Self { roots: buckets(r), attached: BTreeSet::new() }
    }

    pub fn contains(&self, ino: InodeId) -> bool {
        self.roots.contains(&ino)
    }

    /// Whether the parents of `dir` lead to a root. Brent's algorithm finds a cycle.
    pub fn is_above(&mut self, r: &mut Report, mut dir: InodeId) -> bool {
        let (mut path, mut landmark, mut steps) = (Vec::new(), dir, 0_u64);
        while !self.contains(dir) && !self.attached.contains(&dir) {
            if path.len() < ATTACHED_MAX {
                path.push(dir);
            }
            match r.inode(dir).map(|inode| inode.body) {
                Some(Body::Dir { parent, .. }) if parent != landmark => dir = parent,
                _ => return false,
            }
            steps += 1;
            if steps.is_power_of_two() {
                landmark = dir;
            }
        }
        if self.attached.len() + path.len() > ATTACHED_MAX {
            self.attached.clear();
        }
        self.attached.extend(path);
        true
    }
}

fn buckets(r: &mut Report) -> BTreeSet<InodeId> {
    let named: BTreeMap<Vec<u8>, BucketId> = r.all::<BucketId>(keys::BUCKET_NAME).into_iter().collect();
    let mut roots = BTreeSet::new();
    let mut count = 0;
    for (key, b) in r.all::<BucketRecord>(keys::BUCKET) {
        count += 1;
        let id = BucketId(key.try_into().map_or(0, u32::from_be_bytes));
        r.expect(named.get(&b.name[..]) == Some(&id), || format!("{id} is not under its name"));
        let root = r.inode(b.root);
        let flat = b.shape == Shape::Flat;
        let fits = |i: Inode| i.bucket == id && matches!(i.body, Body::Dir { parent, flat: f, .. } if parent == b.root && f == flat);
        r.expect(root.is_some_and(fits), || format!("{} is not a root for {id}", b.root));
        roots.insert(b.root);
    }
    r.expect(named.len() == count, || "there are other bucket names than buckets".into());
    roots
}

/// Checks each name against its directory, and claims its inode.
pub(super) fn dentries<'a>(r: &mut Report<'a>, claims: &mut Claims) -> Cookies<'a> {
    let (mut rows, mut expected) = (Cursor::new(keys::DENTRY), Sorter::new(r.space));
    while let Some(first) = rows.next_if(r, |_| true) {
        let dir = InodeId(number(&first.0, 0));
        let Some(Inode { bucket, project, body: Body::Dir { flat, .. }, .. }) = r.inode(dir).filter(|_| first.0.len() >= 8) else {
            r.say(format!("{}: there is no such directory", show(&first.0)));
            continue;
        };
        let (mut first, mut names, mut subdirectories) = (Some(first), 0, 0);
        while let Some((key, value)) = first.take().or_else(|| rows.row_of(r, &dir.0.to_be_bytes())) {
            let Some(Dentry { ino, cookie, kind }) = r.decode(keys::DENTRY, &key, &value) else { continue };
            let Some(name) = (if kind == Kind::Dir { key[8..].strip_suffix(b"/") } else { Some(&key[8..]) }) else {
                r.say(format!("{}: a directory's key does not end in a slash", show(&key)));
                continue;
            };
            r.expect(flat || crate::files::rules::check_name(name).is_ok(), || format!("{}: it cannot be a name", show(&key)));
            if kind == Kind::Dir {
                subdirectories += 1;
                let other = r.get::<Dentry>(&keys::dentry(dir, name));
                r.expect(other.is_none_or(|other| other.kind == Kind::Dir), || format!("{}: it is there twice", show(&key)));
            }
            names += 1;
            claims.push(ino.0, &Claim::Name { dir, cookie: (!flat).then_some(cookie), kind, bucket, project });
            expected.push(pair(dir.0, cookie), &CookieRecord { ino, kind, name: Bytes::copy_from_slice(name) });
        }
        claims.push(dir.0, &Claim::Entries { names, subdirectories });
    }
    Cookies { rows: Cursor::new(keys::COOKIE), expected: expected.sorted() }
}

fn show(key: &[u8]) -> String {
    format!("name {:?} in {}", String::from_utf8_lossy(key.get(8..).unwrap_or_default()), InodeId(number(key, 0)))
}

pub(super) struct Cookies<'a> {
    pub rows: Cursor,
    /// The rows that the names call for.
    expected: Sorted<'a, CookieRecord>,
}

impl Cookies<'_> {
    /// Call it for every inode, in order.
    pub fn check(&mut self, r: &mut Report, dir: InodeId, inode: &Inode, names: u64) {
        let Body::Dir { next_cookie, .. } = inode.body else { return };
        let mut count = 0;
        while let Some((key, found)) = self.rows.record_of::<CookieRecord>(r, &dir.0.to_be_bytes()) {
            let cookie = number(&key, 8);
            count += 1;
            // A name without a cookie shows in the counts.
            let expected = self.expected.next_of(pair(dir.0, cookie), |_, _| {});
            r.expect(expected == Some(found), || format!("cookie {cookie} in {dir} and its name disagree"));
            r.expect((3..next_cookie).contains(&cookie), || format!("cookie {cookie} in {dir} was never given"));
        }
        let size = inode.size;
        r.expect(names == count && names == size, || {
            format!("{dir} says it has {size} entries; there are {names} names and {count} cookies")
        });
    }
}
