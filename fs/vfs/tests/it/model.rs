//! Random operations by seed against a plain in-memory filesystem, with syncs, crashes, evictions, collected garbage and a foreign door.

use crate::rig::*;
use holdfast_fs_vfs::{Config, CreateArgs, Error, HandleId, NodeId, OpenFlags, ROOT, RenameArgs, Seek, SetAttrArgs, WriteArgs};
use holdfast_objstore_proto::InodeId;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;

struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }
    fn below(&mut self, n: u64) -> u64 {
        self.next() % n
    }
    fn pick<'a, T>(&mut self, of: &'a [T]) -> Option<&'a T> {
        if of.is_empty() { None } else { Some(&of[self.below(of.len() as u64) as usize]) }
    }
}

#[derive(Default, Clone)]
struct File {
    data: Vec<u8>,
    /// What else a byte may be after a crash, because its last write was not synced.
    maybe: HashMap<usize, Vec<u8>>,
    /// The least size a crash can leave.
    size_min: usize,
    nlink: u32,
}

impl File {
    fn write(&mut self, offset: usize, data: &[u8]) {
        let end = offset + data.len();
        if end > self.data.len() {
            self.data.resize(end, 0);
        }
        for (i, b) in data.iter().enumerate() {
            let old = self.data[offset + i];
            self.maybe.entry(offset + i).or_default().push(old);
            self.data[offset + i] = *b;
        }
    }
    fn resize(&mut self, size: usize) {
        self.maybe.retain(|o, _| *o < size);
        self.data.resize(size, 0);
        self.size_min = size;
    }
    fn synced(&mut self) {
        self.maybe.clear();
        self.size_min = self.data.len();
    }
    fn survives(&self, got: &[u8]) -> Result<(), String> {
        if got.len() < self.size_min || got.len() > self.data.len() {
            return Err(format!("size {} not in {}..={}", got.len(), self.size_min, self.data.len()));
        }
        // Block by block, because most are equal.
        for (block, part) in got.chunks(4096).enumerate() {
            let at = block * 4096;
            if self.data[at..at + part.len()] == *part {
                continue;
            }
            for (i, b) in part.iter().enumerate().map(|(i, b)| (at + i, b)) {
                if self.data[i] != *b && !self.maybe.get(&i).is_some_and(|m| m.contains(b)) {
                    return Err(format!("byte {i} is {b}, was {}", self.data[i]));
                }
            }
        }
        Ok(())
    }
}

type Id = u64;

#[derive(Default)]
struct Model {
    files: HashMap<Id, File>,
    dirs: HashMap<Id, BTreeMap<String, (Id, bool)>>,
    open: Vec<(Id, HandleId, i32)>,
    nodes: HashMap<Id, NodeId>,
    next: Id,
}

const CHUNK: u64 = 4 << 20;

fn zero(data: &[u8]) -> bool {
    data.chunks(4096).all(|c| *c == [0; 4096][..c.len()])
}

impl Model {
    fn new(top: NodeId) -> Self {
        let mut m = Model { next: 1, ..Default::default() };
        m.dirs.insert(0, BTreeMap::new());
        m.nodes.insert(0, top);
        m
    }
    /// A place in a file near its start or across a chunk's border.
    fn place(r: &mut Rng) -> u64 {
        let near = r.below(12_000);
        if r.below(8) == 0 { CHUNK - 6_000 + near } else { near }
    }
    fn dir(&self, r: &mut Rng) -> Id {
        let mut ids: Vec<Id> = self.dirs.keys().copied().collect();
        ids.sort_unstable();
        *r.pick(&ids).unwrap()
    }
    fn name(r: &mut Rng) -> String {
        format!("n{}", r.below(6))
    }
    fn is_below(&self, dir: Id, of: Id) -> bool {
        dir == of || self.dirs[&of].values().any(|(id, is_dir)| *is_dir && self.is_below(dir, *id))
    }
    fn unref(&mut self, id: Id) {
        let f = self.files.get_mut(&id).unwrap();
        f.nlink -= 1;
        if f.nlink == 0 && !self.open.iter().any(|o| o.0 == id) {
            self.files.remove(&id);
        }
    }
}

