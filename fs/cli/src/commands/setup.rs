//! `holdfast init` and `holdfast join`: a host's first startup, and the files that its service needs afterwards.
//!
//! The files are written last, and no existing one is replaced. They never allow a founding, a join or a format, so a host that
//! has lost its disks waits for its operator. An interrupted command can be repeated.

pub mod account;
mod first_startup;
pub mod record;
pub mod sandbox;

use crate::args::service::{ARGUMENTS_FILE, Unit, clusters_in};
use crate::args::{NODE_CONFIG, Up, UsageError, parse_config, with_config};
use crate::prompt::Asking;
use account::Account;
use anyhow::{Context, bail, ensure};
use holdfast_fs_daemon::node::read_any_token;
use holdfast_fs_daemon::process;
use holdfast_fs_daemon::settings::{AfterLoss, DiskKeyOptions, Options};
use holdfast_fs_daemon::storage::ownership::trusted_path;
use holdfast_fs_daemon::storage::service_record::{Paths, Record};
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::mounts::resolved;
use holdfast_objstore_host::{layout, lock, volatile};
use nix::unistd::Uid;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

const DROP_IN: &str = "/etc/systemd/system/holdfast-node.service.d/disks.conf";
/// These apply to the first startup only. The stored `join` comes from `nodes`.
const NOT_STORED: [&str; 5] = ["init", "join", "nodes", "token-file", "format-devices"];

/// `seeds` is `None` for `init`.
pub fn run(mut args: Up, seeds: Option<Vec<String>>, arguments: &[OsString]) -> anyhow::Result<()> {
    let unit = if args.network.listen.is_some() { Unit::Node } else { Unit::Privileged };
    check_flags(&args, unit, seeds.is_some())?;
    let only_checks = args.check;
    ensure!(
        only_checks || Uid::effective().is_root(),
        "run this command with sudo, because it sets up a system service; nothing was changed"
    );

    args.network.init = seeds.is_none();
    args.network.join = seeds.clone().unwrap_or_default();
    let mut flags = Vec::from_iter(args.format_devices.then_some("--format-devices"));
    flags.extend((unit == Unit::Node && seeds.is_none()).then_some("--init"));
    let token = if seeds.is_some() { read_any_token(args.network.token_file.as_deref())? } else { None };
    let options = super::up::options(args, Asking::Never)?;
    let mut settings = stored_settings(arguments)?;
    let places = Places::of(&options)?;
    let paths = Paths::of(&options);

    let named = paths_in(&settings)?;
    let drop_in = sandbox::drop_in(&places);
    match unit {
        Unit::Node => sandbox::check_visible(&named)?,
        Unit::Privileged => refuse_configured_service()?,
    }
    check_existing_files(&settings, &drop_in, &places, seeds.is_some())?;
    refuse_absent_disks(&paths, &places)?;
    let disk_keys = options.disk_keys.clone();
    let doubts = if places.is_formed() { Vec::new() } else { process::unmounted_disks(&options) };
    let verdict = check_startup(options, &places)?;
    settings.extend(seeds.as_ref().map(|seeds| format!("join = {}\n", serde_json::json!(seeds))));
    if only_checks {
        print!("{}", settings.concat());
        doubts.iter().for_each(|doubt| eprintln!("warning: {doubt}"));
        eprintln!("{verdict}");
        return Ok(());
    }
    // A script gets the warnings from the first startup.
    if crate::prompt::is_interactive() {
        crate::prompt::ask_despite(&doubts, "set up this host")?;
    }

    // The service must be able to read the new files, and to pass through the new directories.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    let account = (unit == Unit::Node).then(|| Account::of_service(places.has_devices)).transpose()?;
    prepare_directories(account.as_ref(), &places, &disk_keys)?;
    // The startup is too short for a backup.
    let without_backups = String::from_iter(settings.iter().filter(|line| !line.starts_with("meta-backup-")).cloned());
    first_startup::run(account.as_ref(), &without_backups, &flags, token.map(|(token, _)| token.encode()))?;

    // The last file makes the unit startable.
    let cluster = clusters_in(&paths.directories).pop().map(|(_, cluster)| cluster);
    Record::packaged().write(cluster, &paths)?;
    let text = format!("# The settings of the unit {}. Every flag of holdfast-up(1) is a setting.\n{}", unit.name(), settings.concat());
    match unit {
        Unit::Node => {
            write_new(Path::new(DROP_IN), &drop_in)?;
            write_new(Path::new(NODE_CONFIG), &text)?;
        }
        Unit::Privileged => {
            write_new(Path::new(NODE_CONFIG), &text)?;
            write_new(Path::new(ARGUMENTS_FILE), &format!("# The settings are in this file.\nHOLDFAST_ARGS=\"--config {NODE_CONFIG}\"\n"))?;
        }
    }
    println!("next: systemctl enable --now {}", unit.name());
    Ok(())
}

