//! `holdfast bench …`: applies the defaults, checks devices and clusters, and calls the harness.

mod endpoints;
mod serve;
mod survey;

use crate::args::bench::{Bench, Ceiling, Compare, Fio, Meta, Run, S3, Sharing, Temporary};
use anyhow::{Context, ensure};
use holdfast_bench_harness::{self as harness, Stop, Subject};
use holdfast_fs_daemon::admin::bandwidth::MeasureBandwidth;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_base::units::{GIB, MIB};
use holdfast_objstore_host::{credentials, devices};
use holdfast_objstore_proto::Code;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// The default timed cells of `bench compare`.
const COMPARED: [&str; 6] = ["first-write", "seq-read", "randread-qd1", "seq-write", "randwrite-qd1-fdatasync", "randwrite-qd32"];

pub fn run(command: Bench) -> anyhow::Result<()> {
    match command {
        Bench::Ceiling(args) => ceiling(*args),
        Bench::S3(args) => s3(*args),
        Bench::Meta(args) => meta(*args),
        Bench::Sharing(args) => sharing(*args),
        Bench::Compare(args) => compare(*args),
        Bench::Render { results } => harness::render_beside(&results),
        Bench::Serve(args) => crate::alone(serve::run(args)),
        Bench::Relay { port, round_trip, bytes_per_second } => relay(port, round_trip, bytes_per_second),
    }
}

impl Run {
    fn choose<T>(&self, given: Option<T>, default: T, quick: T) -> T {
        given.unwrap_or(if self.quick { quick } else { default })
    }

    fn runtime(&self, given: Option<Duration>) -> Duration {
        self.choose(given, Duration::from_secs(5), Duration::from_millis(500))
    }

    /// The wait ends on a condition, so this only bounds a cluster that never becomes idle.
    fn settle(&self, given: Option<Duration>) -> Duration {
        self.choose(given, Duration::from_secs(600), Duration::ZERO)
    }

    fn fio(&self, fio: &Fio) -> harness::FioOptions {
        harness::FioOptions {
            file_bytes: self.choose(fio.size, 4 * GIB, 256 * MIB),
            runtime: self.runtime(fio.runtime),
            sustain: self.choose(fio.sustain, Duration::from_secs(60), Duration::from_secs(3)),
            settle: self.settle(fio.settle),
        }
    }

    /// Takes over the signals, so any prompt must come first.
    fn start(self) -> anyhow::Result<harness::Common> {
        let rounds = self.choose(self.rounds, 5, 3);
        Ok(harness::Common { binary: std::env::current_exe()?, out: self.out, quick: self.quick, rounds, stop: stop_on_signals()? })
    }
}

impl Temporary {
    fn options(&self, places: usize) -> harness::ClusterOptions {
        let Code { k, m } = self.code.unwrap_or_else(|| Code::default_for(places));
        harness::ClusterOptions { k, m, memory_bytes: self.memory }
    }
}

fn ceiling(args: Ceiling) -> anyhow::Result<()> {
    let mut jobs = harness::select_jobs(&args.fio.jobs, &read_text)?;
    if args.run.quick && args.fio.jobs.is_empty() {
        jobs.retain(harness::Job::is_quick);
    }
    jobs.extend(harness::degraded_jobs().into_iter().filter(|_| args.degraded));
    let subject = match args.mount.clone() {
        Some(mount) => {
            let data = args.data.clone().unwrap_or_else(|| mount.clone());
            crate::alone(check_same_cluster(&data, &mount))?;
            let surveyor = Arc::new(crate::alone(survey::Processes::find(&args, &data, &mount))?);
            Subject::Running { data: holdfast_fs_daemon::admin::client::data_directory(&data), mount, raw: args.raw, surveyor }
        }
        None => temporary(&args)?,
    };
    let options = harness::CeilingOptions {
        subject,
        jobs,
        fio: args.run.fio(&args.fio),
        peers: args.peers,
        peer_data: args.peer_data,
        pids: args.pid,
        measure_link,
    };
    harness::ceiling(args.run.start()?, options)
}

fn measure_link(mount: &Path) -> anyhow::Result<harness::Link> {
    let measured = crate::alone(async { Client::by_mount(mount).await?.0.call(MeasureBandwidth {}).await })?;
    let in_mib = |bytes_per_second: f64| (100.0 * bytes_per_second / MIB as f64).round() / 100.0;
    Ok(harness::Link {
        send_mib_per_second: in_mib(measured.send_bytes_per_second),
        receive_mib_per_second: in_mib(measured.receive_bytes_per_second),
    })
}

async fn check_same_cluster(data: &Path, mount: &Path) -> anyhow::Result<()> {
    let (mounted, status) = (Client::by_mount(mount).await?.0.status().await?, Client::by_data(data).await?.status().await?);
    ensure!(mounted["cluster"] == status["cluster"], "{} is the mount of another cluster than {}", mount.display(), data.display());
    Ok(())
}

