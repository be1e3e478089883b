//! Parity that the nodes compute: what crosses the client's link, what is stored, and which way a mount chooses.

use bytes::Bytes;
use holdfast_bench_sim::fleet::{Fleet, Links, Streamed};
use holdfast_bench_sim::multinode::{Broken, Mounted, ParityFault, World, simulate};
use holdfast_fs_node::osd_locations;
use holdfast_fs_vfs::{Caller, CreateArgs, LookupReply, OpenFlags, ROOT, ReadArgs, WriteArgs};
use holdfast_objstore_base::failpoint::must_reach;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_client::Objects;
use holdfast_objstore_proto::parity::Parity;
use holdfast_objstore_proto::{Code, OsdId};
use std::time::Duration;
use tokio::time::sleep;

const CODE: Code = Code::new(4, 2);
const CALLER: Caller = Caller { uid: 0, gid: 0, pid: 1 };
/// One stripe, whose shards have no padding.
const FILE_BYTES: usize = 256 << 10;
/// Enough for every host to be an encoder, a source and a further parity home.
const FILES: u64 = 8;
const WRITER: &str = "writer";

fn scenario(steps: impl AsyncFnOnce(&World) -> Result<(), Broken>) {
    let result = simulate(1, None, true, steps);
    result.unwrap_or_else(|failure| panic!("{}\n{}: {}", failure.trace.join("\n"), failure.promise, failure.why));
}

async fn mount_with(world: &World, parity: Parity, address: &str) -> Result<Mounted, Broken> {
    world.parity.set(parity);
    world.mount(address, "home").await
}

fn contents(file: u64) -> Bytes {
    let mut data = vec![0; FILE_BYTES];
    Rng::new(file).fill(&mut data);
    data.into()
}

async fn save(mount: &Mounted, file: u64) {
    let open = OpenFlags { flags: libc::O_WRONLY | libc::O_CREAT, kill_suidgid: false };
    let created = mount.vfs.create(CALLER, CreateArgs { parent: ROOT, name: file.to_string().into(), mode: 0o644, open }).await.unwrap();
    let (node, handle, data) = (created.entry.attr.node, created.open.handle, contents(file));
    let args =
        WriteArgs { node, handle, offset: 0, data, append: false, direct: false, sync: false, kill_suidgid: false, from_cache: false };
    mount.vfs.write(args).await.unwrap();

    mount.vfs.fsync(handle, false).await.unwrap();
    mount.vfs.flush(handle).await.unwrap();
    mount.vfs.release(handle);
}

/// Saves the next files, and returns the bytes that the mount has sent for each of theirs.
async fn save_files(world: &World, mount: &Mounted, address: &str, first: u64) -> f64 {
    let before = world.wires.traffic(address).sent_bytes;
    for file in first..first + FILES {
        save(mount, file).await;
    }
    (world.wires.traffic(address).sent_bytes - before) as f64 / (FILES as usize * FILE_BYTES) as f64
}

/// Reads the files on a mount that does not know the `lost` OSDs.
async fn read_without(world: &World, lost: &[OsdId], files: u64) -> Result<(), Broken> {
    let mount = world.mount(&format!("reader without {lost:?}"), "home").await?;
    let mut layout = osd_locations(&mount.client.map());
    layout.retain(|at| !lost.contains(&at.osd));
    mount.client.remote_osds().set_layout(layout);

    for file in 0..files {
        let Ok(LookupReply::Found(entry)) = mount.vfs.lookup(CALLER, ROOT, file.to_string().into()).await else { panic!("no file {file}") };
        let node = entry.attr.node;
        let handle = mount.vfs.open(node, OpenFlags { flags: libc::O_RDONLY, kill_suidgid: false }).await.unwrap().handle;
        let read = mount.vfs.read(ReadArgs { node, handle, offset: 0, len: FILE_BYTES as u32 }).await.unwrap();
        assert!(read.concat() == contents(file), "file {file} without {lost:?}");
        mount.vfs.release(handle);
    }

    assert!(mount.client.objects().osds().iter().all(|(osd, _)| !lost.contains(osd)));
    assert!(mount.client.objects().metrics().decoded_bytes() > 0);
    mount.vfs.shutdown().await.map_err(holdfast_bench_sim::stuck)
}

