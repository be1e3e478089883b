//! A random search for closed files that vanish, and for returning files that undo the work of another client.
//!
//! In each round a program saves files on one mount, while a fault begins at a random moment.

use bytes::Bytes;
use futures::future::join;
use holdfast_bench_sim::Machine;
use holdfast_bench_sim::multinode::{Broken, Mounted, World, simulate, stuck};
use holdfast_fs_vfs::{
    Caller, Config, CreateArgs, Error, HandleId, LookupReply, MknodArgs, NodeId, OpenFlags, ROOT, ReadArgs, Vfs, WriteArgs,
};
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::meta::Kind;
use holdfast_objstore_rpc::Peer;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const HOSTS: usize = 3;
const WHO: Caller = Caller { uid: 0, gid: 0, pid: 0 };
/// Longer than a lease, or than a reconnection.
const PAUSE: Duration = Duration::from_secs(25);
const THEIRS: &[u8] = b"the other client's contents";

type File = (NodeId, HandleId);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    /// The network fails, and a listing on the other mount evicts the first.
    Listing,
    /// The other mount then also overwrites and deletes files.
    SecondWriter,
    /// The leader changes during the pause.
    Failover,
    /// The mount stops during the pause, and another follows it.
    Stop,
    PowerCut,
}

const FAULTS: [Fault; 5] = [Fault::Listing, Fault::SecondWriter, Fault::Failover, Fault::Stop, Fault::PowerCut];

async fn find(vfs: &Vfs, path: &str) -> Result<Option<NodeId>, Error> {
    let mut node = ROOT;
    for name in path.split('/') {
        let LookupReply::Found(entry) = vfs.lookup(WHO, node, name.to_string().into()).await? else { return Ok(None) };
        node = entry.attr.node;
    }
    Ok(Some(node))
}

async fn place_of(vfs: &Vfs, path: &str) -> Result<(NodeId, Bytes), Error> {
    let Some((dir, name)) = path.rsplit_once('/') else { return Ok((ROOT, path.to_string().into())) };
    Ok((find(vfs, dir).await?.ok_or(Error::NotFound)?, name.to_string().into()))
}

async fn mkdir(vfs: &Vfs, path: &str) -> Result<(), Error> {
    let (parent, name) = place_of(vfs, path).await?;
    vfs.mknod(WHO, MknodArgs { parent, name, kind: Kind::Dir, mode: 0o755, rdev: 0 }).await.map(drop)
}

async fn create(vfs: &Vfs, path: &str) -> Result<File, Error> {
    let ((parent, name), open) = (place_of(vfs, path).await?, OpenFlags { flags: libc::O_WRONLY | libc::O_TRUNC, kill_suidgid: false });
    let created = vfs.create(WHO, CreateArgs { parent, name, mode: 0o644, open }).await?;
    Ok((created.entry.attr.node, created.open.handle))
}

async fn write_and_close(vfs: &Vfs, (node, handle): File, data: Bytes, direct: bool) -> Result<(), Error> {
    let (append, sync, kill_suidgid, from_cache) = Default::default();
    let written = vfs.write(WriteArgs { node, handle, offset: 0, data, direct, append, sync, kill_suidgid, from_cache }).await;
    let closed = vfs.flush_for(0, handle).await;

    vfs.release(handle);
    written.and(closed)
}

async fn read(vfs: &Vfs, path: &str) -> Result<Option<Bytes>, Error> {
    let Some(node) = find(vfs, path).await? else { return Ok(None) };
    let handle = vfs.open(node, OpenFlags::default()).await?.handle;
    let data = vfs.read(ReadArgs { node, handle, offset: 0, len: 1 << 24 }).await;

    vfs.release(handle);
    Ok(Some(data?.concat().into()))
}

fn random_bytes(rng: &mut Rng) -> Bytes {
    let scale = [1000, 60_000, 300_000][rng.below(3) as usize];
    let mut data = vec![0; 1 + rng.below(scale) as usize];
    rng.fill(&mut data);
    data.into()
}

struct Round<'a> {
    world: &'a World,
    dir: String,
    a: &'a Vfs,
    b: &'a Vfs,
    /// The contents of each file whose close has succeeded, and what the second writer has made of some of them.
    closed: RefCell<BTreeMap<String, Bytes>>,
    theirs: RefCell<BTreeMap<String, Option<Bytes>>>,
}

