//! The helper of mount(8): this program under a name such as `mount.holdfast`. It runs `holdfast mount --background`.

mod retry;

use crate::args::{self, Cli, Command};
use anyhow::{Context, bail};
use clap::{CommandFactory, Parser};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::frontends::mount::{self, SOURCE_PREFIX};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The exit statuses of mount(8).
const USAGE_ERROR: u8 = 1;
const MOUNT_FAILURE: u8 = 32;

/// Mount Holdfast for mount(8) and /etc/fstab
#[derive(Parser)]
#[command(
    name = "mount.holdfast",
    version = env!("BUILD_VERSION"),
    args_override_self = true,
    after_help = "Examples:\n  mount -t holdfast /var/lib/holdfast /srv/scratch -o bucket=scratch\n  mount -t holdfast a,b,c/shared /srv/shared -o token-file=/etc/holdfast/client.token"
)]
struct Helper {
    /// As for `holdfast mount`. With `-o data=DIR`, any name
    source: String,
    /// An existing directory
    dir: PathBuf,
    /// Mount options, and flags of `holdfast mount` as NAME=VALUE
    #[arg(short, value_delimiter = ',')]
    options: Vec<String>,
    /// Ignore mount options that are not understood
    #[arg(short)]
    sloppy: bool,
    /// Check the arguments without mounting
    #[arg(short)]
    fake: bool,
    /// Print the startup lines
    #[arg(short)]
    verbose: bool,
    #[arg(short = 'n', hide = true)]
    _no_mtab: bool,
    #[arg(short = 't', hide = true)]
    _fs_type: Option<String>,
}

pub fn is_invoked() -> bool {
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    program.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"mount."))
}

pub fn main() -> ExitCode {
    let Err(error) = Helper::try_parse().map_err(anyhow::Error::from).and_then(Helper::run) else { return ExitCode::SUCCESS };
    if let Some(usage) = error.downcast_ref::<clap::Error>() {
        let _ = usage.print();
        return ExitCode::from(if usage.use_stderr() { USAGE_ERROR } else { 0 });
    }
    eprintln!("mount.holdfast: {error:#}");
    ExitCode::from(MOUNT_FAILURE)
}

impl Helper {
    fn run(self) -> anyhow::Result<()> {
        let cli = Cli::command();
        let long_flags: Vec<&str> =
            cli.find_subcommand("mount").iter().flat_map(|c| c.get_arguments()).filter_map(|a| a.get_long()).collect();
        let mut line = Vec::from(["holdfast", "mount", "--background"].map(OsString::from));
        // mount(8) implies both unless it passes nosuid and nodev.
        let mut options = vec!["suid".to_string(), "dev".to_string()];

        let (mut source, mut is_remount) = (self.source.strip_prefix(SOURCE_PREFIX).filter(|rest| rest.starts_with('/')), false);
        let mut is_supervised = true;
        let mut retries = false;
        for option in &self.options {
            let (key, value) = option.split_once('=').unwrap_or((option, ""));
            match key.replace('_', "-").as_str() {
                "remount" => is_remount = true,
                "supervise" | "nosupervise" => is_supervised = key == "supervise",
                "retry" if option == "retry" => retries = true,
                "retry" => {
                    let why = "mount option 'retry' takes no value; x-systemd.mount-timeout limits the wait\n";
                    return Err(clap::Error::raw(clap::error::ErrorKind::InvalidValue, why).into());
                }
                "data" => source = Some(value),
                // A remount repeats these from the mount table.
                "user-id" | "group-id" | "blksize" => {}
                flag if long_flags.contains(&flag) => line.push(format!("--{flag}={value}").into()),
                _ if self.sloppy && holdfast_fs_fuse::parse_options(option).is_err() => {}
                _ => options.push(option.clone()),
            }
        }

        let checked =
            mount::options(&options, &self.dir).map_err(|e| clap::Error::raw(clap::error::ErrorKind::InvalidValue, format!("{e:#}\n")))?;
        if is_remount {
            return if self.fake { Ok(()) } else { remount(&checked).with_context(|| format!("cannot remount {}", self.dir.display())) };
        }

        if is_mounted_as_device(&self.source, &self.dir) {
            return Ok(());
        }

        line.extend(["--".into(), source.unwrap_or(&self.source).into(), self.dir.into()]);
        let Command::Mount(mut args) = Cli::try_parse_from(args::with_config(line)?)?.command else { bail!("not a mount command") };
        // The options of a configuration file override only the implied ones.
        options.splice(2..2, std::mem::take(&mut args.options));
        (args.options, args.label) = (options, Some(self.source));
        args.supervision.supervise = is_supervised;

        args.remote().map_err(anyhow::Error::msg)?;
        if !self.verbose {
            nix::unistd::dup2_stdout(std::fs::File::create("/dev/null")?)?;
        }
        if self.fake {
            return Ok(());
        }
        if retries {
            retry::fork_attempts(&checked)?;
        }
        crate::commands::mount::run(*args).inspect_err(|error| {
            if retries && retry::is_lasting(error) {
                eprintln!("mount.holdfast: {error:#}");
                std::process::exit(retry::LASTING_FAILURE.into());
            }
        })
    }
}

/// The mount table shows a loop device in place of a source that is no valid path. `mount -a` then repeats the mounted line.
fn is_mounted_as_device(source: &str, dir: &Path) -> bool {
    let (Ok(point), Ok(table)) = (holdfast_fs_fuse::canonical(dir), holdfast_objstore_base::real::mounts()) else { return false };
    let mount = table.into_iter().rfind(|mount| mount.at == point).filter(|mount| mount.source != Path::new(source));
    let is_dead = || nix::sys::statvfs::statvfs(&point).is_err();
    mount.is_some_and(|mount| holdfast_fs_fuse::fsname_of(&mount).is_ok_and(|name| name == Path::new(source))) && !is_dead()
}

fn remount(options: &holdfast_fs_fuse::MountOptions) -> anyhow::Result<()> {
    holdfast_fs_fuse::remount(options)?;
    // As on a local filesystem, a read-only mount has nothing left to write.
    if options.read_only { crate::alone(sync(&options.mountpoint)).context("it is now read-only, but was not synced") } else { Ok(()) }
}

async fn sync(point: &Path) -> anyhow::Result<()> {
    let (mut client, point) = Client::by_mount(point).await?;
    client.sync(point).await
}
