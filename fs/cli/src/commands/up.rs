//! `holdfast up`: looks at everything, then locks, formats or recovers, serves until a signal, and ends in order.
//!
//! What always holds: nothing is written before everything that can be refused has been looked at.

use crate::args::Up;
use crate::signals::Signals;
use crate::{notify, prompt};
use anyhow::Context;
use holdfast_fs_daemon::data::Loss;
use holdfast_fs_daemon::startup::{self, Options, Prepared};
use holdfast_fs_daemon::{admin, control, data, gateway, storage};
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::{credentials, lock};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::sync::Arc;

/// Set in the environment of a start that follows one that had to give up the metadata's state: there is no third.
const AGAIN: &str = "HOLDFAST_STARTED_AGAIN";

/// Between two looks whether an OSD hangs.
const LOOK_EVERY: std::time::Duration = std::time::Duration::from_secs(1);

pub fn run(args: Up) -> anyhow::Result<()> {
    raise_open_files();
    let disk = RealDisk::new();
    let Up { format_devices, dirs, meta, osds, code, mount, bucket, options, s3, memory, capacity, accept_stale } = args;
    let args = Options { dirs, meta, osds, code, mount, bucket, options, s3, memory, capacity, accept_stale };
    let mut p = startup::prepare(&args, &disk)?;
    let home = p.layout.home().to_path_buf();
    if p.layout.fresh && p.layout.places.iter().any(|o| o.device.is_some()) {
        prompt::ask(&p.layout, format_devices)?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // From here on things are written: a folder must not be left half formatted.
    let signals = runtime.block_on(async { Signals::take() })?;
    let first = p.layout.fresh;
    let (locks, keys) = startup::claim(&mut p.layout, &disk)?;
    if first {
        say(&format!("credentials: {} (profile default)", p.layout.credentials().display()));
    }
    let ended = runtime.block_on(serve(p, signals, Arc::new(disk), locks.clone(), keys, args.memory, args.accept_stale, args.bucket));
    admin::socket::remove(&home);
    drop(locks);
    match ended {
        Err(e) if e.is::<storage::Again>() && std::env::var_os(AGAIN).is_none() => {
            tracing::error!("{e:#}");
            Err(once_again())
        }
        ended => ended,
    }
}

/// Starts the same program in this process, with nothing left of this run; returns only when that fails.
fn once_again() -> anyhow::Error {
    let mut args = std::env::args_os();
    let mut program = std::process::Command::new("/proc/self/exe");
    program.arg0(args.next().unwrap_or_default()).args(args).env(AGAIN, "1");
    anyhow::Error::from(program.exec()).context("cannot start again by itself; start holdfast again")
}

async fn serve(
    p: Prepared,
    mut signals: Signals,
    disk: Arc<RealDisk>,
    locks: Arc<lock::Locks>,
    keys: credentials::Credentials,
    memory: u64,
    accept_stale: bool,
    bucket: String,
) -> anyhow::Result<()> {
    let home = p.layout.home().to_path_buf();
    let plan = data::Plan { layout: p.layout, mount: p.mount, bucket, disk, locks, memory, accept_stale };
    let mut data = data::start(plan).await?;
    let running = data.running.clone();
    if let Some(said) = &running.rebuilt {
        say(&format!("rebuilt: {said}"));
    }
    let health = running.health().0;
    for Loss { why, .. } in running.losses() {
        say(&format!("{health}: {why}"));
    }
    let gateway = match p.s3 {
        Some(socket) => match gateway::start(socket, keys, &running).await {
            Ok(g) => Some(g),
            Err(e) => {
                data.stop().await?;
                return Err(e);
            }
        },
        None => None,
    };
    let (stop_admin, stopped) = tokio::sync::oneshot::channel::<()>();
    let listener = match admin::socket::bind(&home) {
        Ok(l) => l,
        Err(e) => {
            drain(gateway, data).await?;
            return Err(e).with_context(|| format!("cannot make the admin socket in {}", home.display()));
        }
    };
    let by_name = admin::socket::bind_by_name(running.layout.cluster);
    let by_name = by_name.inspect_err(|e| tracing::warn!("the cluster is not reached by its id if {} is lost: {e}", home.display())).ok();
    let control = Arc::new(control::Cluster::new(running.clone(), gateway.as_ref().map(|g| g.address)));
    let admin = tokio::spawn(admin::server::serve(listener, by_name, control, async move {
        let _ = stopped.await;
    }));
    // Here, where no disk call holds it up.
    let looked = running.clone();
    let looking = tokio::spawn(async move {
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            looked.osds.look();
        }
    });
    if let Some(g) = &gateway {
        say(&format!("s3: http://{}", g.address));
    }
    if let Some(m) = &running.mount {
        say(&format!("mount: {} ({})", m.point.display(), m.transport));
    }
    say("ready");
    notify::send("READY=1");
    let mut over = tokio::select! {
        () = signals.any() => None,
        end = data.ended() => Some(end),
    };
    if matches!(over, Some(data::End::Unmounted)) {
        over = None;
        if gateway.is_some() {
            tracing::warn!("the mount was taken away from outside; S3 is served until a signal");
            signals.any().await;
        }
    }
    let why = over.map(|end| match end {
        data::End::Failed(why) => why,
        data::End::Unmounted => unreachable!("handled above"),
    });
    notify::send("STOPPING=1");
    match &why {
        None => tracing::info!("stopping: draining what is in flight"),
        Some(why) => tracing::error!("stopping: {why}"),
    }
    let drained = tokio::select! {
        d = drain(gateway, data) => d,
        () = signals.interrupt() => end_at_once(running.mount.as_ref().map(|m| m.point.as_path())),
    };
    drop(stop_admin);
    admin.abort();
    looking.abort();
    drained?;
    why.map_or(Ok(()), |w| Err(anyhow::anyhow!(w)))
}

/// The doors first, then what they write to.
async fn drain(gateway: Option<gateway::Gateway>, data: data::Data) -> anyhow::Result<()> {
    if let Some(g) = gateway {
        g.stop().await?;
    }
    data.stop().await
}

/// Whoever interrupts twice does not want to wait: threads that still drain are left behind.
fn end_at_once(mount: Option<&std::path::Path>) -> ! {
    eprintln!("holdfast: interrupted again before everything was drained; what was not acknowledged as durable may be lost");
    if let Some(point) = mount.and_then(|m| std::ffi::CString::new(m.as_os_str().as_encoded_bytes()).ok()) {
        // SAFETY: a plain call on a string that lives for the call. Nobody serves the mount any more: it goes out of the tree.
        unsafe { libc::umount2(point.as_ptr(), libc::MNT_DETACH) };
    }
    std::process::exit(1)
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
        tracing::warn!("the limit of open files stays where it is: {}", std::io::Error::last_os_error());
    }
}

/// A line for whoever started the process; scripts wait for `ready`.
fn say(line: &str) {
    let mut out = std::io::stdout().lock();
    // Nobody may be reading.
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}