/// Repair would hide parity that a write has not stored.
async fn repaired_bytes(world: &World) -> Result<u64, Broken> {
    let leader = world.node(world.leader().await?).leader().unwrap();
    let by_nodes: u64 = (0..world.host_count()).map(|host| world.node(host).client().objects().metrics().decoded_bytes()).sum();
    Ok(by_nodes + leader.background.packs.objects.metrics().decoded_bytes())
}

#[test]
fn only_data_crosses_the_link_and_files_read_back_without_any_two_disks() {
    scenario(async |world| {
        world.build(3, 2, CODE).await?;
        let mount = mount_with(world, Parity::Nodes, WRITER).await?;
        assert_eq!(save_files(world, &mount, WRITER, 0).await, 1.0);

        let objects = mount.client.objects();
        let metrics = objects.metrics();
        assert_eq!((metrics.node_parity_shards(), metrics.node_parity_fallbacks(), metrics.missing_shards()), (2 * FILES, 0, 0));
        // Each stripe is encoded once, and the nodes receive a third more.
        let encoded: u64 = (0..3).map(|host| world.node(host).client().objects().metrics().parity_bytes()).sum();
        let received: u64 = (0..3).map(|host| world.wires.traffic(&World::address(host)).received_bytes).sum();
        assert_eq!((encoded, received), (FILES * FILE_BYTES as u64 / 2, 2 * FILES * FILE_BYTES as u64));

        for first in 0..6 {
            for second in first + 1..6 {
                read_without(world, &[OsdId(first), OsdId(second)], FILES).await?;
            }
        }
        assert_eq!(repaired_bytes(world).await?, 0);
        Ok(())
    });
}

#[test]
fn a_degraded_write_sends_half_as_much_when_the_nodes_compute_its_parity() {
    scenario(async |world| {
        world.build(3, 2, CODE).await?;
        let direct = mount_with(world, Parity::Client, "direct").await?;
        let mount = mount_with(world, Parity::Nodes, WRITER).await?;
        assert_eq!(save_files(world, &direct, "direct", 0).await, 1.5);

        let lost = (world.leader().await? + 1) % 3;
        world.power_off(lost);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(save_files(world, &direct, "direct", FILES).await, 2.0);
        assert_eq!(save_files(world, &mount, WRITER, 2 * FILES).await, 1.0);

        world.power_on(lost).await?;
        world.await_redundancy().await?;
        read_without(world, &[OsdId(0), OsdId(3)], 3 * FILES).await
    });
}

#[test]
fn parity_that_a_node_spoils_is_sent_to_the_same_home_and_marks_no_osd() {
    let _reached = must_reach(&["client.parity_declined", "client.parity_late", "client.parity_wrong"]);
    let stall = Duration::from_secs(5);
    let cases = [
        (3, ParityFault::Declines),
        (3, ParityFault::StallsBefore(stall)),
        (3, ParityFault::StallsAfter(stall)),
        (3, ParityFault::FlipsABit),
        (3, ParityFault::CutsShort),
        // Five shards are a quorum here, so a write could go on without a late one.
        (6, ParityFault::StallsBefore(stall)),
    ];

    for (hosts, fault) in cases {
        scenario(async |world| {
            world.build(hosts, 6 / hosts as u16, CODE).await?;
            let mount = mount_with(world, Parity::Nodes, WRITER).await?;
            world.wires.set_parity_fault(&World::address(1), Some(fault));
            let sent = save_files(world, &mount, WRITER, 0).await;

            let objects = mount.client.objects();
            let metrics = objects.metrics();
            assert!(metrics.node_parity_fallbacks() > 0, "{fault:?}");
            assert_eq!(sent, 1.0 + metrics.node_parity_fallbacks() as f64 / (4 * FILES) as f64, "{fault:?}");
            assert_eq!([metrics.missing_shards(), metrics.replaced_puts(), metrics.write_rounds(), metrics.write_hedges()], [0; 4]);
            assert!(objects.osds().iter().all(|(_, failure)| failure.is_none()));

            for lost in [[0, 1], [2, 3], [4, 5]] {
                read_without(world, &lost.map(OsdId), FILES).await?;
            }
            assert_eq!(repaired_bytes(world).await?, 0);
            Ok(())
        });
    }
}