pub struct Run {
    rig: Arc<Rig>,
    pub m: Mount,
    model: Model,
    r: Rng,
    seed: u64,
    foreign: bool,
    /// Other runs use the mount too, so this one neither evicts nor crashes it.
    is_shared: bool,
}

impl Run {
    fn new(rig: Arc<Rig>, m: Mount, top: NodeId, seed: u64, foreign: bool) -> Run {
        Run { rig, m, model: Model::new(top), r: Rng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1), seed, foreign, is_shared: false }
    }

    /// A run that stays below the directory `top`.
    pub fn beside_others(rig: Arc<Rig>, m: Mount, top: NodeId, seed: u64) -> Run {
        Run { is_shared: true, ..Run::new(rig, m, top, seed, seed.is_multiple_of(2)) }
    }

    pub async fn steps(&mut self, numbers: Range<usize>) {
        for n in numbers {
            self.step(n).await;
        }
        self.compare("at the end").await;
    }

    async fn step(&mut self, n: usize) {
        let (seed, r) = (self.seed, &mut self.r);
        let at = format!("seed {seed} step {n}");
        let m = &self.m;
        let model = &mut self.model;
        match r.below(100) {
            0..10 => {
                let (dir, n) = (model.dir(r), Model::name(r));
                let flags = [libc::O_RDWR, libc::O_RDWR | libc::O_APPEND][r.below(2) as usize] | libc::O_EXCL;
                let open = OpenFlags { flags, kill_suidgid: false };
                let made = soon(m.create(WHO, CreateArgs { parent: model.nodes[&dir], name: name(&n), mode: 0o644, open })).await;
                match model.dirs[&dir].get(&n) {
                    Some(_) => assert_eq!(made, Err(Error::Exists), "{at}"),
                    None => {
                        let made = made.unwrap_or_else(|e| panic!("{at}: {e}"));
                        let id = model.next;
                        model.next += 1;
                        model.nodes.insert(id, made.entry.attr.node);
                        model.files.insert(id, File { nlink: 1, ..Default::default() });
                        model.dirs.get_mut(&dir).unwrap().insert(n, (id, false));
                        model.open.push((id, made.open.handle, flags));
                    }
                }
            }
            10..14 => {
                let (dir, n) = (model.dir(r), Model::name(r));
                if model.dirs.len() > 6 {
                    return;
                }
                let args = holdfast_fs_vfs::MknodArgs {
                    parent: model.nodes[&dir],
                    name: name(&n),
                    kind: holdfast_objstore_proto::meta::Kind::Dir,
                    mode: 0o755,
                    rdev: 0,
                };
                let made = soon(m.mknod(WHO, args)).await;
                if model.dirs[&dir].contains_key(&n) {
                    assert_eq!(made, Err(Error::Exists), "{at}");
                } else {
                    let id = model.next;
                    model.next += 1;
                    model.nodes.insert(id, made.unwrap().attr.node);
                    model.dirs.insert(id, BTreeMap::new());
                    model.dirs.get_mut(&dir).unwrap().insert(n, (id, true));
                }
            }
            14..42 => {
                let Some(&(id, handle, flags)) = r.pick(&model.open) else { return };
                let (mut offset, len) = (Model::place(r), 1 + r.below(5_000));
                let data: Vec<u8> = (0..len).map(|i| (n as u64 + i / 512) as u8 | 1).collect();
                let args = WriteArgs {
                    append: flags & libc::O_APPEND != 0,
                    direct: r.below(3) == 0,
                    sync: r.below(12) == 0,
                    ..m.args((model.nodes[&id], handle), offset, data.clone())
                };
                let sync = args.sync;
                assert_eq!(soon(m.write(args)).await, Ok(len as u32), "{at}");
                let f = model.files.get_mut(&id).unwrap();
                if flags & libc::O_APPEND != 0 {
                    offset = f.data.len() as u64;
                }
                f.write(offset as usize, &data);
                if sync {
                    f.synced();
                }
            }
            42..56 => {
                let Some(&(id, handle, _)) = r.pick(&model.open) else { return };
                let (offset, len) = (Model::place(r), 1 + r.below(9_000));
                let got = m.get((model.nodes[&id], handle), offset, len as u32).await;
                let data = &model.files[&id].data;
                let from = (offset as usize).min(data.len());
                let to = (offset as usize + len as usize).min(data.len());
                assert!(got == data[from..to], "{at}: read of {from}..{to} got {} bytes", got.len());
            }
            56..61 => {
                let Some(&(id, handle, _)) = r.pick(&model.open) else { return };
                let size = Model::place(r);
                let args = SetAttrArgs { size: Some(size), handle: Some(handle), ..Default::default() };
                let attr = soon(m.setattr(WHO, model.nodes[&id], args)).await.unwrap().attr;
                model.files.get_mut(&id).unwrap().resize(size as usize);
                assert_eq!(attr.size, size, "{at}");
            }
            61..66 => {
                let Some(&(id, handle, _)) = r.pick(&model.open) else { return };
                assert_eq!(soon(m.fsync(handle, r.below(2) == 0)).await, Ok(()), "{at}");
                model.files.get_mut(&id).unwrap().synced();
            }
            66..70 => {
                if model.open.is_empty() {
                    return;
                }
                let (id, handle, _) = model.open.remove(r.below(model.open.len() as u64) as usize);
                m.flush(handle).await.unwrap();
                m.release(handle);
                if model.files[&id].nlink == 0 && !model.open.iter().any(|o| o.0 == id) {
                    model.files.remove(&id);
                }
            }
            70..74 => {
                let mut named: Vec<Id> = model.dirs.values().flat_map(|d| d.values()).filter(|e| !e.1).map(|e| e.0).collect();
                named.sort_unstable();
                let Some(&id) = r.pick(&named) else { return };
                let trunc = if r.below(5) == 0 { libc::O_TRUNC } else { 0 };
                let handle = m.open_as(model.nodes[&id], libc::O_RDWR | trunc).await;
                if trunc != 0 {
                    model.files.get_mut(&id).unwrap().resize(0);
                }
                model.open.push((id, handle, libc::O_RDWR));
            }
            74..79 => {
                let (dir, n) = (model.dir(r), Model::name(r));
                let done = soon(m.unlink(model.nodes[&dir], name(&n))).await;
                match model.dirs[&dir].get(&n).copied() {
                    None => assert_eq!(done, Err(Error::NotFound), "{at}"),
                    Some((_, true)) => assert_eq!(done, Err(Error::IsDir), "{at}"),
                    Some((id, false)) => {
                        assert_eq!(done, Ok(()), "{at}");
                        model.dirs.get_mut(&dir).unwrap().remove(&n);
                        model.unref(id);
                    }
                }
            }
            79..81 => {
                let (dir, n) = (model.dir(r), Model::name(r));
                let done = soon(m.rmdir(model.nodes[&dir], name(&n))).await;
                match model.dirs[&dir].get(&n).copied() {
                    None => assert_eq!(done, Err(Error::NotFound), "{at}"),
                    Some((_, false)) => assert_eq!(done, Err(Error::NotDir), "{at}"),
                    Some((id, true)) if !model.dirs[&id].is_empty() => assert_eq!(done, Err(Error::NotEmpty), "{at}"),
                    Some((id, true)) => {
                        assert_eq!(done, Ok(()), "{at}");
                        model.dirs.get_mut(&dir).unwrap().remove(&n);
                        model.dirs.remove(&id);
                    }
                }
            }
            81..85 => {
                let (dir, n, to) = (model.dir(r), Model::name(r), Model::name(r));
                let Some(&(id, false)) = model.dirs[&dir].get(&n) else { return };
                let into = model.dir(r);
                let done = soon(m.link(model.nodes[&id], model.nodes[&into], name(&to))).await;
                if model.dirs[&into].contains_key(&to) {
                    assert_eq!(done, Err(Error::Exists), "{at}");
                } else {
                    model.files.get_mut(&id).unwrap().nlink += 1;
                    assert_eq!(done.unwrap().attr.nlink, model.files[&id].nlink, "{at}");
                    model.dirs.get_mut(&into).unwrap().insert(to, (id, false));
                }
            }
            85..91 => self.rename(&at).await,
            91..93 => {
                let _turn = self.rig.periodic.lock().await;
                self.rig.clock.advance(3_000_000_000);
                soon(self.m.tick()).await;
            }
            93 => {
                self.rig.pack().await;
            }
            94 => self.rig.collect().await,
            95..97 => self.compare(&at).await,
            97 => self.foreign_look(&at).await,
            98 if n.is_multiple_of(2) => self.seek(&at).await,
            _ if self.is_shared => (),
            98 => self.evict(&at).await,
            _ => self.crash(&at).await,
        }
    }

    async fn rename(&mut self, at: &str) {
        let (r, model, m) = (&mut self.r, &mut self.model, &self.m);
        let (from, to) = (model.dir(r), model.dir(r));
        let (a, b) = (Model::name(r), Model::name(r));
        let flags = [0, 0, libc::RENAME_NOREPLACE, libc::RENAME_EXCHANGE][r.below(4) as usize];
        let Some(source) = model.dirs[&from].get(&a).copied() else { return };
        let target = model.dirs[&to].get(&b).copied();
        // What the kernel refuses before it asks.
        if source.1 && model.is_below(to, source.0) || target.is_some_and(|t| t.1 && model.is_below(from, t.0)) {
            return;
        }
        let args = RenameArgs { parent: model.nodes[&from], name: name(&a), new_parent: model.nodes[&to], new_name: name(&b), flags };
        let done = soon(m.rename(args)).await;
        match (flags, target) {
            (libc::RENAME_NOREPLACE, Some(_)) => return assert_eq!(done, Err(Error::Exists), "{at}"),
            (libc::RENAME_EXCHANGE, None) => return assert_eq!(done, Err(Error::NotFound), "{at}"),
            (libc::RENAME_EXCHANGE, Some(t)) => {
                assert_eq!(done, Ok(()), "{at}");
                model.dirs.get_mut(&from).unwrap().insert(a, t);
                model.dirs.get_mut(&to).unwrap().insert(b, source);
                return;
            }
            (_, Some(t)) if t.0 == source.0 => return assert_eq!(done, Ok(()), "{at}"),
            (_, Some(t)) if t.1 && !source.1 => return assert_eq!(done, Err(Error::IsDir), "{at}"),
            (_, Some(t)) if !t.1 && source.1 => return assert_eq!(done, Err(Error::NotDir), "{at}"),
            (_, Some(t)) if t.1 && !model.dirs[&t.0].is_empty() => return assert_eq!(done, Err(Error::NotEmpty), "{at}"),
            _ => assert_eq!(done, Ok(()), "{at}"),
        }
        model.dirs.get_mut(&from).unwrap().remove(&a);
        model.dirs.get_mut(&to).unwrap().insert(b, source);
        match target {
            Some((id, true)) => {
                model.dirs.remove(&id);
            }
            Some((id, false)) => model.unref(id),
            None => (),
        }
    }

    async fn compare(&mut self, at: &str) {
        let (model, m) = (&self.model, &self.m);
        for (id, entries) in &model.dirs {
            let mut names = m.names(model.nodes[id]).await;
            names.drain(..2);
            names.sort_unstable();
            assert_eq!(names, entries.keys().cloned().collect::<Vec<_>>(), "{at}");
            for (n, (child, is_dir)) in entries {
                let e = m.find(model.nodes[id], n).await.unwrap_or_else(|| panic!("{at}: {n}"));
                assert_eq!(e.attr.node, model.nodes[child], "{at}");
                if !is_dir {
                    let f = &model.files[child];
                    assert_eq!((e.attr.size as usize, e.attr.nlink), (f.data.len(), f.nlink), "{at}");
                    assert!(m.all(e.attr.node).await == f.data, "{at}: {n}");
                }
                m.forget(&[(e.attr.node, 1)]);
            }
        }
    }

    /// Another door looks at a file: everything written is there.
    async fn foreign_look(&mut self, at: &str) {
        let Some(&(id, _, _)) = self.r.pick(&self.model.open) else { return };
        if self.foreign {
            // Another client can only know the number of a committed inode.
            self.m.fsyncdir(ROOT).await.unwrap();
            let size = soon(self.rig.admin.getattr(InodeId(self.model.nodes[&id].0))).await.unwrap().0.size;
            let f = self.model.files.get_mut(&id).unwrap();
            assert_eq!(size as usize, f.data.len(), "{at}");
            f.synced();
        }
    }

    async fn seek(&mut self, at: &str) {
        let Some(&(id, handle, _)) = self.r.pick(&self.model.open) else { return };
        let data = &self.model.files[&id].data;
        if data.is_empty() {
            return;
        }
        let from = self.r.below(data.len() as u64);
        match soon(self.m.lseek(handle, from, Seek::Data)).await {
            Ok(o) => assert!(o >= from && zero(&data[from as usize..o as usize]), "{at}"),
            Err(e) => assert!(e == Error::NoSuchOffset && zero(&data[from as usize..]), "{at}"),
        }
    }

    /// The session is evicted: what was not published is lost, names and handles of named files stay.
    async fn evict(&mut self, at: &str) {
        self.m.fsyncdir(ROOT).await.unwrap();
        if soon(self.m.getattr(ROOT, None)).await.unwrap().attr_valid.is_zero() {
            // The root is still with a mount that has just crashed.
            return;
        }
        let Some(session) = self.rig.service.holder(self.rig.root) else { return };
        self.rig.service.evict_now(session).await;
        soon(self.m.lookup(WHO, ROOT, name("anything"))).await.unwrap();
        let model = &mut self.model;
        for (id, handle, flags) in std::mem::take(&mut model.open) {
            let nameless = model.files[&id].nlink == 0;
            // At most one report of what was lost.
            let _ = soon(self.m.fsync(handle, false)).await;
            let again = self.m.flush(handle).await;
            if nameless {
                assert_eq!(again, Err(Error::Stale), "{at}");
                self.m.release(handle);
                continue;
            }
            assert_eq!(again, Ok(()), "{at}");
            model.open.push((id, handle, flags));
        }
        model.files.retain(|_, f| f.nlink > 0);
        for (id, f) in &mut model.files {
            // The next to open a file that nobody had open hears of the loss.
            let h = self.m.open_as(model.nodes[id], libc::O_RDWR).await;
            let _ = self.m.flush(h).await;
            self.m.release(h);
            let got = self.m.all(model.nodes[id]).await;
            f.survives(&got).unwrap_or_else(|why| panic!("{at}: after the eviction: {why}"));
            f.data = got;
            f.synced();
        }
    }

    /// The mount vanishes, the devices lose what was not flushed; everything synced must be there.
    async fn crash(&mut self, at: &str) {
        let clean = self.r.below(3) == 0;
        abandon(&self.m, clean).await;
        self.m = mount(&self.rig).await;
        if !clean {
            self.rig.fake.crash();
        }
        self.recover(ROOT, clean, at).await;
    }

    /// Checks what a new mount finds below `top`, and continues from that.
    pub async fn recover(&mut self, top: NodeId, clean: bool, at: &str) {
        let model = &mut self.model;
        model.open.clear();
        model.files.retain(|_, f| f.nlink > 0);
        let nodes = std::mem::take(&mut model.nodes);
        model.nodes.insert(0, top);
        let mut left = vec![0];
        while let Some(dir) = left.pop() {
            let mut names = self.m.names(model.nodes[&dir]).await;
            names.drain(..2);
            names.sort_unstable();
            assert_eq!(names, model.dirs[&dir].keys().cloned().collect::<Vec<_>>(), "{at}: after the crash");
            for (n, (child, is_dir)) in &model.dirs[&dir] {
                let e = self.m.find(model.nodes[&dir], n).await.unwrap_or_else(|| panic!("{at}: {n} after the crash"));
                assert_eq!(e.attr.node, nodes[child], "{at}");
                let known = model.nodes.insert(*child, e.attr.node).is_some();
                if *is_dir {
                    left.push(*child);
                } else if !known {
                    let got = self.m.all(e.attr.node).await;
                    let f = model.files.get_mut(child).unwrap();
                    if clean {
                        assert!(got == f.data, "{at}: {n} after shutdown");
                    }
                    f.survives(&got).unwrap_or_else(|why| panic!("{at}: {n} after the crash: {why}"));
                    f.data = got;
                    f.synced();
                }
            }
        }
    }
}

