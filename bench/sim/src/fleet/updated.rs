//! New mounts read a file of which a quarter was overwritten at random, while the leader compacts it.

use super::Fleet;
use super::rig::Rig;
use crate::cluster::name;
use crate::multinode::{Mounted, World};
use crate::{Broken, Failure, stuck};
use bytes::Bytes;
use holdfast_fs_vfs::{Caller, Config, CreateArgs, HandleId, LookupReply, NodeId, OpenFlags, ROOT, ReadArgs, WriteArgs};
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::meta::CHUNK_BYTES;
use holdfast_objstore_rpc::Peer;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const CALLER: Caller = Caller { uid: 0, gid: 0, pid: 1 };
const BLOCK_BYTES: usize = 4096;
const CALL_BYTES: usize = 1 << 20;
/// As many as a database's concurrent writes put into one stripe.
const BLOCKS_PER_SYNC: usize = 22;
/// One read loads at least this much of the map.
const MAPPED_BYTES: usize = 256 << 10;
const READ_INTERVAL: Duration = Duration::from_millis(200);
const COMPACTING_MAX: Duration = Duration::from_secs(300);
/// They outlast the deletion of the old stripes.
const READS_AFTER_COMPACTION: u32 = 50;

#[derive(Debug, Clone, Copy)]
pub struct Updated {
    /// Of a scan.
    pub fetched_bytes_per_byte: f64,
    pub messages_per_overwritten_block: f64,
    /// The random reads that found their stripe gone, on a mount that follows moves and on one that does not.
    pub stale_reads: u64,
    pub stale_reads_without_following: u64,
}

struct Reader<'a> {
    mount: Mounted,
    node: NodeId,
    handle: HandleId,
    contents: &'a [u8],
}

impl<'a> Reader<'a> {
    async fn open(mount: Mounted, contents: &'a [u8]) -> Result<Self, Broken> {
        let LookupReply::Found(entry) = mount.vfs.lookup(CALLER, ROOT, name("file")).await.map_err(stuck)? else {
            return Err(stuck("the file is missing"));
        };
        let node = entry.attr.node;
        let handle =
            mount.vfs.open(node, OpenFlags { flags: libc::O_RDONLY | libc::O_DIRECT, kill_suidgid: false }).await.map_err(stuck)?.handle;
        Ok(Self { mount, node, handle, contents })
    }

    async fn check(&self, offset: usize, len: usize) -> Result<(), Broken> {
        let args = ReadArgs { node: self.node, handle: self.handle, offset: offset as u64, len: len as u32 };
        let read = Box::pin(self.mount.vfs.read(args)).await.map_err(stuck)?;
        if read.concat() == self.contents[offset..offset + len] { Ok(()) } else { Err(("Kept", format!("wrong bytes at {offset}"))) }
    }

    async fn scan(&self) -> Result<(), Broken> {
        for offset in (0..self.contents.len()).step_by(CALL_BYTES) {
            self.check(offset, CALL_BYTES).await?;
        }
        Ok(())
    }
}

