//! Chosen and random changes of a site's bucket. A random change may be refused.

use super::super::rig::{OWNER, n};
use super::site::Site;
use holdfast_meta_core::read;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::*;
use std::time::Duration;

const NAMES: [&[u8]; 7] = [b"a", b"a.", b"a0", b"b", b"c", b"d", b"\xff\xfe"];
const KEYS: [&[u8]; 6] = [b"a", b"a\0", b"a/", b"a/b", b"a longer key", b"\xff"];
/// The year 2100.
pub const FAR_MS: i64 = 4_102_444_800_000;

fn pick<T: Clone>(rng: &mut Rng, from: &[T]) -> Option<T> {
    from.get(rng.below(from.len().max(1) as u64) as usize).cloned()
}

fn noise(rng: &mut Rng) -> Vec<u8> {
    let mut data = vec![0; 1 + rng.below(9000) as usize];
    rng.fill(&mut data);
    data
}

/// Near the border of a chunk.
fn offset(rng: &mut Rng) -> u64 {
    ([0, 0, 1, 18, 19][rng.below(5) as usize] * CHUNK_BYTES + rng.below(16_000)).saturating_sub(6000)
}

impl Site {
    pub async fn run(&self, command: Command) -> MetaResult<Reply> {
        self.client.meta.submit(command).await
    }

    pub async fn make(&self, dir: InodeId, name: impl Into<Name>, kind: Kind) -> MetaResult<InodeId> {
        let (ino, target) = (self.client.ids.inode().await?, if kind == Kind::Symlink { n("elsewhere") } else { Name::new() });
        self.run(Command::Create { dir, name: name.into(), ino, kind, mode: 0o2750, owner: OWNER, rdev: 7, target }).await.map(|_| ino)
    }

    pub async fn write(&self, ino: InodeId, offset: u64, data: Vec<u8>) {
        self.client.lay(&self.store, ino, offset, data).await;
    }

    /// A file in the root.
    pub async fn file(&self, name: impl Into<Name>, bytes: usize) -> InodeId {
        let ino = self.make(self.bucket.root, name, Kind::File).await.unwrap();
        for start in (0..bytes).step_by(CHUNK_BYTES as usize) {
            self.write(ino, start as u64, vec![(start >> 22) as u8 | 128; (bytes - start).min(CHUNK_BYTES as usize)]).await;
        }
        ino
    }

    pub async fn put(&self, key: Name, data: Vec<u8>) -> MetaResult<Reply> {
        let Command::PutObject(empty) = self.client.put(self.bucket.id, "").await else { unreachable!() };
        let (stripe, len) = (self.client.ids.stripe().await?, data.len() as u32);
        let info = ObjectInfo { etag: Some(len.to_string()), headers: vec![("x-amz-meta-a".into(), "b".into())], ..Default::default() };
        let (extents, inline) = (vec![Extent { offset: 0, len, stripe, stripe_offset: 0 }], vec![Inline { stripe, data: data.into() }]);
        self.run(Command::PutObject(PutObject { key, size: len.into(), extents, inline, info, ..empty })).await
    }

    pub async fn protect(&self, change: ProtectionChange) -> MetaResult<Reply> {
        self.run(Command::Protect { bucket: self.bucket.id, change }).await
    }

    pub async fn rename(&self, (from_dir, from): (InodeId, Name), (to_dir, to): (InodeId, Name)) -> MetaResult<Reply> {
        self.run(Command::Rename { from_dir, from, to_dir, to, mode: RenameMode::Replace }).await
    }

    async fn truncate(&self, ino: InodeId, size: u64) {
        let number = self.read(|kv| read::getattr(kv, ino)).number + 1;
        self.run(Command::Truncate { ino, number, size, mtime: 5 }).await.unwrap();
    }

    pub async fn churn(&self, rng: &mut Rng, changes: u64, may_lock: bool) {
        for _ in 0..changes {
            // The clock moves, and background work gets its turn.
            if rng.below(3) == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let snapshot = Name::from(rng.below(2).to_string());
            match (rng.below(16), self.bucket.shape) {
                (0, _) => drop(self.service.create_snapshot(&n("home"), snapshot).await),
                (1, _) => drop(self.service.delete_snapshot(&n("home"), &snapshot).await),
                (_, Shape::Tree) => _ = self.change_tree(rng).await,
                (_, Shape::Flat) => _ = self.change_objects(rng, may_lock).await,
            }
        }
    }