/// Block devices get the checks and the confirmation of `holdfast up`.
fn temporary(args: &Ceiling) -> anyhow::Result<Subject> {
    let mut places = Vec::new();
    for given in &args.places {
        let place = given.canonicalize().with_context(|| format!("cannot find {}", given.display()))?;
        ensure!(!places.contains(&place), "{} is given twice", given.display());
        places.push(place);
    }
    let (disk, mut cluster) = (RealDisk::new(), args.cluster.options(args.volumes.map_or(places.len(), usize::from)));
    // Three hosts survive the loss of one only if a third of the shards is parity.
    if args.hosts.is_some() && u32::from(cluster.k) > 2 * u32::from(cluster.m) {
        ensure!(args.cluster.code.is_none() || !args.degraded, "--degraded needs a code that survives a lost host, such as 4+2");
        if args.cluster.code.is_none() {
            (cluster.k, cluster.m) = (4, 2);
        }
    }
    if let Some(limits) = args.volume {
        ensure!(places.len() == 1 && places[0].is_dir(), "--volume takes one directory, for its mount points");
        let round_trip = args.hosts.as_ref().map(|_| args.round_trip.unwrap_or_default());
        let layout = harness::Layout::new(limits, args.volumes.map_or(1, usize::from), round_trip)?;
        if layout.volumes > 1 {
            Code::new(cluster.k, cluster.m).carried_by(layout.volumes).map_err(anyhow::Error::msg)?;
        }
        return Ok(Subject::Volume { dir: places.remove(0), layout, cluster });
    }
    let Some(meta) = devices::meta_dirs(&disk, &places, &args.meta)? else {
        return Ok(Subject::Directories { dirs: places, cluster });
    };
    Code::new(cluster.k, cluster.m).carried_by(places.len()).map_err(anyhow::Error::msg)?;
    let check = || places.iter().try_for_each(|device| devices::refuse_used(&disk, device, None));
    check()?;
    if !args.format_devices {
        crate::prompt::said_yes(&places.iter().map(PathBuf::as_path).collect::<Vec<_>>())?;
        // The devices may have changed while the prompt waited.
        check()?;
    }
    Ok(Subject::Devices { devices: places, meta, cluster })
}

fn s3(args: S3) -> anyhow::Result<()> {
    let options = harness::S3Options {
        endpoints: endpoints::resolve(&args)?,
        server_data: args.server_data,
        jobs: args.jobs,
        runtime: args.run.runtime(args.runtime),
        settle: args.run.settle(args.settle),
        clients: args.clients,
        objects: args.run.choose(args.objects, 2500, 100).into(),
        unsigned_payload: args.unsigned_payload,
        keep: args.keep,
    };
    harness::s3(args.run.start()?, options)
}

fn meta(args: Meta) -> anyhow::Result<()> {
    let options = harness::MetaOptions {
        dir: args.dir,
        cluster: args.cluster.code.map(|_| args.cluster.options(1)),
        peers: args.peers,
        peer_data: args.peer_data,
        jobs: args.jobs,
        files: args.run.choose(args.files, 10_000, 500).into(),
        entries: args.run.choose(args.entries, 8820, 441).into(),
        settle: args.run.settle(args.settle),
    };
    harness::meta(args.run.start()?, options)
}

fn sharing(args: Sharing) -> anyhow::Result<()> {
    let options = harness::SharingOptions {
        mounts: args.mounts,
        server_data: args.server_data,
        jobs: args.jobs,
        workers_per_mount: args.workers.into(),
        runtime: args.run.runtime(args.runtime),
        turn_bytes_max: args.run.choose(args.size, 4 * GIB, 256 * MIB),
        settle: args.run.settle(args.settle),
    };
    harness::sharing(args.run.start()?, options)
}

/// Runs until a signal ends the process.
fn relay(port: u16, round_trip: Duration, bytes_per_second: Option<NonZeroU64>) -> anyhow::Result<()> {
    let address = harness::start_relay((Ipv4Addr::LOCALHOST, port).into(), round_trip, bytes_per_second)?;
    writeln!(std::io::stdout(), "{address}\nready")?;
    loop {
        std::thread::park();
    }
}

fn compare(args: Compare) -> anyhow::Result<()> {
    let names = if args.fio.jobs.is_empty() { COMPARED.map(String::from).into() } else { args.fio.jobs.clone() };
    // A bare name means a file in the working directory if there is one, and otherwise a program on the PATH.
    let [base, head] = [args.base, args.head].map(|binary| if binary.is_file() { Path::new(".").join(binary) } else { binary });
    let options = harness::CompareOptions {
        base,
        head,
        dir: args.dir,
        cluster: args.cluster.options(1),
        jobs: if args.counters_only { Vec::new() } else { harness::select_jobs(&names, &read_text)? },
        fio: args.run.fio(&args.fio),
        read_keys: endpoints::read_keys,
    };
    harness::compare(args.run.start()?, options)
}

fn read_text(path: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(MIB + 1).read_to_end(&mut bytes));
    ensure!(read.with_context(|| format!("cannot read {}", path.display()))? as u64 <= MIB, "{} is larger than 1 MiB", path.display());
    Ok(credentials::decode(&bytes))
}

/// A flag that an interrupt, a termination or a closed terminal sets, so that the run takes away what it made.
fn stop_on_signals() -> anyhow::Result<Stop> {
    let stop = Stop::default();
    let (set, (tell, told)) = (stop.clone(), std::sync::mpsc::channel());
    std::thread::Builder::new().name("signals".into()).spawn(move || {
        let waited = crate::alone(async {
            let mut interrupt = signal(SignalKind::interrupt())?;
            let (mut terminate, mut hangup) = (signal(SignalKind::terminate())?, signal(SignalKind::hangup())?);
            let _ = tell.send(());
            tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {}, _ = hangup.recv() => {} }
            Ok(())
        });
        if waited.is_ok() {
            set.request();
        }
    })?;
    told.recv().context("cannot install the signal handlers")?;
    Ok(stop)
}