impl Fleet {
    /// `file_bytes` must be whole MiB.
    pub fn updated_file(self) -> Result<Updated, Failure> {
        Rig::run(self, async |rig| {
            let mut rng = Rng::new(self.seed);
            // Read-ahead would keep so small a file in memory.
            let random = Config { readahead_bytes_max: 0, ..Config::default() };
            let scanner = mount(rig, "scanner", Config::default()).await?;
            let following = mount(rig, "following", random.clone()).await?;
            let other = mount(rig, "other", Config { large_map_chunks: usize::MAX, ..random }).await?;
            let contents = Box::pin(write_and_update(rig, &mut rng)).await?;
            let blocks = contents.len() / BLOCK_BYTES;

            let (following, other) = (Reader::open(following, &contents).await?, Reader::open(other, &contents).await?);
            for offset in (0..contents.len()).step_by(MAPPED_BYTES) {
                following.check(offset, BLOCK_BYTES).await?;
                other.check(offset, BLOCK_BYTES).await?;
            }

            let scanner = Reader::open(scanner, &contents).await?;
            scanner.scan().await?;
            let scanned = scanner.mount.client.objects().metrics().clone();

            let leader = rig.world.node(rig.world.leader().await?).leader().ok_or_else(|| stuck("the leader has changed"))?;
            let compacted = || leader.background.service.metrics().compacted_chunks.get();
            let (deadline, mut reads_left) = (Instant::now() + COMPACTING_MAX, READS_AFTER_COMPACTION);
            while reads_left > 0 {
                let offset = rng.below(blocks as u64) as usize * BLOCK_BYTES;
                following.check(offset, BLOCK_BYTES).await?;
                other.check(offset, BLOCK_BYTES).await?;
                sleep(READ_INTERVAL).await;

                if compacted() >= contents.len() as u64 / CHUNK_BYTES {
                    reads_left -= 1;
                } else if Instant::now() > deadline {
                    return Err(stuck(format!("only {} chunks were compacted", compacted())));
                }
            }

            Ok(Updated {
                fetched_bytes_per_byte: scanned.get_bytes() as f64 / contents.len() as f64,
                messages_per_overwritten_block: scanned.gets() as f64 / (blocks / 4) as f64,
                stale_reads: following.mount.vfs.metrics().vfs_stale_reads.get(),
                stale_reads_without_following: other.mount.vfs.metrics().vfs_stale_reads.get(),
            })
        })
    }

    /// Scans the file just after a host has died, before the mount knows of it.
    pub fn updated_file_without_a_host(self) -> Result<(), Failure> {
        Rig::run(self, async |rig| {
            let contents = Box::pin(write_and_update(rig, &mut Rng::new(self.seed))).await?;
            let scanner = Reader::open(mount(rig, "scanner", Config::default()).await?, &contents).await?;
            for offset in [0, CALL_BYTES] {
                scanner.check(offset, CALL_BYTES).await?;
            }

            rig.world.power_off((rig.world.leader().await? + 1) % rig.world.host_count());
            for offset in (2 * CALL_BYTES..contents.len()).step_by(CALL_BYTES) {
                scanner.check(offset, CALL_BYTES).await?;
            }
            Ok(())
        })
    }
}

async fn mount(rig: &Rig, address: &str, config: Config) -> Result<Mounted, Broken> {
    Box::pin(rig.world.mount_with(Peer::Client(World::CLIENT_TOKEN), address, "home", config)).await
}

/// Returns the contents of the file.
async fn write_and_update(rig: &Rig, rng: &mut Rng) -> Result<Vec<u8>, Broken> {
    let Mounted { vfs, client: _client } = rig.world.mount("writer", "home").await?;
    let open = OpenFlags { flags: libc::O_WRONLY | libc::O_CREAT | libc::O_EXCL, kill_suidgid: false };
    let created = vfs.create(CALLER, CreateArgs { parent: ROOT, name: name("file"), mode: 0o644, open }).await.map_err(stuck)?;
    let (node, handle) = (created.entry.attr.node, created.open.handle);

    let mut contents = vec![0; rig.fleet.file_bytes];
    let mut blocks = Vec::from_iter((0..contents.len()).step_by(BLOCK_BYTES).map(|offset| (offset, BLOCK_BYTES)));
    blocks.sort_by_cached_key(|_| rng.next_u64());
    blocks.truncate(blocks.len() / 4);
    let whole = Vec::from_iter((0..contents.len()).step_by(CALL_BYTES).map(|offset| (offset, CALL_BYTES)));

    for writes in std::iter::once(&whole[..]).chain(blocks.chunks(BLOCKS_PER_SYNC)) {
        for &(offset, len) in writes {
            rng.fill(&mut contents[offset..offset + len]);
            let (data, offset) = (Bytes::copy_from_slice(&contents[offset..offset + len]), offset as u64);
            let args =
                WriteArgs { node, handle, offset, data, append: false, direct: false, sync: false, kill_suidgid: false, from_cache: false };
            vfs.write(args).await.map_err(stuck)?;
        }
        vfs.fsync(handle, false).await.map_err(stuck)?;
    }

    vfs.release(handle);
    vfs.shutdown().await.map_err(stuck)?;
    Ok(contents)
}