    async fn change_tree(&self, rng: &mut Rng) -> Option<()> {
        let all = self.walk(self.bucket.root);
        let of_kind = |kind| all.iter().filter(move |(.., attr)| attr.kind == kind).map(|(.., attr)| attr.ino);
        let (dirs, files) = (Vec::from_iter(of_kind(Kind::Dir).chain([self.bucket.root])), Vec::from_iter(of_kind(Kind::File)));
        let (dir, name, file) = (pick(rng, &dirs)?, Name::from(pick(rng, &NAMES)?), pick(rng, &files));
        let kind = pick(rng, &[Kind::File, Kind::File, Kind::Dir, Kind::Dir, Kind::Dir, Kind::Symlink, Kind::Fifo, Kind::BlockDev])?;
        let Some((parent, path, entry, _)) = pick(rng, &all).filter(|_| rng.below(4) > 0) else {
            return self.make(dir, name, kind).await.ok().map(drop);
        };

        let range = |ino, content, rng: &mut Rng| {
            Command::ChangeRange(ChangeRange { ino, offset: offset(rng), len: offset(rng), content, keep_size: false, mtime: 7 })
        };
        let command = match rng.below(16) {
            0 | 1 => {
                let mode = if rng.below(3) == 0 { RenameMode::Exchange } else { RenameMode::Replace };
                Command::Rename { from_dir: parent, from: entry.name, to_dir: dir, to: name, mode }
            }
            // A directory and its parent swap places.
            2 => {
                let (_, _, child, _) = all.iter().find(|(above, _, child, _)| *above == entry.ino && child.kind == Kind::Dir)?;
                self.rename((entry.ino, child.name.clone()), (parent, name.clone())).await.ok()?;
                return self.rename((parent, entry.name), (child.ino, name)).await.ok().map(drop);
            }
            3 | 4 if entry.kind == Kind::Dir => Command::Rmdir { dir: parent, name: entry.name },
            3 | 4 => Command::Unlink { dir: parent, name: entry.name },
            5 => Command::Link { dir, name, ino: file? },
            6 => Command::SetAttr { ino: entry.ino, change: AttrChange { mode: Some(rng.below(0o7777) as u32), ..Default::default() } },
            7 => Command::SetXattr(SetXattr::new(if rng.coin() { dir } else { entry.ino }, n("user.a"), rng.coin().then_some(name))),
            8 => range(file?, RangeContent::Hole, rng),
            9 => range(file?, RangeContent::Copy { source: pick(rng, &files)?, offset: 0 }, rng),
            10 => Command::SetObjectHeader {
                bucket: self.bucket.id,
                key: path.into(),
                name: TAGS_HEADER.into(),
                value: Some(dir.to_string()),
            },
            11 => return self.put([&path[..], b"x/y"].concat().into(), noise(rng)).await.ok().map(drop),
            _ => {
                self.change_data(file?, rng).await;
                return Some(());
            }
        };

        self.run(command).await.ok().map(drop)
    }

    async fn change_data(&self, file: InodeId, rng: &mut Rng) {
        match rng.below(6) {
            // More chunks than a truncation frees at once.
            0 => {
                for chunk in 0..20 {
                    self.write(file, chunk * CHUNK_BYTES, vec![chunk as u8; 10]).await;
                }
            }
            1 => {
                self.truncate(file, rng.below(5000)).await;
                self.truncate(file, offset(rng)).await;
            }
            2 => self.client.send(file, offset(rng), &noise(rng)).await.unwrap(),
            _ => self.write(file, offset(rng), noise(rng)).await,
        }
    }

    async fn change_objects(&self, rng: &mut Rng, may_lock: bool) -> Option<Reply> {
        let (bucket, key, governance) = (self.bucket.id, Name::from(pick(rng, &KEYS)?), Governance::Bypass);
        let retention = Some(Retention { mode: RetentionMode::Governance, until_ms: FAR_MS + rng.below(9) as i64 });
        let change = match rng.below(24) {
            0 => return self.protect(ProtectionChange::EnableVersioning).await.ok(),
            1 if rng.coin() => return self.protect(ProtectionChange::SuspendVersioning).await.ok(),
            2 if may_lock => return self.protect(ProtectionChange::Lock(None)).await.ok(),
            3..6 => return self.run(Command::DeleteObject { bucket, key, condition: Condition::default() }).await.ok(),
            6..11 => VersionChange::Delete { condition: Condition::default(), governance },
            11 => VersionChange::Header { name: TAGS_HEADER.into(), value: Some(rng.below(9).to_string()) },
            12 if may_lock => VersionChange::LegalHold(rng.coin()),
            13 if may_lock => VersionChange::Retention { retention, governance },
            _ => return self.put(key, noise(rng)).await.ok(),
        };
        let all = self.read(|kv| read::list_versions(kv, bucket, &VersionQuery { items_max: usize::MAX, ..Default::default() }));
        let VersionItem::Version { key, id, .. } = pick(rng, &all.items)? else { return None };
        self.run(Command::ChangeVersion { bucket, key, version: Some(id), change }).await.ok()
    }
}
