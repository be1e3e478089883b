//! The service that is configured on this host: its unit and its paths.
//!
//! Only the paths are read, so that a mistake in another setting does not lock the operator out.

use super::Cli;
use super::config::{NODE_CONFIG, normal_key, read_text};
use super::environment::words_of;
use super::settings::parse_config;
use anyhow::{Context, anyhow, ensure};
use clap::CommandFactory;
use holdfast_fs_daemon::admin::client::{Client, NotServed};
use holdfast_fs_daemon::storage::service_record::{Paths, Record};
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::{layout, silent};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The file with the arguments of `holdfast.service`.
pub const ARGUMENTS_FILE: &str = "/etc/default/holdfast";
const DIRECTORY_KEYS: [&str; 2] = ["meta", "dirs"];
const OTHER_KEYS: [&str; 3] = ["meta-backup-dir", "cache-dir", "access-log"];
/// A disk that has not answered by then is passed over.
const DISK_TIMEOUT: Duration = Duration::from_secs(3);

/// The absolute paths of each setting.
type Settings = BTreeMap<String, Vec<PathBuf>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// It runs as root, and can mount.
    Privileged,
    /// It runs as the user `holdfast`, in a sandbox.
    Node,
}

impl Unit {
    pub fn name(self) -> &'static str {
        match self {
            Unit::Privileged => "holdfast",
            Unit::Node => "holdfast-node",
        }
    }

    /// What the unit has last reported, if it is starting or will be started again. The text may be empty.
    fn startup_status(self) -> Option<String> {
        let shown = Command::new("systemctl").args(["show", "--property=ActiveState,StatusText", self.name()]).output().ok()?;
        let shown = String::from_utf8_lossy(&shown.stdout);
        let property = |name: &str| shown.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();

        (property("ActiveState=") == "activating").then(|| property("StatusText=").to_string())
    }

    pub fn is_enabled(self) -> bool {
        Path::new(&format!("/etc/systemd/system/multi-user.target.wants/{}.service", self.name())).is_symlink()
    }
}

pub struct Service {
    pub unit: Unit,
    /// It has at least one directory.
    pub paths: Paths,
}

impl Service {
    /// The service of `/etc/holdfast/node.toml`. `None` without that file.
    pub fn of_settings_file() -> anyhow::Result<Option<Service>> {
        let Some(settings) = unless_missing(read_settings(Path::new(NODE_CONFIG)))? else { return Ok(None) };

        let names_this_file = |arguments: Settings| arguments.get("config").is_some_and(|files| files == &[Path::new(NODE_CONFIG)]);
        let is_privileged = !Unit::Node.is_enabled() && read_arguments().is_ok_and(names_this_file);
        Service::new(if is_privileged { Unit::Privileged } else { Unit::Node }, &settings).map(Some)
    }

    /// The service of `/etc/default/holdfast`. `None` without that file.
    pub fn of_arguments_file() -> anyhow::Result<Option<Service>> {
        let Some(arguments) = unless_missing(read_arguments())? else { return Ok(None) };

        let mut settings = Settings::new();
        if let Some(file) = arguments.get("config").and_then(|files| files.first()) {
            settings = read_settings(file).with_context(|| file.display().to_string())?;
        }
        settings.extend(arguments);
        Service::new(Unit::Privileged, &settings).map(Some)
    }

    /// The services whose settings can be read. That of an enabled unit comes first.
    pub fn all() -> Vec<Service> {
        let mut all = Vec::from_iter([Service::of_settings_file(), Service::of_arguments_file()].into_iter().flatten().flatten());
        all.sort_by_key(|service| !service.unit.is_enabled());
        all
    }

    pub fn of_directory(dir: &Path) -> Option<Service> {
        let dir = std::path::absolute(dir).ok()?;
        Service::all().into_iter().find(|service| service.paths.directories.contains(&dir))
    }

