//! The model test on four serving threads that share one mount, over six OSDs on real files.
//!
//! Each thread has the ring of a `real::runtime` thread, and each model has a directory of its own. Between phases the mount
//! is replaced and the models move to the next thread. A seed fixes the operations, but not their interleaving.

use crate::model::{self, Run};
use crate::rig::*;
use futures::future::join_all;
use holdfast_fs_vfs::ROOT;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::{RealDisk, runtime};
use holdfast_objstore_base::units::MIB;
use holdfast_objstore_client::Cluster;
use holdfast_objstore_osd::{FormatOptions, Osd};
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::shard::ShardService;
use std::path::Path;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

const THREADS: usize = 4;
const PHASES: usize = 4;
const STEPS_PER_PHASE: usize = 150;

/// A thread that runs tasks until `stop` is dropped.
struct ServingThread {
    tasks: Handle,
    stop: oneshot::Sender<()>,
    thread: std::thread::JoinHandle<std::io::Result<()>>,
}

impl ServingThread {
    async fn start() -> ServingThread {
        let ((started, tasks), (stop, stopped)) = (oneshot::channel(), oneshot::channel());
        let thread = runtime::spawn_thread("serving", || async {
            started.send(Handle::current()).unwrap();
            let _ = stopped.await;
        });
        ServingThread { thread: thread.unwrap(), tasks: tasks.await.unwrap(), stop }
    }

    fn join(self) {
        drop(self.stop);
        self.thread.join().unwrap().unwrap();
    }
}

async fn open_osds(dir: &Path) -> Vec<Osd> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    let mut osds = Vec::new();
    for id in 0..6 {
        let path = dir.join(format!("osd{id}"));
        // Small segments, so that the threads also meet where a log moves to its next one.
        let options = FormatOptions { segment_bytes: MIB, ..FormatOptions::new(1, OsdId(id), u128::from(id) + 1, 0) };
        Osd::format(&*disk, &path, options).unwrap();
        let config = holdfast_objstore_osd::Config { capacity_bytes: Some(256 * MIB), ..Default::default() };
        osds.push(Osd::open(disk.clone(), &path, config).await.unwrap().0);
    }
    osds
}

async fn run_seed(seed: u64, osds: &[Osd], threads: &[ServingThread]) {
    let services = osds.iter().map(|osd| Arc::new(osd.clone()) as Arc<dyn ShardService>).collect();
    let cluster = Cluster::new(services, Budget::new(16 * MIB), Default::default());
    let rig = Arc::new(Rig::over(cluster, model::inline_room(seed)).await);
    let mut mount = model::mount(&rig).await;

    let mut runs = Vec::new();
    for number in 0..THREADS {
        let top = mount.mkdir(ROOT, &number.to_string()).await;
        runs.push(Run::beside_others(rig.clone(), mount.clone(), top, seed * THREADS as u64 + number as u64));
    }

    for phase in 0..PHASES {
        let at = format!("seed {seed} after phase {phase}");
        let tasks = runs.into_iter().enumerate().map(|(number, mut run)| {
            threads[(number + phase) % THREADS].tasks.spawn(async move {
                run.steps(phase * STEPS_PER_PHASE..(phase + 1) * STEPS_PER_PHASE).await;
                run
            })
        });
        runs = join_all(tasks).await.into_iter().map(|run| run.expect(&at)).collect();

        let clean = phase % 2 == 1;
        model::abandon(&mount, clean).await;
        mount = model::mount(&rig).await;
        runs.iter_mut().for_each(|run| run.m = mount.clone());

        for (number, run) in runs.iter_mut().enumerate() {
            let top = mount.find(ROOT, &number.to_string()).await.expect(&at).attr.node;
            run.recover(top, clean, &at).await;
        }
    }

    soon(mount.shutdown()).await.unwrap();
}

#[test]
fn the_model_agrees_on_four_threads_over_real_osds() {
    let (from, count) = model::seeds();
    // A seed takes seconds, so the default is one.
    for seed in from..from + count.div_ceil(12) {
        let dir = tempfile::tempdir().unwrap();
        let work = async {
            let threads = join_all((0..THREADS).map(|_| ServingThread::start())).await;
            let osds = open_osds(dir.path()).await;
            run_seed(seed, &osds, &threads).await;
            for osd in &osds {
                assert!(osd.metrics().puts.get() > 0, "seed {seed} wrote to every OSD");
                osd.close().await.unwrap();
            }
            threads
        };
        runtime::block_on(work).unwrap().into_iter().for_each(ServingThread::join);
    }
}
