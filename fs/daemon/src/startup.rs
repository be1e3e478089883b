//! The steps before anything is served: check the options and directories, lock them, and format a new cluster.

use crate::keys::sealing;
use crate::member::{self, Candidate, NetworkOptions};
use crate::{backends, etcd, format, gateway, monitor, mount, storage, store};
use anyhow::{Context, bail, ensure};
use holdfast_fs_fuse::MountOptions;
use holdfast_meta_server::{External, superblock};
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::{self, RealDisk};
use holdfast_objstore_host::layout::{self, Backends, Layout};
use holdfast_objstore_host::{credentials, devices, lock, metas, osd, room, silent};
use holdfast_objstore_proto::Code;
use holdfast_objstore_rpc::seal::SealingKey;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The flags of `holdfast up`.
pub struct Options {
    pub dirs: Vec<PathBuf>,
    pub meta: Vec<PathBuf>,
    pub osds: Option<u16>,
    pub code: Option<Code>,
    pub mount: Option<PathBuf>,
    pub bucket: String,
    pub options: Vec<String>,
    pub s3: Option<SocketAddr>,
    pub gateway: gateway::Options,
    pub memory: u64,
    pub capacity: Option<u64>,
    pub accept_stale: bool,
    pub metrics: Option<SocketAddr>,
    /// `None` without `--listen`.
    pub network: Option<NetworkOptions>,
    pub store: store::Options,
    pub etcd: etcd::Options,
    pub limits: crate::outage::Limits,
}

/// Everything a start needs, checked.
pub struct Prepared {
    pub layout: Layout,
    pub mount: Option<MountOptions>,
    pub(crate) s3: Option<gateway::Plan>,
    pub metrics: Option<TcpListener>,
    pub store: Option<store::Plan>,
    etcd: Option<etcd::Plan>,
    candidate: Option<Candidate>,
}

/// Directories that are locked and ready to be opened.
pub struct Claimed {
    pub(crate) locks: Arc<lock::Locks>,
    pub(crate) keys: credentials::Credentials,
    pub(crate) sealing: Option<SealingKey>,
    pub(crate) member: Option<member::Plan>,
    pub(crate) external_log: Option<External>,
}

/// Checks everything that can be refused. Writes nothing, except that it creates the access log.
pub fn prepare(args: &Options, disk: &RealDisk) -> anyhow::Result<Prepared> {
    store::check_flags(args)?;
    let mount = args.mount.as_ref().map(|point| mount::options(&args.options, point)).transpose()?;
    mount.iter().try_for_each(|options| mount::check_timeout(options, args.limits.timeout))?;
    let mut random = [0; 16];
    real::random_bytes(&mut random);
    let random = u128::from_le_bytes(random);
    silent::pass_by(disk, if args.meta.is_empty() { &args.dirs } else { &args.meta });
    let joins = args.network.as_ref().is_some_and(|network| !network.join.is_empty());
    // The cluster supplies the code of a node that joins.
    let code = args.code.filter(|_| !joins);
    let mut layout = match devices::meta_dirs(disk, &args.dirs, &args.meta)? {
        Some(metas) => {
            // Before its devices are found in use.
            metas.iter().try_for_each(|dir| refuse_held(disk, dir))?;
            devices::examine(disk, &args.dirs, metas, code, random)?
        }
        None => layout::examine(disk, &args.dirs, args.osds, code, random)?,
    };
    layout.dirs.iter().filter(|d| !layout.is_foreign(disk, d)).try_for_each(|dir| refuse_held(disk, dir))?;
    let is_new = |index: &usize| layout.fresh || layout.new_metas.contains(index);
    (0..layout.dirs.len()).filter(is_new).try_for_each(|index| holdfast_objstore_host::pattern::refuse(&layout.dirs[index]))?;
    let etcd = args.etcd.client()?;
    let prefix = etcd.as_ref().map(|etcd| etcd.address.prefix.clone());
    backends::settle(&mut layout, Backends { etcd: prefix, store: args.store.location.as_ref().map(ToString::to_string) })?;
    let store = store::Plan::open(&args.store, None, args.memory, args.limits)?;
    if layout.fresh && store.is_some() {
        layout.assign_osd_ids(&[]);
    }
    let etcd = etcd.map(|etcd| etcd::Plan::examine(etcd, args, &mut layout, store.as_ref(), disk)).transpose()?;
    let recovered = etcd.as_ref().and_then(|plan| plan.recovered.as_ref());
    let candidate = Candidate::examine(args, &mut layout, recovered.and_then(|secrets| secrets.node.clone()), disk)?;
    store.iter().try_for_each(|store| store.check(&layout, joins))?;
    storage::refuse(&mut layout, disk)?;
    ensure!(
        layout.passed.is_none() || args.accept_stale,
        "{} is stale: its OSDs belong to newer metadata. Bring back the newer directory, or start with --accept-stale, which \
         loses all later changes; nothing was changed",
        layout.home().display()
    );
    layout.capacity = args.capacity;
    room::check_capacity(&layout, disk)?;
    if layout.fresh {
        room::refuse_small(&layout, disk)?;
    }
    if let Some(m) = &mount {
        holdfast_fs_fuse::check_mountpoint(m)?;
        keep_apart(&m.mountpoint.canonicalize().context("cannot resolve the mount point")?, &layout, disk)?;
        if layout.fresh && !joins && recovered.is_none() && args.bucket.as_bytes() != holdfast_fs_node::HOME {
            bail!(
                "there is no bucket {} to mount in a new cluster; start without --bucket and create it with `holdfast fs create`",
                args.bucket
            );
        }
    }
    let metrics = monitor::bind(args.metrics)?;
    let s3 = args.s3.map(|address| gateway::Plan::new(address, &args.gateway, args.mount.as_deref())).transpose()?;
    Ok(Prepared { layout, mount, s3, store, etcd, metrics, candidate })
}