fn check_flags(args: &Up, unit: Unit, joins: bool) -> anyhow::Result<()> {
    let is_node = unit == Unit::Node;
    let refusals = [
        (is_node && args.mount.is_some(), "the unit holdfast-node cannot mount; leave out --mount, and use the unit holdfast-mount@"),
        (is_node && args.supervision.supervise, "--supervise is for a process with a mount; leave it out"),
        (args.supervision.supervise, "the unit holdfast always passes --supervise; leave it out"),
        (
            !is_node && args.supervision.after_loss != AfterLoss::Wait,
            "the unit holdfast passes its own --after-loss; leave it out, and add it to HOLDFAST_ARGS in /etc/default/holdfast afterwards",
        ),
        (args.recover || args.accept_stale, "--recover and --accept-stale are for one startup; pass them to `holdfast up`"),
        (joins && args.network.init, "`holdfast join` founds no cluster; leave out --init"),
        (!joins && (!args.network.join.is_empty() || args.network.token_file.is_some()), "to join a cluster, run `holdfast join`"),
    ];
    refusals.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, why)| Err(UsageError(why).into()))
}

/// A forgotten `--listen` must not turn the host of a node into a standalone one.
fn refuse_configured_service() -> anyhow::Result<()> {
    let has_address = |text: String| parse_config(&text).is_ok_and(|settings| settings.iter().any(|(key, _)| key == "listen"));
    let node = std::fs::read_to_string(NODE_CONFIG).is_ok_and(has_address).then_some(NODE_CONFIG);

    match node.or([ARGUMENTS_FILE, DROP_IN].into_iter().find(|file| Path::new(file).exists())) {
        Some(file) => bail!("a service is configured in {file}; edit its settings, or move that file away first; nothing was changed"),
        None => Ok(()),
    }
}

/// New directories must not be made below the mount points of the service's former disks.
fn refuse_absent_disks(paths: &Paths, places: &Places) -> anyhow::Result<()> {
    let record = Record::packaged();
    match record.absent_disks(&paths.directories).filter(|_| !places.is_formed()) {
        Some(absent) => bail!("{absent}; mount the disks, or remove {} to do without them; nothing was changed", record.file.display()),
        None => Ok(()),
    }
}

/// Without an account the service runs as root, and its startup creates the data directories.
fn prepare_directories(account: Option<&Account>, places: &Places, keys: &DiskKeyOptions) -> anyhow::Result<()> {
    let Some(account) = account else {
        let create = |dir: &PathBuf| std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()));
        return places.other.iter().chain(&places.logs).chain(&places.new_mount_point).try_for_each(create);
    };

    keys.key_file.iter().chain(&keys.old_key_file).try_for_each(|file| account.check_readable(file))?;
    places.data.iter().chain(&places.other).try_for_each(|dir| account.take_directory(dir))?;
    places.logs.iter().try_for_each(|dir| account.take_new_directory(dir))
}

/// The directories in which the node writes.
struct Places {
    data: Vec<PathBuf>,
    /// For backups and the cache.
    other: Vec<PathBuf>,
    /// The parent of the access log.
    logs: Option<PathBuf>,
    /// The mount point, if it does not exist yet.
    new_mount_point: Option<PathBuf>,
    has_devices: bool,
}

