//! A hard disk of 20 TB that computes its old contents, and stores only the written blocks that are not zero.
//!
//! It serves requests in their order of arrival. A flush, and a request that does not continue the last one, cost a whole seek.

use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::disk::{Disk, DiskError, DiskSpace, DomainId, File, Open, Result};
use holdfast_objstore_base::units::BLOCK;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

pub const BYTES: u64 = 20_000_000_000_000;
pub const BYTES_PER_SECOND: f64 = 200e6;
const SEEK: Duration = Duration::from_millis(8);
const ZEROES: [u8; BLOCK] = [0; BLOCK];

/// Writes a file's old bytes from an offset on into a buffer of zeroes.
pub type Formula = Box<dyn Fn(u64, &mut [u8]) + Send + Sync>;

#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    pub reads: u64,
    pub read_bytes: u64,
    pub writes: u64,
    pub flushes: u64,
    pub seeks: u64,
}

impl Counts {
    /// What the disks have done since the last call.
    pub fn of(disks: &[Arc<ModelDisk>]) -> Counts {
        disks.iter().map(|disk| std::mem::take(&mut disk.arm.lock().counts)).fold(Counts::default(), |sum, one| Counts {
            reads: sum.reads + one.reads,
            read_bytes: sum.read_bytes + one.read_bytes,
            writes: sum.writes + one.writes,
            flushes: sum.flushes + one.flushes,
            seeks: sum.seeks + one.seeks,
        })
    }
}

struct Arm {
    /// Where the last request ended.
    at: Option<(Arc<Path>, u64)>,
    busy_until: Instant,
    slowness: u32,
    counts: Counts,
}

enum Node {
    Directory,
    Small(Vec<u8>),
    Large(Arc<ModelFile>),
}

pub struct ModelDisk {
    domain: DomainId,
    arm: Arc<Mutex<Arm>>,
    nodes: Mutex<BTreeMap<PathBuf, Node>>,
}

struct ModelFile {
    path: Arc<Path>,
    domain: DomainId,
    arm: Arc<Mutex<Arm>>,
    len: Mutex<u64>,
    formula: Option<Formula>,
    /// Blocks by their offset.
    written: Mutex<BTreeMap<u64, Vec<u8>>>,
}

impl ModelDisk {
    pub fn new(domain: DomainId) -> Arc<Self> {
        let arm = Arm { at: None, busy_until: Instant::now(), slowness: 1, counts: Counts::default() };
        Arc::new(Self { domain, arm: Arc::new(Mutex::new(arm)), nodes: Mutex::default() })
    }

    pub fn slow_down(&self, factor: u32) {
        self.arm.lock().slowness = factor;
    }

    pub fn add(&self, path: &Path, len: u64, formula: Option<Formula>) -> Arc<dyn File> {
        let (domain, arm) = (self.domain, self.arm.clone());
        let file = Arc::new(ModelFile { path: path.into(), domain, arm, len: Mutex::new(len), formula, written: Mutex::default() });
        self.nodes.lock().insert(path.into(), Node::Large(file.clone()));
        file
    }
}

fn error(call: &'static str, path: &Path, errno: i32) -> DiskError {
    DiskError::Io { call, path: path.into(), errno }
}

