//! Starts the supervisor's own command line again, with the binary that ran last or with the one that is installed now.

use super::channel::{Channel, FromChild, FromParent};
use super::{CHANNEL_VARIABLE, CONFIG_VARIABLE, TRIAL_VARIABLE, signals};
use anyhow::{Context, bail, ensure};
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const ERROR_BYTES_MAX: u64 = 2000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Binary {
    /// It can be started although its file was replaced.
    Proven,
    Installed,
}

pub(super) struct Program {
    /// As it was typed or found in PATH. Its links are followed anew at each restart.
    pub installed: PathBuf,
    proven: File,
    /// The configuration that `proven` last served with.
    config: Option<String>,
    /// The command line may have relative paths, and a supervisor in the background leaves this directory.
    directory: Option<PathBuf>,
}

impl Program {
    pub fn new() -> io::Result<Self> {
        let (proven, typed) = (File::open("/proc/self/exe")?, PathBuf::from(std::env::args_os().next().unwrap_or_default()));
        let candidates: Vec<_> = match typed.components().count() {
            1 => std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).map(|dir| dir.join(&typed)).collect(),
            _ => vec![typed],
        };
        let identity = |file: std::fs::Metadata| (file.dev(), file.ino());
        let own = identity(proven.metadata()?);
        let found = candidates.into_iter().find(|path| path.metadata().is_ok_and(|file| identity(file) == own));
        let installed = found.map_or_else(std::env::current_exe, std::path::absolute)?;
        Ok(Self { installed, proven, config: None, directory: std::env::current_dir().ok() })
    }

    /// A child has become ready, so its binary and its configuration are the ones to return to.
    pub fn prove(&mut self, pid: u32, config: Option<String>) {
        self.config = config;
        if let Ok(binary) = File::open(format!("/proc/{pid}/exe")) {
            self.proven = binary;
        }
    }

    /// A walk into a mount would wait for the child that is about to start.
    pub fn avoid(&mut self, mount: &Path) {
        self.directory.take_if(|directory| directory.starts_with(mount));
    }

    pub fn start(&self, binary: Binary, adjust: impl FnOnce(&mut Command)) -> io::Result<(Child, Channel)> {
        let (channel, theirs) = Channel::pair()?;
        let (number, mut arguments) = (theirs.as_raw_fd(), std::env::args_os());
        let mut command = Command::new(match binary {
            Binary::Proven => format!("/proc/self/fd/{}", self.proven.as_raw_fd()).into(),
            Binary::Installed => self.installed.clone(),
        });
        command.arg0(arguments.next().unwrap_or_default()).args(arguments);
        command.env(CHANNEL_VARIABLE, number.to_string()).env(TRIAL_VARIABLE, "0").env_remove("NOTIFY_SOCKET").env_remove(CONFIG_VARIABLE);
        command.envs(self.config.iter().filter(|_| binary == Binary::Proven).map(|text| (CONFIG_VARIABLE, text)));
        let has_left = |directory: &&PathBuf| std::env::current_dir().is_ok_and(|now| now != **directory) && directory.is_dir();
        self.directory.iter().filter(has_left).for_each(|directory| _ = command.current_dir(directory));
        // SAFETY: both calls are async-signal-safe.
        unsafe {
            command.pre_exec(move || {
                signals::unblock_all()?;
                fcntl(&theirs, FcntlArg::F_SETFD(FdFlag::empty()))?;
                Ok(())
            })
        };
        adjust(&mut command);
        Ok((command.spawn()?, channel))
    }

    /// Checks that the installed binary accepts the command line and reads handover state of this version.
    pub fn try_installed(&self, version: u64, limit: Duration) -> anyhow::Result<()> {
        let (name, quietly) = (self.installed.display(), |command: &mut Command| {
            command.env(TRIAL_VARIABLE, "1").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        });
        let (mut child, channel) = self.start(Binary::Installed, quietly).with_context(|| format!("cannot run {name}"))?;

        let is_readable = wait_readable(&[channel.0.as_fd()], Some(Instant::now() + limit))[0];
        let hello = is_readable.then(|| channel.receive::<FromChild>()).flatten();
        let _ = channel.send(&FromParent::Exit, &[]);
        let _ = child.kill();

        let mut error = String::new();
        if let Some(stderr) = child.stderr.take().filter(|stderr| wait_readable(&[stderr.as_fd()], Some(Instant::now()))[0]) {
            let mut bytes = [0; ERROR_BYTES_MAX as usize];
            let len = stderr.take(ERROR_BYTES_MAX).read(&mut bytes).unwrap_or(0);
            let text = String::from_utf8_lossy(&bytes[..len]);
            error = text
                .lines()
                .find_map(|line| line.strip_prefix("holdfast: "))
                .or(text.lines().next())
                .map_or(String::new(), |line| format!(": {line}"));
        }
        let _ = child.wait();

        ensure!(is_readable, "{name} did not start within {} s{error}", limit.as_secs());
        let Some((Some(FromChild::Hello { reads, .. }), _)) = hello else { bail!("{name} does not start with this command line{error}") };
        ensure!(reads.contains(&version), "{name} cannot read version {version} of the handover state; unmount to change to it");
        Ok(())
    }
}

/// Which of the descriptors can be read, or have ended, by the deadline.
pub(super) fn wait_readable(descriptors: &[BorrowedFd<'_>], deadline: Option<Instant>) -> Vec<bool> {
    let mut polled = Vec::from_iter(descriptors.iter().map(|fd| PollFd::new(*fd, PollFlags::POLLIN)));
    let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()).as_nanos().div_ceil(1_000_000));
    // After a failure nothing counts as readable, and the caller waits again.
    let _ = poll(&mut polled, left.map_or(PollTimeout::NONE, |ms| ms.try_into().unwrap_or(PollTimeout::MAX)));
    polled.iter().map(|fd| fd.any().unwrap_or(true)).collect()
}
