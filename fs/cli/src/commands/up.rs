//! `holdfast up`: looks at everything, then locks, formats or recovers, serves until a signal, and ends in order.
//!
//! What always holds: nothing is written before everything that can be refused has been looked at.

use crate::args::{Network, Up};
use crate::foreground::{self, say};
use crate::prompt;
use crate::signals::Signals;
use holdfast_fs_daemon::member::NetworkOptions;
use holdfast_fs_daemon::process::Process;
use holdfast_fs_daemon::startup::{self, Options};
use holdfast_fs_daemon::storage;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::layout::Layout;
use std::os::unix::process::CommandExt;

/// Set in the environment of a start that follows one that had to give up the metadata's state: there is no third.
const AGAIN: &str = "HOLDFAST_STARTED_AGAIN";

pub fn run(args: Up) -> anyhow::Result<()> {
    raise_open_files();
    crate::allocator::fit_to_budget(args.memory);
    let (disk, format_devices) = (RealDisk::new(), args.format_devices);
    let options = options(args);
    let mut prepared = startup::prepare(&options, &disk)?;
    let first = prepared.layout.fresh;
    if first && prepared.layout.is_on_devices() {
        prompt::ask(&prepared.layout, format_devices)?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(startup::join(&mut prepared))?;
    // From here on things are written: a folder must not be left half formatted.
    let signals = runtime.block_on(async { Signals::take() })?;
    let claimed = startup::claim(&mut prepared, &disk)?;
    if first {
        say(&format!("credentials: {} (profile default)", prepared.layout.credentials().display()));
        say(&layout_line(&prepared.layout));
    }
    let ended = runtime.block_on(async { serve(Process::open(options, prepared, claimed, disk).await?, signals).await });
    match ended {
        Err(e) if e.is::<storage::Again>() && std::env::var_os(AGAIN).is_none() => {
            tracing::error!("{e:#}");
            Err(once_again())
        }
        ended => ended,
    }
}

/// What the first startup has created. The code of a networked cluster does not follow from one node's OSDs.
fn layout_line(layout: &Layout) -> String {
    let directories = layout.dirs.iter().map(|dir| dir.display().to_string()).collect::<Vec<_>>().join(", ");
    let osds = if layout.osds.len() == 1 { "1 OSD".into() } else { format!("{} OSDs", layout.osds.len()) };
    let code = if layout.member.is_none() { format!(" with code {}", layout.code) } else { String::new() };
    match &layout.backends.store {
        Some(store) => format!("layout: data in {store}, local files in {directories}"),
        None if layout.is_on_devices() => format!("layout: {osds}{code} on block devices, metadata in {directories}"),
        None => format!("layout: {osds}{code} in {directories}"),
    }
}

/// Starts the same program in this process, with nothing left of this run; returns only when that fails.
fn once_again() -> anyhow::Error {
    let mut args = std::env::args_os();
    let mut program = std::process::Command::new("/proc/self/exe");
    program.arg0(args.next().unwrap_or_default()).args(args).env(AGAIN, "1");
    anyhow::Error::from(program.exec()).context("the automatic restart failed; start holdfast again")
}

fn options(args: Up) -> Options {
    let Up { dirs, meta, osds, code, mount, bucket, options, s3, memory, capacity, accept_stale, metrics, network, store, etcd, .. } = args;
    let (roles, store) = (network.roles(), store.options());
    let Network { listen, init, join, token_file, advertise, host, lease, .. } = network;
    let network = listen.map(|listen| NetworkOptions { listen, init, join, token_file, advertise, host, roles, lease });
    Options {
        dirs,
        meta,
        osds,
        code,
        mount,
        bucket,
        options,
        s3,
        gateway: args.gateway.options(),
        memory,
        capacity,
        accept_stale,
        metrics,
        network,
        limits: holdfast_fs_daemon::outage::Limits::new(args.outage_timeout, &store),
        store,
        etcd: etcd.options(),
    }
}

async fn serve(mut process: Process, mut signals: Signals) -> anyhow::Result<()> {
    process.startup_report().iter().for_each(|line| say(line));
    let outcome = async {
        tokio::select! {
            biased;
            joined = process.wait_for_cluster() => joined?,
            () = signals.any() => return Ok(()),
        }
        process.start_frontends().await?.iter().for_each(|line| say(line));
        foreground::serve(&mut signals, process.ended()).await
    }
    .await;
    let mounts = process.mount_points();
    foreground::stop(&mut signals, outcome, &mounts, process.stop()).await
}

/// Each segment of a log is an open file: the soft limit goes up to the hard one.
fn raise_open_files() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls only read or write the structure given.
    let raised = unsafe {
        libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) == 0 && {
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &limit) == 0
        }
    };
    if !raised {
        tracing::warn!("cannot raise the open file limit: {}", std::io::Error::last_os_error());
    }
}
