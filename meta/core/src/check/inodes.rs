//! One pass over the inodes, merged with the families that are keyed by inode and with what the other families claim.

use super::cursor::Cursor;
use super::sort::Sorter;
use super::usage::Recount;
use super::{Report, data, names, number, stripes, xattrs};
use crate::files::paths;
use crate::format_level;
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::record::{Body, Inode, Orphan};
use holdfast_objstore_proto::meta::{InodeFlags, Kind, ObjectInfo, ProjectId};
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};

/// What another row says about an inode. The inode must exist.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Claim {
    /// A directory entry, with the bucket and the project of its directory.
    Name {
        dir: InodeId,
        /// `None` in a flat bucket.
        cookie: Option<u64>,
        kind: Kind,
        bucket: BucketId,
        project: ProjectId,
    },
    /// The totals of the directory's own entries.
    Entries {
        names: u64,
        subdirectories: u64,
    },
    /// A noncurrent version is a link without a directory entry.
    Version {
        bucket: BucketId,
        is_current: bool,
    },
    /// A version in a tree. It keeps the inode without being a link.
    TreeVersion(BucketId),
    Orphan,
    Tail(InodeId),
}

/// Keyed by inode number.
pub(super) type Claims<'a> = Sorter<'a, Claim>;

/// The sum of the claims about one inode.
#[derive(Default)]
struct Claimed {
    links: u64,
    names: u64,
    subdirectories: u64,
    versions: u64,
    tree_versions: u64,
    /// The keys of the rows that lead to its names.
    name_rows: Vec<Vec<u8>>,
    is_orphan: bool,
    tail: Option<InodeId>,
    is_named_in_project: bool,
}

/// Returns the number of inodes.
pub(super) fn check(r: &mut Report, mut claims: Claims, references: &mut stripes::Claims, usage: &mut Recount) -> u64 {
    let (mut roots, mut cookies) = (names::Roots::check(r), names::dentries(r, &mut claims));
    r.each(keys::ORPHAN, |_, key, orphan: Orphan| match orphan {
        Orphan::Inode => claims.push(number(key, 0), &Claim::Orphan),
        Orphan::Tail { of } => claims.push(of.0, &Claim::Tail(InodeId(number(key, 0)))),
        Orphan::Parts { .. } => {}
    });

    let [mut infos, mut attributes, mut maps] = [keys::INFO, keys::XATTRS, keys::CHUNK].map(Cursor::new);
    let [mut name_rows, mut version_rows, mut emptying] = [keys::NAME_OF, keys::VERSION_OF, keys::EMPTYING].map(Cursor::new);
    let [mut openings, mut read_times] = [keys::OPENING, keys::READ_TIME].map(Cursor::new);
    let has_all_rows = format_level(r.kv).is_ok_and(|level| level.has(Feature::TreeHistory)) && !r.has(&[keys::NAME_PASS]);
    let mut claims = claims.sorted();

    let count = r.each(keys::INODE, |r, key, inode: Inode| {
        let (ino, mut claimed) = (InodeId(number(key, 0)), Claimed::default());
        if key.len() != 8 {
            return r.say(format!("key {key:02x?} of the inodes has another form"));
        }

        while let Some(claim) = claims.next_of(ino.0.into(), |ino, claim| missing(r, ino, &claim)) {
            claimed.add(r, ino, &inode, claim, usage);
        }
        claimed.check_links(r, ino, &inode, &mut roots);
        claimed.check_orphan(r, ino, &inode);
        let versions = u64::from(inode.flags.intersects(InodeFlags::VERSION));
        r.expect(claimed.versions == versions, || format!("the version flag of {ino} is wrong: {} versions name it", claimed.versions));
        claimed.check_name_rows(r, ino, &mut name_rows, has_all_rows);

        let mut listed = 0;
        while let Some((_, value)) = version_rows.row_of(r, key) {
            listed += 1;
            if crate::tracking::versions::tree::counting::is_counted(&value) {
                usage.add_shared_version(inode.bucket);
            }
        }
        let is_consistent = listed == claimed.tree_versions && inode.marks.has_versions == (listed > 0);
        r.expect(is_consistent, || format!("{ino} lists {listed} versions, and {} name it", claimed.tree_versions));

        emptying.record_of::<crate::tracking::versions::tree::records::Emptying>(r, key);
        openings.record_of::<crate::tracking::versions::tree::openings::Moment>(r, key);
        if read_times.record_of::<crate::files::read_time::ReadTime>(r, key).is_some() {
            r.expect(inode.kind() == Kind::File, || format!("{ino} has a read time and is no file"));
        }

        cookies.check(r, ino, &inode, claimed.names);
        while infos.record_of::<ObjectInfo>(r, key).is_some() {
            r.expect(matches!(inode.kind(), Kind::File | Kind::Dir), || format!("{ino} has an object record and is no file or directory"));
        }
        xattrs::check(r, &mut attributes, ino, &inode);
        data::check_map(r, &mut maps, ino, &inode, references);
        usage.add(ino, &inode);
        if !claimed.is_named_in_project {
            usage.check_outside(r, ino, &inode);
        }
    });

    claims.finish(|ino, claim| missing(r, ino, &claim));
    [infos, attributes, maps, cookies.rows, name_rows, version_rows, emptying, openings, read_times]
        .into_iter()
        .for_each(|rows| rows.finish(r));
    count
}

