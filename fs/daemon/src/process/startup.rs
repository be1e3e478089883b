//! The steps before anything is served: check the options and directories, lock them, and format a new cluster.

use crate::frontends::mount::keep_apart;
use crate::node::member::Candidate;
use crate::settings::{NetworkOptions, Options};
use crate::storage::device_identity::Homeless;
use crate::storage::encryption::Encryption;
use crate::storage::ownership::{self, Needs, ReturnToOwner};
use crate::storage::rotation::KeyFile;
use crate::storage::service_record::{Paths, Record};
use crate::storage::{self, backends, etcd, files, format, migrate, sealing, store};
use anyhow::{bail, ensure};
use holdfast_fs_fuse::MountOptions;
use holdfast_meta_server::superblock;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_host::layout::{self, Backends, Layout};
use holdfast_objstore_host::{credentials, devices, lock, metas, room, silent, unmounted};
use holdfast_objstore_proto::meta::Owner;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A node on block devices that has lost all of its directories. Writes nothing.
pub fn homeless<'a>(args: &'a Options, encryption: &Arc<Encryption>) -> Option<(Homeless, &'a NetworkOptions)> {
    let network = args.network.as_ref()?;
    Some((Homeless::find(encryption.disk(), &args.dirs, &args.meta)?, network))
}

/// Unlocks the encrypted directories, or refuses a wrong or missing key. Writes nothing.
pub fn unlock(args: &Options, encryption: &Arc<Encryption>, disk: &RealDisk) -> anyhow::Result<()> {
    let backups = args.backups.as_ref().map(|backups| backups.dir.as_path());
    encryption.unlock_with_backups(disk, &[&args.meta[..], &args.dirs[..]].concat(), backups).map(drop)
}

/// Refuses a service whose database is in a `--meta` directory that is not mounted. A startup would rebuild it elsewhere for good.
/// Call it before [`examine`], so that a disk that arrives in between is not taken for a lost one. Writes nothing.
pub fn require_database_disk(record: &Record, args: &Options, encryption: &Arc<Encryption>) -> anyhow::Result<()> {
    let metas = Paths::new(&args.meta, None).directories;
    let absent = Vec::from_iter(metas.iter().filter_map(|dir| Some((dir, record.absent_disks(std::slice::from_ref(dir))?))));
    if absent.is_empty() {
        return Ok(());
    }

    let read = |disk: &RealDisk, dir: &Path| layout::read(disk, dir).ok().flatten();
    let (dirs, files): (Vec<_>, Vec<_>) = silent::ask(&encryption.disk(), &Paths::of(args).directories, silent::PATIENCE, read)
        .into_iter()
        .filter(|(_, file)| file.is_some())
        .unzip();
    // A directory that has its cluster file has arrived, or was moved below the mount point on purpose.
    let home = layout::newest(&files).and_then(|file| file.dirs.get(file.home).cloned()).filter(|home| !dirs.contains(home));
    let Some((home, finding)) = absent.iter().find(|(dir, _)| home.as_ref() == Some(*dir)) else { return Ok(()) };

    bail!(
        "{finding}, and {} has the metadata database. This service starts once that disk is mounted. If it is lost for good, run `rm {}` \
         while the other disks are mounted, to rebuild the database on one of them; nothing was changed",
        home.display(),
        shell_word(&record.file)
    )
}

/// See [`ownership::enter`].
pub fn enter_as_owner(args: &Options, layout: &Layout, disk: &RealDisk, may_mount: bool) -> anyhow::Result<Option<ReturnToOwner>> {
    let is_usable = |dir: &&Path| layout::is_in_use(disk, dir) && !layout.is_foreign(disk, dir);
    let dirs = Vec::from_iter(layout.dirs.iter().map(PathBuf::as_path).filter(is_usable));
    let named = Vec::from_iter(
        args.meta.iter().chain(&args.dirs).filter_map(|dir| layout::absolute(dir).ok()).filter(|dir| disk.silent(dir).is_none()),
    );

    let others = Vec::from_iter(args.cache.iter().map(|cache| &cache.dir).chain(args.backups.iter().map(|backups| &backups.dir)));
    let is_roots = |dir: &PathBuf| dir.ancestors().find_map(|part| part.symlink_metadata().ok()).is_some_and(|found| found.uid() == 0);
    let needs = || if may_mount || others.iter().copied().any(is_roots) { Needs::Root } else { Needs::Nothing };
    let owner = ownership::enter(layout, &named, &dirs, needs)?;

    if let Some(owner) = &owner {
        others.into_iter().chain(&args.gateway.access_log).try_for_each(|path| owner.refuse_links_to(path))?;
    }
    Ok(owner)
}