const BUDGET: u64 = 1 << 20;

fn config() -> Config {
    // Small enough that every limit is met.
    Config {
        inode_dirty_bytes_max: 64 << 10,
        pending_extents_max: 16,
        publish_extents_max: 5,
        batch_extents_max: 5,
        map_cache_bytes: 6000,
        large_map_chunks: 0,
        inline_cache_bytes_max: 40_000,
        ..Config::default()
    }
}

pub async fn mount(rig: &Rig) -> Mount {
    rig.mount_with(BUDGET, config()).await
}

/// The last call on a mount: a graceful shutdown, or only a commit of the names.
pub async fn abandon(m: &Mount, clean: bool) {
    if clean {
        soon(m.shutdown()).await.unwrap();
    } else {
        m.fsyncdir(ROOT).await.unwrap();
    }
}

/// Small writes travel inline in two of three runs, in one of them with hardly any room.
pub fn inline_room(seed: u64) -> usize {
    [0, 20_000, 1 << 20][seed as usize % 3]
}

async fn run(seed: u64, steps: usize, foreign: bool) {
    let rig = Arc::new(Rig::with_inline_room(inline_room(seed)).await);
    if seed % 2 == 1 {
        rig.fake.set_stripe_bytes(16 << 20);
    }
    let m = mount(&rig).await;
    let mut run = Run::new(rig, m, ROOT, seed, foreign);
    run.steps(0..steps).await;
    run.crash("at the end").await;
}

pub fn seeds() -> (u64, u64) {
    let from = std::env::var("SEED").ok().and_then(|s| s.parse().ok());
    let count = std::env::var("SEEDS").ok().and_then(|s| s.parse().ok());
    (from.unwrap_or(1), count.unwrap_or(if from.is_some() { 1 } else { 12 }))
}

/// One failing seed again: `SEED=n cargo test -p holdfast-fs-vfs --test it model`.
#[tokio::test]
async fn random_operations_agree_with_a_plain_filesystem_over_crashes() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["vfs.write_lost", "vfs.evicted", "vfs.handle_lost"]);
    let (from, count) = seeds();
    for seed in from..from + count {
        run(seed, 400, false).await;
    }
}

#[tokio::test]
async fn random_operations_agree_while_another_door_looks() {
    let (from, count) = seeds();
    for seed in from..from + count / 2 + 1 {
        run(seed, 400, true).await;
    }
}