fn missing(r: &mut Report, ino: u128, claim: &Claim) {
    r.say(format!("{} does not exist, but a row refers to it: {claim:?}", InodeId(ino as u64)));
}

impl Claimed {
    fn add(&mut self, r: &mut Report, ino: InodeId, inode: &Inode, claim: Claim, usage: &Recount) {
        match claim {
            Claim::Name { dir, cookie, kind, bucket, project } => {
                self.name_rows.extend(cookie.map(|cookie| paths::key(ino, dir, cookie).split_off(1)));
                self.links += 1;
                self.is_named_in_project |= (bucket, project) == (inode.bucket, inode.project);
                r.expect(inode.kind() == kind, || format!("{ino} is of another kind than its name in {dir} says"));
                r.expect(inode.bucket == bucket, || format!("{ino} is not in the bucket of {dir}, where it has a name"));
                if let Body::Dir { parent, .. } = inode.body {
                    r.expect(parent == dir, || format!("{ino} has a name in {dir}, but has another parent"));
                }
                usage.check_name(r, dir, (bucket, project), ino, inode);
            }
            Claim::Entries { names, subdirectories } => (self.names, self.subdirectories) = (names, subdirectories),
            Claim::Version { bucket, is_current } => {
                self.versions += 1;
                self.links += u64::from(!is_current);
                r.expect(inode.bucket == bucket, || format!("a version in {bucket} names {ino}, which is in another bucket"));
            }
            Claim::TreeVersion(bucket) => {
                self.tree_versions += 1;
                r.expect(inode.bucket == bucket, || format!("a version in {bucket} names {ino}, which is in another bucket"));
            }
            Claim::Orphan => self.is_orphan = true,
            Claim::Tail(tail) => self.tail = Some(tail),
        }
    }

    fn check_links(&self, r: &mut Report, ino: InodeId, inode: &Inode, roots: &mut names::Roots) {
        let (found, is_root) = (self.links, roots.contains(ino));
        let want = match inode.kind() {
            Kind::Dir if found == 0 && !is_root => 0,
            Kind::Dir => 2 + self.subdirectories,
            _ => found,
        };
        r.expect(u64::from(inode.nlink) == want, || format!("{ino} says it has {} links, it has {want}", inode.nlink));
        if inode.is_dir() {
            r.expect(found <= u64::from(!is_root), || format!("directory {ino} has {found} names"));
            let is_attached = inode.nlink == 0 || roots.is_above(r, ino);
            r.expect(is_attached, || format!("directory {ino} is below no root"));
        }
    }

    fn check_name_rows(&mut self, r: &mut Report, ino: InodeId, rows: &mut Cursor, has_all_rows: bool) {
        self.name_rows.sort_unstable();
        let mut count = 0;
        while let Some((row, _)) = rows.row_of(r, &ino.0.to_be_bytes()) {
            count += 1;
            r.expect(self.name_rows.binary_search(&row).is_ok(), || format!("a row leads from {ino} to a name that it does not have"));
        }
        r.expect(!has_all_rows || count == self.name_rows.len(), || format!("no row leads from {ino} to one of its names"));
    }

    fn check_orphan(&self, r: &mut Report, ino: InodeId, inode: &Inode) {
        let listed = self.is_orphan;
        r.expect(listed != inode.is_linked(), || format!("{ino} has {} links, and listed as an orphan is {listed}", inode.nlink));
        let (cuts, tail) = if let Body::File { cuts, tail, .. } = &inode.body { (&cuts[..], *tail) } else { (&[][..], None) };
        r.expect(self.tail == tail && tail.is_some() != cuts.is_empty(), || format!("the tail of {ino} is not listed as it should be"));
        let in_order = cuts.windows(2).all(|w| w[0].to <= w[1].from && w[0].number < w[1].number);
        r.expect(in_order && cuts.iter().all(|c| c.from < c.to), || format!("the cuts of {ino} are out of order"));
    }
}