/// Refuses files that root has read before it became the owner of the directories, and that the process reads again every second.
pub fn check_watched_files(args: &Options) -> anyhow::Result<()> {
    let tls = args.gateway.tls.iter().flat_map(|(certificate, key)| [("--tls-cert", certificate), ("--tls-key", key)]);

    for (flag, file) in tls.chain(args.gateway.oidc_file.iter().map(|file| ("--oidc-file", file))).filter(|_| args.s3.is_some()) {
        let is_denied = file.is_file() && File::open(file).is_err() || file.try_exists().is_err();
        let (uid, file) = (crate::owner().uid, file.display());
        ensure!(!is_denied, "user {uid}, who owns the data directories, cannot read {flag} {file}; let that user read it");
    }
    Ok(())
}

/// Like [`examine`]. A service also refuses any cluster but its own, and names its missing disks in other refusals.
pub fn examine_as_service(
    record: Option<&Record>,
    args: &Options,
    mount: Option<&MountOptions>,
    encryption: &Arc<Encryption>,
    disk: &RealDisk,
) -> anyhow::Result<(Layout, Option<store::Plan>, Option<etcd::Plan>, Option<Candidate>)> {
    let examined = examine(args, mount, encryption, disk);
    let Some(record) = record else { return examined };

    let found = examined.map_err(|error| match record.absent_disks(&Paths::of(args).directories) {
        Some(absent) => error.context(absent),
        None => error,
    })?;
    let (layout, _, etcd, _) = &found;
    if etcd.as_ref().is_none_or(|plan| plan.recovered.is_none()) {
        record.require_own_cluster(args, layout)?;
    }
    Ok(found)
}

/// Checks the directories and the backends against the flags. Writes nothing.
pub fn examine(
    args: &Options,
    mount: Option<&MountOptions>,
    encryption: &Arc<Encryption>,
    disk: &RealDisk,
) -> anyhow::Result<(Layout, Option<store::Plan>, Option<etcd::Plan>, Option<Candidate>)> {
    let random = storage::random_u128();
    silent::pass_by(disk, if args.meta.is_empty() { &args.dirs } else { &args.meta });
    refuse_foreign_owner(if args.meta.is_empty() { &args.dirs } else { &args.meta }, disk)?;
    unlock(args, encryption, disk)?;

    let joins = args.network.as_ref().is_some_and(|network| !network.join.is_empty());
    // The cluster supplies the code of a node that joins.
    let code = args.code.filter(|_| !joins);

    let has_separate_home = layout::has_separate_home(disk, &args.dirs, &args.meta);
    let metas = if has_separate_home { None } else { devices::meta_dirs(disk, &args.dirs, &args.meta)? };
    let mut layout = match metas {
        None if has_separate_home => {
            silent::pass_by(disk, &args.dirs);
            refuse_foreign_owner(&args.dirs, disk)?;
            layout::examine_with_home(disk, &args.dirs, &args.meta, code, random)?
        }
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
    layout.dirs.iter().filter(|dir| disk.silent(dir).is_none()).try_for_each(|dir| ownership::refuse_roots_files(dir))?;
    encryption.check_layout(&layout)?;
    migrate::refuse_startup(&layout)?;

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
        layout.passed.is_none() || args.accept_stale || !layout.is_replicated(),
        "{} is stale: its OSDs belong to newer metadata. Bring back the newer directory, or move this one's contents away and {}; nothing was changed",
        layout.home().display(),
        storage::lost_replica::RESTART
    );
    ensure!(
        layout.passed.is_none() || args.accept_stale,
        "{} is stale: its OSDs belong to newer metadata. Bring back the newer directory, or start with --accept-stale, which \
         loses all later changes; nothing was changed",
        layout.home().display()
    );

    layout.capacity = args.capacity;
    layout.automatic_code = args.code.is_none() && (layout.fresh || layout.automatic_code);
    room::check_capacity(&layout, disk)?;
    if layout.fresh {
        room::refuse_small(&layout, disk)?;
    }

    if let Some(m) = mount {
        keep_apart(&holdfast_fs_fuse::check_mountpoint(m)?, &layout, disk)?;
        let is_created = args.new_buckets.names.contains(&args.bucket) && args.new_buckets.nodes.unwrap_or(1) == 1;
        if layout.fresh && !joins && recovered.is_none() && args.bucket.as_bytes() != holdfast_fs_node::HOME && !is_created {
            bail!(
                "there is no bucket {} to mount in a new cluster; start without --bucket and create it with `holdfast bucket create`",
                args.bucket
            );
        }
    }
    Ok((layout, store, etcd, candidate))
}

