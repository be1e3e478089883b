//! The program that the mounts run. It lies in the state directory, so that the node plugin can replace it with a newer one.

use anyhow::{Context, ensure};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::process::Command;

const OWN: &str = "/proc/self/exe";
const INSTALLED: &str = "holdfast";
const OFFERED: &str = "holdfast.offered";
const COMMAND_MAX: Duration = Duration::from_secs(100);

pub struct Program {
    state: PathBuf,
    path: PathBuf,
}

impl Program {
    /// Keeps an installed program that runs, because it may be newer than the mounter.
    pub async fn open(state: &Path) -> anyhow::Result<Program> {
        let mut path = state.join(INSTALLED);
        if check(&path).await.is_err() {
            copy_own(&path).with_context(|| format!("cannot write {}", path.display()))?;
            if let Err(error) = check(&path).await {
                tracing::warn!("{error:#}; mounts will get a new release only when the mounter restarts");
                path = std::env::current_exe()?;
            }
        }
        Ok(Program { state: state.into(), path })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Installs what the plugin has offered, if anything. It may need libraries that the mounter's image lacks.
    pub async fn accept_offer(&self) -> anyhow::Result<bool> {
        let (offered, installed) = (self.state.join(OFFERED), self.state.join(INSTALLED));
        if !offered.exists() {
            return Ok(false);
        }
        if are_equal(&offered, &installed).unwrap_or(false) {
            std::fs::remove_file(offered)?;
            return Ok(false);
        }
        check(&offered).await.context(
            "the new program does not run in the mounter's pod; set driver.mounter.imageTag, drain the node and delete that pod",
        )?;
        std::fs::rename(offered, installed)?;
        Ok(true)
    }

    pub async fn restart(&self, point: &Path) -> anyhow::Result<()> {
        run(&self.path, &["admin".as_ref(), "restart".as_ref(), point.as_ref()]).await
    }
}

/// Puts the calling process's program where the mounter finds it, unless it is installed already.
pub fn offer(state: &Path) -> io::Result<()> {
    let offered = state.join(OFFERED);
    // An offer that was refused must not outlast a rollback.
    let is_current = !offered.exists() && are_equal(Path::new(OWN), &state.join(INSTALLED)).unwrap_or(false);
    if is_current { Ok(()) } else { copy_own(&offered) }
}

fn copy_own(path: &Path) -> io::Result<()> {
    let new = path.with_added_extension("new");
    std::fs::copy(OWN, &new)?;
    File::open(&new)?.sync_all()?;
    std::fs::rename(new, path)
}

fn are_equal(first: &Path, second: &Path) -> io::Result<bool> {
    let (first, mut second) = (File::open(first)?, File::open(second)?);
    if first.metadata()?.len() != second.metadata()?.len() {
        return Ok(false);
    }
    let (mut first, mut other) = (BufReader::with_capacity(1 << 20, first), vec![0; 1 << 20]);
    loop {
        let piece = first.fill_buf()?;
        let length = piece.len();
        second.read_exact(&mut other[..length])?;
        if length == 0 || *piece != other[..length] {
            return Ok(length == 0);
        }
        first.consume(length);
    }
}

async fn check(program: &Path) -> anyhow::Result<()> {
    run(program, &["--version".as_ref()]).await
}

async fn run(program: &Path, arguments: &[&OsStr]) -> anyhow::Result<()> {
    let output = tokio::time::timeout(COMMAND_MAX, Command::new(program).args(arguments).kill_on_drop(true).output()).await;
    let output = output.context("the command did not end")?.with_context(|| format!("cannot run {}", program.display()))?;
    ensure!(output.status.success(), "{} ({})", String::from_utf8_lossy(&output.stderr).trim(), output.status);
    Ok(())
}
