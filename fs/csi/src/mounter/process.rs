//! The processes of one `holdfast mount`. They form a process group, and count as running while any of them has the log's pipe open.

use super::{remount, wire};
use crate::Result;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_objstore_proto::sentences;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tonic::Status;

/// A mount reports an unreachable cluster, or one without a leader, within about 35 s.
const START_MAX: Duration = Duration::from_secs(60);
/// Longer than an election or a restart of the mount.
const ANSWER_MAX: Duration = Duration::from_secs(10);
const SYNC_MAX: Duration = Duration::from_secs(30);
/// A mount that cannot write gives up after 70 s.
const END_MAX: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub struct Mount {
    pub volume_id: String,
    pub point: PathBuf,
    pub share: u64,
    /// A newer program was installed since it started.
    pub is_outdated: AtomicBool,
    group: libc::pid_t,
    progress: watch::Receiver<Progress>,
}

#[derive(Default)]
struct Progress {
    is_ready: bool,
    has_ended: bool,
    /// The last error, or else the last line.
    last_words: String,
}

impl Mount {
    pub fn spawn(program: &Path, request: &wire::Start, share: u64, state: &Path) -> io::Result<Arc<Mount>> {
        let (log, writer) = io::pipe()?;
        let log = pipe::Receiver::from_owned_fd(log.into())?;
        let mut command = Command::new(program);
        command.arg("mount").args(&request.arguments).stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).process_group(0);
        // The container's own files end with it.
        command.env("HOLDFAST_ARCHIVE_DIR", std::path::absolute(state.join("archives"))?);
        let child = command.spawn()?;
        let group = child.id().and_then(|id| id.try_into().ok()).ok_or_else(|| io::Error::other("the process has no id"))?;
        let (report, progress) = watch::channel(Progress::default());
        tokio::spawn(relay_log(request.volume_id.clone(), request.point.clone().into(), child, log, report));
        let (volume_id, point) = (request.volume_id.clone(), PathBuf::from(&request.point));
        Ok(Arc::new(Mount { volume_id, point, share, is_outdated: AtomicBool::new(false), group, progress }))
    }

    pub fn is_running(&self) -> bool {
        !self.progress.borrow().has_ended
    }

    /// After an error, the processes have ended.
    pub async fn until_ready(&self) -> Result<()> {
        let is_in_time = self.wait_until(START_MAX, |progress| progress.is_ready || progress.has_ended).await;
        if is_in_time && self.is_running() {
            return Ok(());
        }
        self.kill().await;
        let last_words = self.progress.borrow().last_words.clone();
        Err(Status::unavailable(match is_in_time {
            true => last_words,
            false => format!("the cluster did not let the mount start within {} s; its last message: {last_words}", START_MAX.as_secs()),
        }))
    }

    /// Why the mount cannot serve now.
    pub async fn problem(&self) -> Option<String> {
        let mut problem = "the mount's process does not answer";
        let served = timeout(ANSWER_MAX, async {
            loop {
                let status = async { Client::by_mount_socket(&self.point).await?.status().await };
                match status.await {
                    Ok(status) if !status["stopped_mounts"][0].is_null() => problem = "the mount has stopped after a loss",
                    Ok(status) if status["connected"] == true => return,
                    Ok(_) => problem = "the mount cannot reach the cluster's leader",
                    Err(_) => {}
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        served.await.is_err().then(|| problem.into())
    }

    /// Fails while data waits for the cluster. A mount that is told to end would give that data up.
    pub async fn sync(&self) -> Result<()> {
        let warn = |error: &anyhow::Error| tracing::warn!("{}: {error:#}", self.volume_id);
        let may_end = timeout(SYNC_MAX, async {
            // Without a socket, no process serves the mount, so none holds data.
            let Ok(mut client) = Client::by_mount_socket(&self.point).await.inspect_err(warn) else { return true };
            // A past loss is reported once. A sync that has reached the outage timeout keeps its data, and fails again.
            client.sync(String::new()).await.inspect_err(warn).is_ok() || client.sync(String::new()).await.is_ok()
        });
        match may_end.await {
            Ok(true) => Ok(()),
            _ => Err(Status::unavailable("the mount stays until the cluster has stored what was written to it")),
        }
    }

    pub async fn end(&self) {
        self.signal(Signal::SIGTERM);
        if !self.wait_until(END_MAX, |progress| progress.has_ended).await {
            self.kill().await;
        }
    }

    async fn kill(&self) {
        self.signal(Signal::SIGKILL);
        self.wait_until(ANSWER_MAX, |progress| progress.has_ended).await;
    }

    fn signal(&self, signal: Signal) {
        // The group's number cannot be reused yet, because its leader is reaped only after the end is reported.
        if self.is_running() {
            let _ = killpg(Pid::from_raw(self.group), signal);
        }
    }

    async fn wait_until(&self, limit: Duration, condition: fn(&Progress) -> bool) -> bool {
        let mut progress = self.progress.clone();
        timeout(limit, async { progress.wait_for(condition).await.is_ok() }).await.is_ok()
    }
}

async fn relay_log(volume_id: String, point: PathBuf, mut child: Child, log: pipe::Receiver, report: watch::Sender<Progress>) {
    let (mut lines, mut has_error) = (BufReader::new(log).split(b'\n'), false);
    let stopped = Arc::new(Notify::new());
    let remounting = tokio::spawn(remount::after_each_stop(volume_id.clone(), point, stopped.clone()));

    while let Ok(Some(line)) = lines.next_segment().await {
        let line = String::from_utf8_lossy(&line);
        // Nobody may be reading.
        let _ = io::Write::write_all(&mut io::stderr(), format!("{volume_id}: {line}\n").as_bytes());
        if sentences::is_stopped_mount(&line) {
            stopped.notify_one();
        }

        let error = line.strip_prefix("holdfast: ").or(line.strip_prefix("error: "));
        report.send_modify(|progress| {
            progress.is_ready |= line == "ready";
            if error.is_some() || !has_error {
                progress.last_words = error.unwrap_or(&line).into();
            }
        });
        has_error |= error.is_some();
    }

    remounting.abort();
    report.send_modify(|progress| progress.has_ended = true);
    if let Ok(status) = child.wait().await {
        tracing::info!("{volume_id}: the mount has ended ({status})");
    }
}
