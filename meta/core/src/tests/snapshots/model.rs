//! Random changes, snapshots, deletions, purge steps, reaping and rewriting. Every snapshot must keep reading what the bucket once read.

use crate::read;
use crate::tests::rng::Rng;
use crate::tests::world::{OWNER, World, name};
use crate::tracking::snapshot::Snapshot;
use holdfast_objstore_proto::meta::*;
use holdfast_objstore_proto::{InodeId, StripeId};
use std::collections::{BTreeMap, BTreeSet, HashMap};

const BLOCK: u32 = 4096;
const SEEDS: u64 = 12;
const STEPS: usize = 300;

/// A block of data, by the place at which it was first written.
type Content = (StripeId, u32);
type Tree = BTreeMap<Vec<u8>, (Attr, Xattrs, Vec<(u64, Content)>)>;

struct Model {
    w: World,
    rng: Rng,
    /// The blocks that rewriting has copied.
    copied: HashMap<Content, Content>,
    snapshots: Vec<(Snapshot, Tree)>,
    inodes: Vec<(InodeId, Kind)>,
}

impl Model {
    fn content(&self, at: Content) -> Content {
        self.copied.get(&at).copied().unwrap_or(at)
    }

    fn tree(&self, root: InodeId) -> Tree {
        let (mut tree, mut todo) = (Tree::new(), vec![(Vec::new(), root)]);
        while let Some((path, ino)) = todo.pop() {
            let (attr, mut blocks) = (self.w.attr(ino), Vec::new());
            if attr.kind == Kind::Dir {
                for (entry, listed) in read::readdir(&self.w.kv, ino, 0, usize::MAX).unwrap().unwrap() {
                    assert_eq!(read::lookup(&self.w.kv, ino, &entry.name).unwrap().unwrap().unwrap().attr, listed);
                    todo.push(([&path[..], b"/", &entry.name].concat(), entry.ino));
                }
            }
            for (offset, len, stripe, at) in self.w.map(ino) {
                blocks.extend((0..len / BLOCK).map(|n| (offset + u64::from(n * BLOCK), self.content((stripe, at / BLOCK + n)))));
            }
            // The root of a snapshot has the snapshot's birth time.
            let btime = if ino == root { 0 } else { attr.btime };
            let attr = Attr { ino: SnapshotTag::of_inode(ino).map_or(ino, |(_, ino)| ino), btime, ..attr };
            tree.insert(path, (attr, read::xattrs(&self.w.kv, ino).unwrap().unwrap(), blocks));
        }
        tree
    }

    /// Prefers the first inodes, so that a few of them collect many changes.
    fn pick(&mut self, kind: Kind) -> Option<InodeId> {
        let exists = |ino: &InodeId| read::getattr(&self.w.kv, *ino).unwrap().is_ok();
        let all: Vec<_> = self.inodes.iter().filter(|(_, of)| *of == kind).map(|(ino, _)| *ino).filter(exists).take(4).collect();
        (!all.is_empty()).then(|| *self.rng.pick(&all))
    }

    fn change_names(&mut self) -> Option<()> {
        let (dir, other, names) = (self.pick(Kind::Dir)?, self.pick(Kind::Dir)?, ["a", "b", "c", "d"]);
        let (n, to) = (*self.rng.pick(&names), name(self.rng.pick::<&str>(&names)));
        let command = match self.rng.below(10) {
            0..=2 => self.w.create(dir, n, Kind::File),
            3 => self.w.create(dir, n, Kind::Dir),
            4 => Command::Unlink { dir, name: name(n) },
            5 => Command::Rmdir { dir, name: name(n) },
            6 => Command::Rename { from_dir: dir, from: name(n), to_dir: other, to, mode: RenameMode::Replace },
            7 => Command::Link { dir, name: to, ino: self.pick(Kind::File)? },
            8 => Command::CreateUnnamed { dir, ino: self.w.ino(), mode: 0o600, owner: OWNER },
            _ => Command::PutObject(self.w.put(self.w.tree.id, &format!("s3/{n}"), 2 * BLOCK)),
        };
        if let Reply::Attr(attr) = self.w.run(command) {
            self.inodes.push((attr.ino, attr.kind));
        }
        Some(())
    }

