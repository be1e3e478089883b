//! `holdfast up`: looks at everything, then locks, formats or recovers, serves until a signal, and ends in order.
//!
//! What always holds: nothing is written before everything that can be refused has been looked at.

use crate::args::Up;
use crate::layout::{self, Layout};
use crate::roles::data::Loss;
use crate::roles::{control, data, format, gateway, room, storage};
use crate::signals::Signals;
use crate::{admin, credentials, devices, lock, metas, notify, silent};
use anyhow::{Context, bail, ensure};
use holdfast_fs_fuse::MountOptions;
use holdfast_meta_server::superblock;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::{self, RealDisk};
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Set in the environment of a start that follows one that had to give up the metadata's state: there is no third.
const AGAIN: &str = "HOLDFAST_STARTED_AGAIN";

/// Between two looks whether an OSD hangs.
const LOOK_EVERY: std::time::Duration = std::time::Duration::from_secs(1);

/// Everything a start needs, checked.
struct Prepared {
    layout: Layout,
    mount: Option<MountOptions>,
    s3: Option<TcpListener>,
}

pub fn run(args: Up) -> anyhow::Result<()> {
    raise_open_files();
    let disk = RealDisk::new();
    let mut p = prepare(&args, &disk)?;
    let home = p.layout.home().to_path_buf();
    if p.layout.fresh && p.layout.places.iter().any(|o| o.device.is_some()) {
        devices::ask(&p.layout, args.format_devices)?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // From here on things are written: a folder must not be left half formatted.
    let signals = runtime.block_on(async { Signals::take() })?;
    let locks = lock_all(&p.layout, &disk)?;
    if p.layout.passed.is_some() {
        // The log of this folder may be whole and tell of no doubt.
        superblock::write_to_raise(&disk, &p.layout.meta_dir(), p.layout.cluster.to_be_bytes(), true)?;
        p.layout.supersede();
    }
    metas::take_in(&mut p.layout, &disk, &locks)?;
    let first = p.layout.fresh;
    if first {
        format::format(&mut p.layout, &disk)?;
    }
    let ours = |dir: &&Path| matches!(layout::read(&disk, dir), Ok(Some(_))) && !p.layout.is_foreign(&disk, dir);
    let known: Vec<&Path> = p.layout.dirs.iter().map(PathBuf::as_path).filter(ours).collect();
    let keys = credentials::find(&disk, &p.layout.credentials(), &known)?;
    credentials::spread(&disk, &p.layout.credentials(), &known)?;
    credentials::warn_if_shared(&p.layout.credentials());
    if first {
        say(&format!("credentials: {} (profile default)", p.layout.credentials().display()));
    } else {
        p.layout.mend(&disk)?;
        // Folders may have moved since.
        p.layout.renew(&disk)?;
        storage::finish_forming(&p.layout, &disk)?;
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

fn prepare(args: &Up, disk: &RealDisk) -> anyhow::Result<Prepared> {
    let mount = args.mount.as_ref().map(|point| mount_options(args, point)).transpose()?;
    let mut random = [0; 16];
    real::random_bytes(&mut random);
    let random = u128::from_le_bytes(random);
    silent::pass_by(disk, if args.meta.is_empty() { &args.dirs } else { &args.meta });
    let mut layout = match devices::meta_dirs(disk, &args.dirs, &args.meta)? {
        Some(metas) => {
            // Before its devices are found in use.
            metas.iter().try_for_each(|dir| refuse_held(disk, dir))?;
            devices::examine(disk, &args.dirs, metas, args.code, random)?
        }
        None => layout::examine(disk, &args.dirs, args.osds, args.code, random)?,
    };
    layout.dirs.iter().filter(|d| !layout.is_foreign(disk, d)).try_for_each(|dir| refuse_held(disk, dir))?;
    storage::refuse(&mut layout, disk)?;
    ensure!(
        layout.passed.is_none() || args.accept_stale,
        "{} is from before: its OSDs belong to newer metadata. Bring that folder back, or start with --accept-stale, which loses whatever came after this one; nothing was changed",
        layout.home().display()
    );
    layout.capacity = args.capacity;
    room::check_capacity(&layout, disk)?;
    if layout.fresh {
        room::refuse_small(&layout, disk)?;
    }
    if let Some(m) = &mount {
        holdfast_fs_fuse::check_mountpoint(m)?;
        keep_apart(&m.mountpoint, &layout, disk)?;
        if layout.fresh && args.bucket.as_bytes() != data::HOME {
            bail!(
                "there is no bucket {} to mount in a cluster that is new; start without --bucket and make it with `holdfast fs create`",
                args.bucket
            );
        }
    }
    let s3 = args.s3.map(|a| TcpListener::bind(a).with_context(|| format!("cannot serve S3 on {a}"))).transpose()?;
    Ok(Prepared { layout, mount, s3 })
}

fn refuse_held(disk: &RealDisk, dir: &Path) -> anyhow::Result<()> {
    ensure!(!disk.exists(dir) || !lock::is_held(dir), "{} is in use by a running holdfast process; stop that one first", dir.display());
    Ok(())
}

/// A mount over a data folder, or within one, would hide what it is made of.
fn keep_apart(point: &std::path::Path, layout: &Layout, disk: &RealDisk) -> anyhow::Result<()> {
    let real = |p: &std::path::Path| std::fs::canonicalize(p).unwrap_or_else(|_| p.to_path_buf());
    let point = real(point);
    for dir in layout.dirs.iter().filter(|d| disk.silent(d).is_none()).map(|d| real(d)) {
        if dir.starts_with(&point) || point.starts_with(&dir) {
            bail!(
                "the mount point {} and the data folder {} lie one in the other; choose another mount point, nothing was changed",
                point.display(),
                dir.display()
            );
        }
    }
    Ok(())
}

fn mount_options(args: &Up, point: &std::path::Path) -> anyhow::Result<MountOptions> {
    let mut o = holdfast_fs_fuse::parse_options(&args.options.join(",")).map_err(anyhow::Error::msg)?;
    o.mountpoint = std::path::absolute(point)?;
    Ok(o)
}

fn lock_all(layout: &Layout, disk: &dyn Disk) -> anyhow::Result<Arc<lock::Locks>> {
    let locks = Arc::new(lock::Locks::default());
    // A folder that is out of the cluster is let go of, as when that happened: its filesystem may be unmounted, or another cluster may have it.
    for (_, dir) in layout.dirs.iter().enumerate().filter(|(index, dir)| !layout.is_idle(*index) && !layout.is_foreign(disk, dir)) {
        if layout.fresh && !disk.exists(dir) {
            disk.create_dir_all(dir)?;
            // What is stored is its users' own business; a folder that was there keeps its mode.
            std::fs::set_permissions(dir, std::os::unix::fs::PermissionsExt::from_mode(0o700))
                .with_context(|| format!("cannot set the mode of {}", dir.display()))?;
        }
        if !layout.fresh && disk.exists(dir) && layout::takes_no_writes(dir) {
            // A start goes on without it, if it can.
            tracing::error!("{} is on a filesystem that takes no writes: what is in it is lost until it does", dir.display());
            continue;
        }
        if layout.fresh || layout::is_in_use(disk, dir) {
            locks.take(dir)?;
        }
    }
    Ok(locks)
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