/// Asks the cluster to admit a new node, if this is one. Writes nothing, so it may be interrupted or refused.
pub async fn join(prepared: &mut Prepared) -> anyhow::Result<()> {
    match &mut prepared.candidate {
        Some(candidate) => candidate.join(&mut prepared.layout).await,
        None => Ok(()),
    }
}

fn refuse_held(disk: &RealDisk, dir: &Path) -> anyhow::Result<()> {
    ensure!(!disk.exists(dir) || !lock::is_held(dir), "{} is in use by a running holdfast process; stop it first", dir.display());
    Ok(())
}

/// A mount over a data folder, or within one, would hide what it is made of. `point` is canonical.
pub(crate) fn keep_apart(point: &std::path::Path, layout: &Layout, disk: &RealDisk) -> anyhow::Result<()> {
    let real = |p: &std::path::Path| std::fs::canonicalize(p).unwrap_or_else(|_| p.to_path_buf());
    for dir in layout.dirs.iter().filter(|d| disk.silent(d).is_none()).map(|d| real(d)) {
        if dir.starts_with(point) || point.starts_with(&dir) {
            bail!(
                "the mount point {} and the data directory {} overlap; choose another mount point; nothing was changed",
                point.display(),
                dir.display()
            );
        }
    }
    Ok(())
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
            tracing::error!("{} is on a read-only or failed filesystem; its OSDs are unavailable until it is writable", dir.display());
            continue;
        }
        if layout.fresh || layout::is_in_use(disk, dir) {
            locks.take(dir)?;
        }
    }
    Ok(locks)
}

/// Locks the directories, then formats a new cluster or finishes interrupted changes.
pub fn claim(prepared: &mut Prepared, disk: &RealDisk) -> anyhow::Result<Claimed> {
    let (layout, candidate) = (&mut prepared.layout, prepared.candidate.take());
    let locks = lock_all(layout, disk)?;
    if layout.passed.is_some() {
        // The log of this folder may be whole and tell of no doubt.
        superblock::write_to_raise(disk, &layout.meta_dir(), layout.cluster.to_be_bytes(), true)?;
        layout.supersede();
    }
    metas::take_in(layout, disk, &locks)?;
    let etcd = prepared.etcd.take();
    etcd.iter().try_for_each(|plan| plan.claim(layout, disk))?;
    let first = layout.fresh;
    if first {
        // Another process may have formatted them since they were examined.
        layout.dirs.iter().try_for_each(|dir| {
            ensure!(
                !disk.exists(&dir.join(layout::FILE)),
                "{} has just been formatted by another process; nothing was changed",
                dir.display()
            );
            Ok(())
        })?;
        prepared.store.iter_mut().try_for_each(|store| store.claim(layout.cluster))?;
        let recovered = etcd.as_ref().and_then(|plan| plan.recovered.as_ref());
        let keys =
            candidate.as_ref().and_then(Candidate::keys).or(recovered.map(|secrets| secrets.keys.clone())).unwrap_or_else(format::new_keys);
        format::format(layout, disk, &keys, |layout| {
            recovered.and_then(|secrets| secrets.sealing.as_ref()).map_or(Ok(()), |key| sealing::store(layout, disk, key))?;
            candidate.as_ref().map_or(Ok(()), |node| node.write_files(layout, disk, &keys))
        })?;
    }
    let ours = |dir: &&Path| matches!(layout::read(disk, dir), Ok(Some(_))) && !layout.is_foreign(disk, dir);
    let known: Vec<&Path> = layout.dirs.iter().map(PathBuf::as_path).filter(ours).collect();
    let keys = credentials::find(disk, &layout.credentials(), &known)?;
    credentials::spread(disk, &layout.credentials(), &known)?;
    credentials::warn_if_shared(&layout.credentials());
    if !first {
        layout.mend(disk)?;
        // Folders may have moved since.
        layout.renew(disk)?;
        osd::finish_forming(layout, disk)?;
    }
    let sealing = if layout.member.is_none() { sealing::recover(layout, disk, etcd.as_ref())? } else { None };
    let member = candidate.map(|node| node.into_plan(layout, disk, &keys)).transpose()?;
    let external_log = etcd.map(|plan| plan.finish(layout, &keys, sealing.clone(), member.as_ref())).transpose()?;
    let sealing = member.as_ref().map(|plan| plan.file.sealing.clone()).or(sealing);
    Ok(Claimed { locks, keys, sealing, member, external_log })
}