    fn change_data(&mut self) -> Option<()> {
        let ino = self.pick(Kind::File)?;
        let offset = self.rng.below(2) * CHUNK_BYTES + self.rng.below(200) * u64::from(BLOCK);
        let len = (1 + self.rng.below(200) as u32) * BLOCK;
        let range = |content| Command::ChangeRange(ChangeRange { ino, offset, len: len.into(), content, keep_size: false, mtime: 5 });
        match self.rng.below(10) {
            0 | 1 => _ = self.w.write(ino, offset, len),
            2 => _ = self.w.write_inline(ino, offset, BLOCK as usize),
            3 | 4 => self.w.scatter(ino, offset, 70, BLOCK, 8192),
            5 => self.w.scatter(ino, offset, 20, BLOCK, CHUNK_BYTES),
            6 => _ = self.w.truncate(ino, offset),
            7 => _ = self.w.run(range(RangeContent::Hole)),
            8 => {
                let source = self.pick(Kind::File)?;
                let source = self.snapshots.first().map_or(source, |(snapshot, _)| snapshot.tag().inode(source));
                self.w.run(range(RangeContent::Copy { source, offset: 0 }));
            }
            _ => _ = self.w.run(Command::SetXattr(SetXattr::new(ino, "user.x", (len > 50 * BLOCK).then(|| len.to_string().into())))),
        }
        Some(())
    }

    /// Also moves what the planners would leave alone.
    fn rewrite(&mut self) -> Option<()> {
        let (ino, chunk) = (self.pick(Kind::File)?, self.rng.below(2));
        let step = 1 + self.rng.below(2) as usize;
        let pieces = self.w.extents(ino).into_iter().filter(|extent| extent.offset / CHUNK_BYTES == chunk && extent.inline.is_none());

        let mut runs = Vec::new();
        // Single blocks with gaps between them split a chunk, and whole extents merge it.
        for extent in pieces {
            for at in (0..extent.len).step_by(step * BLOCK as usize) {
                let run = Run {
                    ino,
                    offset: extent.offset + u64::from(at),
                    len: BLOCK,
                    from: extent.stripe.id,
                    from_at: extent.stripe_offset + at,
                    at: 0,
                };
                runs.push(read::WornRun { run, read: (extent.stripe.clone(), 0) });
            }
        }

        let bytes = runs.len() as u64 * u64::from(BLOCK);
        let worn = (bytes > 0).then_some(read::Worn { runs, bucket: self.w.tree.id, code: None, bytes, next: None })?;

        let relocate = self.w.relocate_of(&worn);
        for run in &relocate.runs {
            self.copied.insert((relocate.stripe.id, run.at / BLOCK), self.content((run.from, run.from_at / BLOCK)));
        }
        assert!(matches!(self.w.run(Command::Relocate(relocate)), Reply::Packed { moved: 1.. }));
        Some(())
    }

    fn step(&mut self, n: usize) {
        match self.rng.below(40) {
            0..=11 => _ = self.change_names(),
            12..=24 => _ = self.change_data(),
            25..=29 => _ = self.rewrite(),
            30..=32 if self.snapshots.len() < 5 => self.snapshots.push((self.w.snapshot(&format!("s{n}")), self.tree(self.w.tree.root))),
            33 | 34 if !self.snapshots.is_empty() => {
                let (snapshot, _) = self.snapshots.remove(self.rng.below(self.snapshots.len() as u64) as usize);
                self.w.delete_snapshot(&snapshot);
            }
            35..=37 => _ = self.w.serve(Command::Snapshot(SnapshotChange::Purge)),
            _ => {
                for ino in self.w.orphans().into_iter().take(2) {
                    self.w.serve(Command::ReapOrphan { ino, chunks_max: 8 });
                }
            }
        }
    }

    /// The stripes that the current rows and the snapshots can reach.
    fn reachable(&self) -> BTreeSet<StripeId> {
        let roots = self.snapshots.iter().map(|(snapshot, _)| Some(snapshot.tag())).chain([None]);
        let files = roots.flat_map(|tag| {
            let number = move |ino| tag.map_or(ino, |tag: SnapshotTag| tag.inode(ino));
            self.tree(number(self.w.tree.root)).into_values().map(move |(attr, ..)| number(attr.ino))
        });
        files.flat_map(|ino| self.w.map(ino)).map(|(_, _, stripe, _)| stripe).collect()
    }
}