/// A warning for each directory of a new node whose disk does not seem to be mounted. Blocks.
pub fn unmounted_disks(args: &Options) -> Vec<String> {
    let (osds, others) = (Paths::new(&args.dirs, None).directories, Paths::new(&args.meta, None).directories);
    unmounted::doubts(&osds, &[others, Paths::of(args).others].concat())
}

/// Refuses a key file that must not be installed in what [`examine`] has found. Writes nothing. Blocks.
pub fn check_key_file(
    key_file: Option<&KeyFile>,
    layout: &Layout,
    etcd: Option<&etcd::Plan>,
    candidate: Option<&Candidate>,
    disk: &RealDisk,
) -> anyhow::Result<()> {
    let Some(key_file) = key_file else { return Ok(()) };
    if let Some(cluster) = candidate.and_then(Candidate::cluster_to_join) {
        return key_file.check_cluster(cluster);
    }

    let admitted = candidate.and_then(Candidate::sealing_keys);
    let is_founding = layout.fresh && admitted.is_none() && etcd.is_none_or(|plan| plan.recovered.is_none());
    ensure!(!is_founding, "--rotate-to is for an existing cluster, and {} is empty; nothing was changed", layout.home().display());
    key_file.check_cluster(layout.cluster)?;

    let installed = match admitted {
        Some(keys) => Some(keys),
        None if layout.member.is_some() => Some(files::load_identity(layout, disk)?.sealing),
        None => sealing::find(layout, disk, etcd)?,
    };
    key_file.is_new(installed.as_ref()).map(drop)
}

/// Refuses if this user may write to none of the directories. A cluster can start without some of them.
fn refuse_foreign_owner(dirs: &[PathBuf], disk: &RealDisk) -> anyhow::Result<()> {
    let refusals: Option<Vec<String>> = dirs.iter().map(|dir| disk.silent(dir).is_none().then(|| lacks_permission(dir))?).collect();
    refusals.and_then(|refusals| refusals.into_iter().next()).map_or(Ok(()), |refusal| bail!("{refusal}"))
}

/// Why this user cannot create files in `dir`, or cannot create `dir`, with the remedy.
fn lacks_permission(dir: &Path) -> Option<String> {
    let dir = std::path::absolute(dir).ok()?;
    let (existing, found) = dir.ancestors().find_map(|ancestor| Some((ancestor, std::fs::metadata(ancestor).ok()?)))?;
    let name = std::ffi::CString::new(existing.as_os_str().as_encoded_bytes()).ok()?;
    // SAFETY: the name is a C string that outlives the call.
    let is_denied = unsafe { libc::faccessat(libc::AT_FDCWD, name.as_ptr(), libc::W_OK | libc::X_OK, libc::AT_EACCESS) } != 0
        && std::io::Error::last_os_error().raw_os_error() == Some(libc::EACCES);
    let (Owner { uid, gid }, shown) = (crate::owner(), dir.display());
    let word = shell_word(&dir);
    let remedy = match existing == dir {
        true if found.uid() == uid => format!("run `chmod u+rwx {word}`"),
        // Another user's process may be running there, and would lose its files to a change of owner.
        true if !std::fs::read_dir(&dir).is_ok_and(|names| names.flatten().all(|entry| entry.file_name() != layout::FILE)) => {
            "run this command with sudo, or as that user".into()
        }
        true => format!("run `chown -R {uid}:{gid} {word}` as root; for a container, run it on the volume's directory on the host"),
        false => format!("create {shown} as root, and run `chown {uid}:{gid} {word}`"),
    };
    (is_denied && found.is_dir()).then(|| {
        let (existing, owner) = (existing.display(), found.uid());
        format!("Permission denied: Holdfast runs as user {uid} and cannot write to {existing}, which belongs to user {owner}; {remedy}")
    })
}