impl Places {
    fn of(options: &Options) -> anyhow::Result<Places> {
        let named = options.meta.iter().chain(&options.dirs).map(|dir| trusted_path(dir)).collect::<anyhow::Result<Vec<_>>>()?;
        let (devices, data): (Vec<_>, Vec<_>) = named.into_iter().partition(|path| path.starts_with("/dev"));

        let other = options.backups.iter().map(|backups| &backups.dir).chain(options.cache.iter().map(|cache| &cache.dir));
        let other = other.map(|dir| trusted_path(dir)).collect::<anyhow::Result<_>>()?;
        let logs = options.gateway.access_log.as_deref().map(trusted_path).transpose()?.and_then(|file| file.parent().map(PathBuf::from));

        let new_mount_point = options.mount.clone().filter(|point| point.try_exists().is_ok_and(|exists| !exists));
        let mut created = Paths::of(options).others.into_iter().chain(new_mount_point.clone());
        created.try_for_each(|path| volatile::refuse_missing_device(&path))?;
        // The directories of a member record its devices.
        Ok(Places { data, other, logs, new_mount_point, has_devices: !devices.is_empty() || options.dirs.is_empty() })
    }

    fn is_formed(&self) -> bool {
        self.data.iter().any(|dir| dir.join(layout::FILE).exists())
    }
}

/// One line for each flag that was given, with absolute paths.
fn stored_settings(arguments: &[OsString]) -> anyhow::Result<Vec<String>> {
    let all = super::check::settings(arguments)?;
    let is_stored = |line: &&str| !line.starts_with('#') && line.split_once(" = ").is_some_and(|(key, _)| !NOT_STORED.contains(&key));
    Ok(all.split_inclusive('\n').filter(is_stored).map(String::from).collect())
}

fn paths_in(settings: &[String]) -> anyhow::Result<Vec<PathBuf>> {
    let values = parse_config(&settings.concat()).map_err(anyhow::Error::msg)?.into_iter().flat_map(|(_, values)| values);
    let paths = Vec::from_iter(values.filter(|value| value.starts_with('/')));
    if let Some(path) = paths.iter().find(|path| path.contains(|c: char| c.is_control() || c == char::REPLACEMENT_CHARACTER)) {
        bail!("the path {path:?} has a character that {NODE_CONFIG} cannot hold; nothing was changed");
    }
    Ok(paths.iter().map(|path| resolved(Path::new(path))).collect())
}

/// An existing configuration must have the same settings, apart from the nodes to join.
fn check_existing_files(settings: &[String], drop_in: &str, places: &Places, joins: bool) -> anyhow::Result<()> {
    if !Path::new(NODE_CONFIG).exists() {
        let differs = std::fs::read(DROP_IN).is_ok_and(|existing| existing != drop_in.as_bytes());
        ensure!(!differs, "{DROP_IN} exists with other settings; move it away first; nothing was changed");
        return Ok(());
    }
    ensure!(
        joins || places.is_formed(),
        "{NODE_CONFIG} exists, so this host was a node. Run `holdfast join` to add it to its cluster again, or move that file away to \
         found another one; nothing was changed"
    );
    let existing = stored_settings(&with_config(["holdfast", "up", "--config", NODE_CONFIG].map(OsString::from).into())?)?;
    let [existing, wanted] = [&existing[..], settings].map(BTreeSet::from_iter);
    let keys = BTreeSet::from_iter(existing.symmetric_difference(&wanted).filter_map(|line| line.split(' ').next()));
    ensure!(
        keys.is_empty(),
        "{NODE_CONFIG} exists with other values of {}; pass it with --config, or move it away; nothing was changed",
        Vec::from_iter(keys).join(", ")
    );
    Ok(())
}

/// Refuses what the startup would refuse, before any directory changes its owner.
fn check_startup(mut options: Options, places: &Places) -> anyhow::Result<String> {
    if let Some(dir) = places.data.iter().find(|dir| lock::is_held(dir)) {
        bail!("{} is in use by a running holdfast process; nothing was changed", dir.display());
    }
    // A missing mount point, and a missing directory for backups, are created later.
    options.mount.take_if(|_| places.new_mount_point.is_some());
    if let Some(backups) = &mut options.backups {
        backups.dir = resolved(&backups.dir).ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("/")).into();
    }
    process::check(&options)
}

fn write_new(path: &Path, text: &str) -> anyhow::Result<()> {
    if path.exists() {
        println!("kept {}", path.display());
        return Ok(());
    }
    path.parent().map_or(Ok(()), std::fs::create_dir_all).with_context(|| format!("cannot create the directory of {}", path.display()))?;
    let written = RealDisk::new().write_small(path, text.as_bytes(), 0o644);
    written.with_context(|| format!("cannot write {}; repeat the command once that is possible", path.display()))?;
    println!("wrote {}", path.display());
    Ok(())
}