impl Disk for ModelDisk {
    fn open(&self, path: &Path, how: Open) -> Result<Arc<dyn File>> {
        match (self.nodes.lock().get(path), how) {
            (Some(Node::Large(file)), Open::Existing | Open::Create) => return Ok(file.clone()),
            (Some(_), _) => return Err(error("open", path, libc::EEXIST)),
            (None, Open::Existing) => return Err(error("open", path, libc::ENOENT)),
            (None, _) => {}
        }
        Ok(self.add(path, 0, None))
    }
    fn read_small(&self, path: &Path) -> Result<Option<Vec<u8>>> {
        Ok(if let Some(Node::Small(bytes)) = self.nodes.lock().get(path) { Some(bytes.clone()) } else { None })
    }
    fn write_small(&self, path: &Path, data: &[u8], _mode: u32) -> Result<()> {
        self.nodes.lock().insert(path.into(), Node::Small(data.into()));
        Ok(())
    }
    fn create_dir_all(&self, path: &Path) -> Result<()> {
        self.nodes.lock().extend(path.ancestors().map(|dir| (dir.into(), Node::Directory)));
        Ok(())
    }
    fn list(&self, path: &Path) -> Result<Vec<String>> {
        let nodes = self.nodes.lock();
        let names = nodes.keys().filter(|child| child.parent() == Some(path)).filter_map(|child| child.file_name()?.to_str());
        Ok(names.map(String::from).collect())
    }
    fn exists(&self, path: &Path) -> bool {
        self.nodes.lock().contains_key(path)
    }
    fn remove(&self, path: &Path) -> Result<()> {
        self.nodes.lock().remove(path).map(drop).ok_or_else(|| error("unlink", path, libc::ENOENT))
    }
    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        let mut nodes = self.nodes.lock();
        let node = nodes.remove(from).ok_or_else(|| error("rename", from, libc::ENOENT))?;
        nodes.insert(to.into(), node);
        Ok(())
    }
    fn sync_dir(&self, _: &Path) -> Result<()> {
        Ok(())
    }
    fn space(&self, _: &Path) -> Result<DiskSpace> {
        let used: u64 = self.nodes.lock().values().map(|node| if let Node::Large(file) = node { *file.len.lock() } else { 0 }).sum();
        Ok(DiskSpace { total: BYTES, free: BYTES.saturating_sub(used) })
    }
}

impl ModelFile {
    /// Queues a request, and returns when it will end. A flush has no offset.
    fn submit(&self, offset: Option<u64>, bytes: u64, count: impl FnOnce(&mut Counts)) -> Instant {
        let mut arm = self.arm.lock();
        let place = |after: u64| offset.map(|offset| (self.path.clone(), offset + after));
        let seeks = u32::from(offset.is_none() || arm.at != place(0));
        let time = (SEEK * seeks + Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND)) * arm.slowness;
        arm.busy_until = arm.busy_until.max(Instant::now()) + time;
        arm.at = place(bytes);
        arm.counts.seeks += u64::from(seeks);
        count(&mut arm.counts);
        arm.busy_until
    }
}

impl File for ModelFile {
    fn path(&self) -> &Path {
        &self.path
    }
    fn len(&self) -> Result<u64> {
        Ok(*self.len.lock())
    }
    fn set_len(&self, len: u64) -> Result<()> {
        *self.len.lock() = len;
        Ok(())
    }
    fn read_at(&self, offset: u64, mut buf: AlignedBuf) -> BoxFuture<'_, Result<AlignedBuf>> {
        Box::pin(async move {
            let bytes = buf.len() as u64;
            sleep_until(self.submit(Some(offset), bytes, |c| (c.reads, c.read_bytes) = (c.reads + 1, c.read_bytes + bytes))).await;
            for block in buf.chunks_mut(BLOCK) {
                block.copy_from_slice(&ZEROES);
            }
            if let Some(formula) = &self.formula {
                formula(offset, &mut buf);
            }
            for (at, block) in self.written.lock().range(offset..offset + bytes) {
                buf[(at - offset) as usize..][..BLOCK].copy_from_slice(block);
            }
            Ok(buf)
        })
    }
    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            sleep_until(self.submit(Some(offset), parts.iter().map(|part| part.len() as u64).sum(), |c| c.writes += 1)).await;
            let mut written = self.written.lock();
            for (at, block) in (offset..).step_by(BLOCK).zip(parts.iter().flat_map(|part| part.chunks(BLOCK))) {
                let mut old = ZEROES;
                if let Some(formula) = &self.formula {
                    formula(at, &mut old);
                }
                if block == old {
                    written.remove(&at);
                } else {
                    written.insert(at, block.into());
                }
            }
            Ok(())
        })
    }
    fn flush(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            sleep_until(self.submit(None, 0, |c| c.flushes += 1)).await;
            Ok(())
        })
    }
    fn flush_all(&self) -> BoxFuture<'_, Result<()>> {
        self.flush()
    }
    fn domain(&self) -> DomainId {
        self.domain
    }
}