fn refuse_held(disk: &RealDisk, dir: &Path) -> anyhow::Result<()> {
    ensure!(!disk.exists(dir) || !lock::is_held(dir), "{} is in use by a running holdfast process; stop it first", dir.display());
    Ok(())
}

fn lock_all(layout: &Layout, disk: &dyn Disk) -> anyhow::Result<Arc<lock::Locks>> {
    let locks = Arc::new(lock::Locks::default());
    // A folder that is out of the cluster is let go of, as when that happened: its filesystem may be unmounted, or another cluster may have it.
    for (_, dir) in layout.dirs.iter().enumerate().filter(|(index, dir)| !layout.is_idle(*index) && !layout.is_foreign(disk, dir)) {
        if layout.fresh {
            disk.create_data_dir(dir)?;
            ownership::unmark(dir);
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

/// Locks the directories, and records which of them have the metadata from now on.
pub fn lock(layout: &mut Layout, disk: &RealDisk) -> anyhow::Result<Arc<lock::Locks>> {
    let locks = lock_all(layout, disk)?;
    if layout.passed.is_some() {
        // The log of this folder may be whole and tell of no doubt.
        superblock::write_to_raise(disk, &layout.meta_dir(), layout.cluster.to_be_bytes(), true)?;
        layout.supersede();
    }
    metas::take_in(layout, disk, &locks)?;
    Ok(locks)
}

/// Formats new directories. A joining or recovered node brings its keys.
pub fn create(
    layout: &mut Layout,
    store: Option<&mut store::Plan>,
    recovered: Option<&etcd::Secrets>,
    candidate: Option<&Candidate>,
    preset: Option<credentials::Credentials>,
    disk: &RealDisk,
) -> anyhow::Result<()> {
    // Another process may have formatted them since they were examined.
    layout.dirs.iter().try_for_each(|dir| {
        ensure!(!disk.exists(&dir.join(layout::FILE)), "{} has just been formatted by another process; nothing was changed", dir.display());
        Ok(())
    })?;
    store.into_iter().try_for_each(|store| store.claim(layout.cluster))?;
    let keys =
        candidate.and_then(Candidate::keys).or(recovered.map(|secrets| secrets.keys.clone())).or(preset).unwrap_or_else(format::new_keys);
    format::format(layout, disk, &keys, |layout| {
        recovered.and_then(|secrets| secrets.sealing.as_ref()).map_or(Ok(()), |key| sealing::store(layout, disk, key))?;
        candidate.map_or(Ok(()), |node| node.write_files(layout, disk, &keys))
    })
}

/// Finds the root S3 keys, and restores their missing copies.
pub fn load_credentials(layout: &Layout, disk: &RealDisk) -> anyhow::Result<credentials::Credentials> {
    let ours = |dir: &&Path| matches!(layout::read(disk, dir), Ok(Some(_))) && !layout.is_foreign(disk, dir);
    let known: Vec<&Path> = layout.dirs.iter().map(PathBuf::as_path).filter(ours).collect();
    let keys = credentials::find(disk, &layout.credentials(), &known)?;
    credentials::spread(disk, &layout.credentials(), &known)?;
    credentials::warn_if_shared(&layout.credentials());
    Ok(keys)
}

/// What the first startup has created. The code of a networked cluster does not follow from one node's OSDs.
pub fn layout_line(layout: &Layout) -> String {
    let directories = layout.dirs.iter().map(|dir| dir.display().to_string()).collect::<Vec<_>>().join(", ");
    let osds = if layout.osds.len() == 1 { "1 OSD".into() } else { format!("{} OSDs", layout.osds.len()) };
    let code = if layout.member.is_none() { format!(" with code {}", layout.code) } else { String::new() };
    match &layout.backends.store {
        Some(store) => format!("layout: data in {store}, local files in {directories}"),
        None if layout.is_on_devices() => format!("layout: {osds}{code} on block devices, metadata in {directories}"),
        None => format!("layout: {osds}{code} in {directories}"),
    }
}
