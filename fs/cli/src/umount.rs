//! The helper of umount(8): this program under a name such as `umount.fuse.holdfast`.
//!
//! The kernel does not tell a plain FUSE mount that it is about to be unmounted. The helper makes its data durable first, and leaves it
//! mounted if that fails.

use anyhow::{Context, anyhow, bail};
use clap::Parser;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::admin::on_mount::MountEntry;
use holdfast_fs_daemon::frontends::mount::stopped::NOTICE;
use holdfast_objstore_base::real::mounts;
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_proto::sentences;
use nix::errno::Errno;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// The exit statuses of umount(8).
const USAGE_ERROR: u8 = 1;
const UNMOUNT_FAILURE: u8 = 32;

/// Make a Holdfast mount durable and unmount it, for umount(8)
#[derive(Parser)]
#[command(name = "umount.fuse.holdfast", version = env!("BUILD_VERSION"), after_help = "Example:\n  umount /srv/shared")]
struct Helper {
    /// The mount point
    dir: PathBuf,
    /// Detach the mount now, without waiting for its users or its data
    #[arg(short)]
    lazy: bool,
    /// End the mount now, without waiting for its data
    #[arg(short)]
    force: bool,
    /// Remount read-only if the mount is in use
    #[arg(short)]
    read_only: bool,
    /// Report the unmount
    #[arg(short)]
    verbose: bool,
    #[arg(short = 'N', hide = true)]
    namespace: Option<PathBuf>,
    #[arg(short = 'n', hide = true)]
    no_mtab: bool,
    #[arg(short = 't', hide = true)]
    _fs_type: Option<String>,
}

pub fn is_invoked() -> bool {
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    program.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"umount."))
}

pub fn main() -> ExitCode {
    let helper = match Helper::try_parse() {
        Ok(helper) => helper,
        Err(usage) => {
            let _ = usage.print();
            return ExitCode::from(if usage.use_stderr() { USAGE_ERROR } else { 0 });
        }
    };
    crate::alone(helper.run()).unwrap_or_else(|error| {
        eprintln!("umount.holdfast: {error:#}");
        ExitCode::from(UNMOUNT_FAILURE)
    })
}

impl Helper {
    async fn run(self) -> anyhow::Result<ExitCode> {
        let dir = self.dir.display();
        let mut server = if self.lazy || self.force { None } else { self.server().await };
        if let Some((client, point)) = &mut server {
            match client.sync(point.clone()).await.map_err(|e| format!("{e:#}")) {
                Ok(()) => {}
                // A stopped mount has nothing left to write.
                Err(e) if sentences::is_stopped_mount(&e) => eprintln!("umount.holdfast: {dir} {NOTICE}; its log names the files"),
                Err(e) => {
                    bail!("{dir} stays mounted: {e}; repeat the command, or unmount without waiting: umount -l {}", shell_word(&self.dir))
                }
            }
        }
        let code = self.unmount()?;
        if let Some((mut client, point)) = server.filter(|_| code == 0) {
            // A file may have been closed since the first sync. The request also ends when the process has drained and exited.
            let _ = client.sync(point).await;
        }
        Ok(ExitCode::from(code))
    }

    /// The process that serves the mount, if there is one to wait for.
    async fn server(&self) -> Option<(Client, String)> {
        let found = match &self.namespace {
            Some(_) => Err(anyhow!("it is in another mount namespace")),
            None if is_second_view(&self.dir) => return None,
            None => connect(&self.dir).await,
        };
        let is_dead = || matches!(nix::sys::statvfs::statvfs(&self.dir), Err(Errno::ENOTCONN | Errno::ECONNABORTED));
        if let Err(e) = &found
            && !is_dead()
        {
            eprintln!("umount.holdfast: the last writes to {} may not be durable yet: {e:#}", self.dir.display());
        }
        found.ok()
    }

    /// Returns the exit status.
    fn unmount(&self) -> anyhow::Result<u8> {
        let mut command;
        if nix::unistd::geteuid().is_root() {
            // umount(8) also keeps /run/mount/utab. It clears PATH for its helpers.
            command = Command::new("/bin/umount");
            command.arg0("umount").args(["--internal-only", "--no-canonicalize"]);
            let flags = [(self.lazy, "-l"), (self.force, "-f"), (self.read_only, "-r"), (self.verbose, "-v"), (self.no_mtab, "-n")];
            command.args(flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)));
            command.args(self.namespace.iter().flat_map(|namespace| [Path::new("-N"), namespace]));
        } else {
            command = Command::new("fusermount3");
            command.arg(if self.lazy { "-uz" } else { "-u" });
        }
        let status =
            command.arg("--").arg(&self.dir).status().with_context(|| format!("cannot run {}", command.get_program().display()))?;
        Ok(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(UNMOUNT_FAILURE))
    }
}

async fn connect(dir: &Path) -> anyhow::Result<(Client, String)> {
    let (mut client, point) = Client::by_mount(dir).await?;
    let status = client.status().await?;
    let mut served = status["mounts"].as_array().into_iter().flatten().filter_map(|mount| std::fs::canonicalize(mount.as_str()?).ok());
    let is_known = MountEntry::over(dir).is_some_and(|mount| mount.view(&status).is_ok());
    anyhow::ensure!(is_known || served.any(|mount| mount == Path::new(&point)), "the process serves no mount at that path");
    Ok((client, point))
}

/// Whether this is a bind mount of a filesystem that stays mounted.
fn is_second_view(dir: &Path) -> bool {
    let table = mounts().unwrap_or_default();
    let Some(index) = table.iter().rposition(|mount| mount.at == dir) else { return false };
    table[..index].iter().any(|earlier| earlier.device == table[index].device && earlier.at != dir)
}