impl Round<'_> {
    /// Stops at its first error, as `mv` does. The name of `early` is committed.
    async fn save_files(&self, early: File, mut rng: Rng) -> Result<(), Error> {
        let data = random_bytes(&mut rng);
        write_and_close(self.a, early, data.clone(), false).await?;
        self.closed.borrow_mut().insert(format!("{}/early", self.dir), data);

        let mut dir = self.dir.clone();
        for number in 0..2 + rng.below(6) {
            sleep(Duration::from_millis(rng.below(2) * rng.below(250))).await;
            if rng.below(4) == 0 {
                dir = format!("{dir}/sub");
                mkdir(self.a, &dir).await?;
            }

            let (path, data) = (format!("{dir}/{number}"), random_bytes(&mut rng));
            write_and_close(self.a, create(self.a, &path).await?, data.clone(), rng.below(12) == 0).await?;
            self.closed.borrow_mut().insert(path, data);
        }
        Ok(())
    }

    async fn overwrite_and_delete(&self, rng: &mut Rng) -> Result<(), Error> {
        let closed = Vec::from_iter(self.closed.borrow().keys().cloned());
        for path in closed {
            if find(self.b, &path).await?.is_none() {
                continue;
            }

            let deletes = rng.below(3) == 0;
            if deletes {
                let (parent, name) = place_of(self.b, &path).await?;
                self.b.unlink(parent, name).await?;
            } else {
                // The first descriptor may report the other mount's loss.
                let overwrite = async || write_and_close(self.b, create(self.b, &path).await?, THEIRS.into(), false).await;
                if overwrite().await.is_err() {
                    overwrite().await?;
                }
            }
            self.theirs.borrow_mut().insert(path, (!deletes).then(|| THEIRS.into()));
        }
        self.b.syncfs().await
    }

    async fn strike(&self, fault: Fault, address: &str, rng: &mut Rng) -> Result<(), Broken> {
        let world = self.world;
        sleep(Duration::from_millis(rng.below(2) * rng.below(500))).await;
        if fault == Fault::PowerCut {
            (0..HOSTS).for_each(|host| world.power_off(host));
            sleep(Duration::from_secs(rng.below(5))).await;
            for host in 0..HOSTS {
                world.power_on(host).await?;
            }
            return world.await_redundancy().await;
        }

        world.network.isolate(address);
        sleep(PAUSE).await;
        match fault {
            Fault::Stop => {
                self.a.save_closed_files().await;
                return Ok(());
            }
            Fault::Failover => {
                let leader = world.leader().await?;
                world.power_off(leader);
                world.leader().await?;
                world.power_on(leader).await?;
            }
            _ => {
                let dir = find(self.b, &self.dir).await.map_err(stuck)?.ok_or_else(|| stuck("a synced directory is gone"))?;
                self.b.readdir(dir, 0, &mut |_| true).await.map_err(stuck)?;
            }
        }
        if fault == Fault::SecondWriter {
            self.overwrite_and_delete(rng).await.map_err(stuck)?;
        }

        world.network.heal();
        Ok(())
    }

    /// Returns the number of files that have come back from an archive.
    async fn check(&self, fault: Fault, machine: &Machine) -> Result<usize, Broken> {
        let (archived, mut returned) = (machine.paths(), 0);
        for (path, data) in self.closed.take() {
            let found = read(self.b, &path).await.map_err(|error| ("Kept", format!("{path} cannot be read: {error}")))?;
            if let Some(theirs) = self.theirs.borrow().get(&path) {
                if found != *theirs {
                    return Err(("Unrepeated", format!("{path} has lost the second writer's change")));
                }
            } else if found == Some(data) {
                returned += usize::from(machine.history(0).contains(&path));
            } else if !archived.contains(&path) || fault == Fault::PowerCut {
                return Err((
                    "Kept",
                    format!("{path} has {:?} bytes after {fault:?}; archived: {archived:?}", found.map(|found| found.len())),
                ));
            }
        }
        Ok(returned)
    }
}

/// Returns the number of files that have come back from an archive.
async fn search(world: &World, seed: u64, faults: &[Fault], returns_unchecked: bool) -> Result<usize, Broken> {
    world.build(HOSTS, 1, Code::new(2, 1)).await?;
    let (mut rng, machine, mut returned) = (Rng::new(seed), Arc::new(Machine::default()), 0);
    let mount = async |address: &str| {
        let config = Config { archives: Some(machine.clone()), returns_unchecked, ..Config::default() };
        world.mount_with(Peer::Client(World::CLIENT_TOKEN), address, "home", config).await
    };
    let mut address = "a".to_string();
    let (mut a, b): (Mounted, _) = (mount(&address).await?, world.mount("b", "home").await?);

    for (number, &fault) in faults.iter().enumerate() {
        let (vfs, dir) = (a.vfs.clone(), format!("round{number}"));
        mkdir(&vfs, &dir).await.map_err(stuck)?;
        let early = create(&vfs, &format!("{dir}/early")).await.map_err(stuck)?;
        vfs.fsync(early.1, false).await.map_err(stuck)?;

        // The program of a mount that has stopped never ends.
        let round = Round { world, dir, a: &vfs, b: &b.vfs, closed: RefCell::default(), theirs: RefCell::default() };
        let program = timeout(4 * PAUSE, round.save_files(early, Rng::new(rng.next_u64())));
        join(program, round.strike(fault, &address, &mut rng)).await.1?;
        if fault == Fault::Stop {
            address = format!("a{number}");
            a = mount(&address).await?;
        }

        sleep(PAUSE).await;
        returned += round.check(fault, &machine).await?;
    }
    Ok(returned)
}

fn check_seeds(seeds: Range<u64>) {
    let mut returned = 0;
    for seed in seeds {
        let mut faults = FAULTS;
        faults.rotate_left(seed as usize % FAULTS.len());

        let result = simulate(seed, None, true, async |world| search(world, seed, &faults, false).await);
        returned += result.unwrap_or_else(|failure| panic!("{}\n{failure}", failure.trace.join("\n")));
    }
    assert!(returned > 0, "no file has come back from an archive");
}

#[test]
fn no_closed_new_file_vanishes_and_none_undoes_a_later_change() {
    check_seeds(0..3);
}

#[test]
#[ignore = "full: more seeds"]
fn no_closed_new_file_vanishes_with_more_seeds() {
    check_seeds(3..40);
}

#[test]
fn a_planted_repeated_overwrite_is_caught() {
    let plant = |seed| simulate(seed, None, false, async |world| search(world, seed, &[Fault::SecondWriter; 3], true).await).err();
    assert_eq!((0..8).find_map(plant).map(|failure| failure.promise), Some("Unrepeated"));
}