    /// A unit that waits for a disk or for other nodes has no admin socket yet.
    fn why_not_serving(&self) -> String {
        let unit = self.unit.name();
        let absent = Record::packaged().absent_disks(&self.paths.directories);
        let start = format!("start it with `systemctl start {unit}`, or see why it fails with `journalctl -u {unit}`");

        match (self.unit.startup_status(), absent) {
            (Some(status), absent) => {
                let reason = absent.or(Some(status)).filter(|reason| !reason.is_empty()).map(|reason| format!(": {reason}"));
                format!("the unit {unit} is starting{}; see `journalctl -u {unit}`", reason.unwrap_or_default())
            }
            (None, Some(absent)) => format!("{absent}, which the unit {unit} uses; mount what is missing, and {start}"),
            (None, None) => format!("the unit {unit} is not running; {start}"),
        }
    }

    fn new(unit: Unit, settings: &Settings) -> anyhow::Result<Service> {
        let directories = DIRECTORY_KEYS.iter().filter_map(|key| settings.get(*key)).flatten();
        let others = OTHER_KEYS.iter().filter_map(|key| settings.get(*key)).flatten();

        let paths = Paths::new(directories, others);
        ensure!(!paths.directories.is_empty(), "the file sets neither dirs nor meta");
        Ok(Service { unit, paths })
    }
}

/// The directories that this user can read, sorted, each with the id of its cluster.
pub fn clusters_in(dirs: &[PathBuf]) -> Vec<(PathBuf, String)> {
    let answers = silent::ask(&RealDisk::new(), dirs, DISK_TIMEOUT, |disk, dir| layout::read(disk, dir).ok().flatten());
    let mut found = Vec::from_iter(answers.into_iter().filter_map(|(dir, file)| Some((dir, file?.cluster))));
    found.sort();
    found
}

/// Connects to the process of a data directory or a mount. If the directory's service is stopped, the error names its unit.
pub async fn connect(dir: &Path) -> anyhow::Result<Client> {
    Client::by_data(dir).await.map_err(|error| {
        let Some(service) = error.is::<NotServed>().then(|| Service::of_directory(dir)).flatten() else { return error };
        anyhow!("no holdfast process serves {}: {}", dir.display(), service.why_not_serving())
    })
}

pub(super) fn is_kind(error: &anyhow::Error, kind: ErrorKind) -> bool {
    error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == kind)
}

fn unless_missing(read: anyhow::Result<Settings>) -> anyhow::Result<Option<Settings>> {
    match read {
        Err(error) if is_kind(&error, ErrorKind::NotFound) => Ok(None),
        read => read.map(Some),
    }
}

fn read_settings(file: &Path) -> anyhow::Result<Settings> {
    let settings = parse_config(&read_text(file)?).map_err(anyhow::Error::msg)?;
    let base = file.parent().unwrap_or(file);
    Ok(settings.into_iter().map(|(key, values)| (normal_key(&key), values.iter().map(|value| base.join(value)).collect())).collect())
}

fn read_arguments() -> anyhow::Result<Settings> {
    let words = words_of(&read_text(Path::new(ARGUMENTS_FILE))?, "HOLDFAST_ARGS").context("the file does not set HOLDFAST_ARGS")?;
    let line = ["holdfast", "up"].into_iter().map(String::from).chain(words);
    let matches = Cli::command().ignore_errors(true).try_get_matches_from(line)?;
    let given = matches.subcommand_matches("up").context("HOLDFAST_ARGS has no arguments of `holdfast up`")?;

    // The unit runs in the root directory.
    let setting = |key: &str| {
        let values = given.try_get_many::<PathBuf>(&key.replace('-', "_")).ok()??;
        Some((key.to_string(), values.map(|value| Path::new("/").join(value)).collect()))
    };
    Ok(DIRECTORY_KEYS.into_iter().chain(OTHER_KEYS).chain(["config"]).filter_map(setting).collect())
}