#[test]
fn snapshots_keep_their_contents_through_random_changes_and_give_all_space_back() {
    let (mut compared, mut most_saved) = (0, 0);
    for seed in 0..SEEDS {
        let w = World::new();
        let root = w.tree.root;
        let mut m = Model { w, rng: Rng::new(seed), copied: HashMap::new(), snapshots: Vec::new(), inodes: vec![(root, Kind::Dir)] };

        for n in 0..STEPS {
            m.w.checked = n.is_multiple_of(5);
            m.step(n);
            for (snapshot, tree) in m.snapshots.iter().filter(|_| m.w.checked) {
                assert!(m.tree(snapshot.tag().inode(root)) == *tree, "seed {seed}, step {n}: snapshot {} has changed", snapshot.number);
                compared += 1;
            }
            most_saved = most_saved.max(m.w.saved_rows());
        }

        m.w.checked = true;
        for (snapshot, _) in std::mem::take(&mut m.snapshots) {
            m.w.delete_snapshot(&snapshot);
        }
        m.w.purge(Command::Snapshot(SnapshotChange::Purge));
        m.w.reap_all(4096);

        let stored = read::stripes(&m.w.kv, None, usize::MAX).unwrap().unwrap().iter().map(|stripe| stripe.id).collect();
        assert_eq!((m.w.saved_rows(), m.reachable()), (0, stored), "seed {seed}");
    }

    assert!(compared > 500 && most_saved > 100, "{compared} comparisons, {most_saved} saved rows");
}

/// What a clone keeps of a tree. Each inode is named by its first path, which shows the hard links.
fn as_cloned(tree: Tree) -> Tree {
    let mut first_paths = HashMap::new();
    let renumber = |(index, (path, (attr, xattrs, blocks))): (usize, (_, (Attr, _, _)))| {
        let ino = InodeId(*first_paths.entry(attr.ino).or_insert(index as u64));
        let bucket = holdfast_objstore_proto::BucketId(0);
        (path, (Attr { ino, bucket, ctime: 0, change: 0, number: 0, mapped: 0, ..attr }, xattrs, blocks))
    };
    tree.into_iter().enumerate().map(renumber).collect()
}

#[test]
fn clones_keep_their_contents_whatever_happens_to_their_source_and_give_all_space_back() {
    let mut compared = 0;
    for seed in 0..SEEDS / 2 {
        let w = World::new();
        let (home, root) = (w.tree.id, w.tree.root);
        let mut m = Model { w, rng: Rng::new(seed), copied: HashMap::new(), snapshots: Vec::new(), inodes: vec![(root, Kind::Dir)] };
        let mut clones: Vec<(Bucket, Tree)> = Vec::new();

        for n in 0..STEPS {
            m.w.checked = n.is_multiple_of(20);
            m.step(n);
            if n % 30 != 29 {
                continue;
            }

            let (snapshot, tree) = match m.snapshots.first().filter(|_| m.rng.below(2) == 0) {
                Some((snapshot, tree)) => (Some(snapshot.name.clone()), tree.clone()),
                None => (None, m.tree(root)),
            };
            let clone = m.w.begin_clone(home, snapshot, &format!("clone-{n}"));
            for _ in 0..3 {
                let _ = (m.change_names(), m.change_data(), m.rewrite());
            }
            m.w.finish_job(clone.id);
            clones.push((clone, as_cloned(tree)));
            if clones.len() > 3 {
                m.w.delete_recursively(clones.remove(m.rng.below(4) as usize).0.id);
            }
        }

        m.w.delete_recursively(home);
        let (parent, tree) = clones.pop().unwrap();
        let grandchild = m.w.begin_clone(parent.id, None, "grandchild");
        m.w.finish_job(grandchild.id);
        m.w.delete_recursively(parent.id);

        for (clone, tree) in clones.into_iter().chain([(grandchild, tree)]) {
            assert_eq!(as_cloned(m.tree(clone.root)), tree, "seed {seed}");
            compared += tree.len();
            m.w.delete_recursively(clone.id);
        }

        let stats = m.w.stats();
        assert_eq!((stats.inodes, stats.bytes, stats.staged, crate::check(&m.w.kv)), (0, 0, 0, vec![]), "seed {seed}");
    }

    assert!(compared > 100, "{compared} files were compared");
}