#[test]
fn a_write_outlives_a_node_that_dies_while_it_computes_parity() {
    scenario(async |world| {
        world.build(3, 2, CODE).await?;
        let mount = mount_with(world, Parity::Nodes, WRITER).await?;
        let victim = (world.leader().await? + 1) % 3;
        let node = World::address(victim);
        world.wires.set_parity_fault(&node, Some(ParityFault::StallsBefore(Duration::from_secs(1))));

        let death = async {
            world.wires.parity_requested(&node).await;
            world.power_off(victim);
            world.wires.set_parity_fault(&node, None);
        };
        futures::join!(death, save_files(world, &mount, WRITER, 0));
        assert!(mount.client.objects().metrics().node_parity_fallbacks() > 0);

        world.power_on(victim).await?;
        world.await_redundancy().await?;
        read_without(world, &[OsdId(1), OsdId(4)], FILES).await
    });
}

#[test]
fn a_mount_measures_the_rate_of_its_link() {
    scenario(async |world| {
        world.build(3, 1, Code::new(2, 1)).await?;
        let client = world.client(WRITER).await?;
        world.wires.limit(WRITER, 20_000_000);

        let measured = client.remote_osds().measure_bandwidth().await.unwrap();
        for rate in [measured.send_bytes_per_second, measured.receive_bytes_per_second] {
            assert!((19e6..=20e6).contains(&rate), "{measured:?}");
        }
        Ok(())
    });
}

/// A quarter of 1 Gbit/s, for stripes of a quarter of the real size.
const LINK: u64 = 30_000_000;
const EQUAL: Links = Links { client_bytes_per_second: LINK, node_bytes_per_second: LINK, parity: Parity::Auto, is_degraded: false };

/// Times are virtual.
fn stream(mounts: usize, file_mib: usize, links: Links) -> Streamed {
    let fleet = Fleet { seed: 1, mounts, file_bytes: file_mib << 20, disk_bytes_per_second: 4 * LINK, has_hard_disks: false };
    let streamed = fleet.stream(links).unwrap_or_else(|failure| panic!("{links:?}: {failure}"));
    println!("{mounts} of {file_mib} MiB, {links:?}: {streamed:.3?}");
    assert_eq!(streamed.missing_shards, 0);
    streamed
}

#[test]
fn one_writer_fills_its_link_with_data() {
    let _reached = must_reach(&["client.flushed_early"]);
    let chosen = stream(1, 128, EQUAL);
    assert!(chosen.client_sent_bytes <= 1.05 && chosen.links_filled >= 0.9);
}

#[test]
fn a_backlog_crosses_a_slow_link_once() {
    for parity in [Parity::Client, Parity::Auto] {
        let slow = stream(1, 24, Links { client_bytes_per_second: 1_250_000, parity, ..EQUAL });
        assert!(slow.client_sent_bytes <= 1.5);
    }
}

#[test]
fn nodes_whose_disks_are_the_limit_decline_parity() {
    let fleet = Fleet { seed: 1, mounts: 1, file_bytes: 96 << 20, disk_bytes_per_second: LINK / 4, has_hard_disks: false };
    let fast = Links { client_bytes_per_second: 10 * LINK, node_bytes_per_second: 10 * LINK, parity: Parity::Nodes, ..EQUAL };
    let streamed = fleet.stream(fast).unwrap_or_else(|failure| panic!("{failure}"));

    // The mount asks for all parity, so it would send 1.0 without declines. The first requests precede any backlog.
    assert!(streamed.client_sent_bytes >= 1.2 && streamed.missing_shards == 0, "{streamed:?}");
}

#[test]
fn four_writers_send_their_parity() {
    let chosen = stream(4, 24, EQUAL);
    assert!(chosen.client_sent_bytes >= 1.45 && chosen.nodes_received_bytes <= 1.55);
}

#[test]
#[ignore = "full: compares the choice with direct writes on several layouts"]
fn the_choice_is_never_much_slower_than_direct_writes() {
    let slow_nodes = Links { client_bytes_per_second: 10 * LINK, ..EQUAL };
    let degraded = Links { is_degraded: true, ..EQUAL };
    let cases = [
        (1, 128, EQUAL, 1.3),
        (1, 128, degraded, 1.4),
        (1, 256, slow_nodes, 0.9),
        (2, 64, EQUAL, 0.95),
        (3, 48, EQUAL, 0.95),
        (4, 48, EQUAL, 0.95),
    ];

    let gains = cases.map(|(mounts, file_mib, links, _)| {
        stream(mounts, file_mib, links).links_filled / stream(mounts, file_mib, Links { parity: Parity::Client, ..links }).links_filled
    });
    assert!(gains.iter().zip(cases).all(|(gain, (.., gain_min))| *gain >= gain_min), "{gains:?}");
}
