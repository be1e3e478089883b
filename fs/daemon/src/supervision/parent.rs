//! The supervisor's loop. It has one thread, and never touches a path on a mount.

use super::channel::{Channel, Entry, FromChild, FromParent, History};
use super::program::{Binary, Program, wait_readable};
use super::request::{self, Request};
use super::signals::Signals;
use anyhow::Context;
use nix::sys::signal::{SIGINT, SIGTERM, kill};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ExitStatus};
use std::time::{Duration, Instant};

/// A child that has closed its descriptors can still have a thread that waits for its successor.
const EXIT_WAIT: Duration = Duration::from_millis(200);
/// The pause after a start that failed doubles within this range.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(2);
const ZOMBIE_CHECK: Duration = Duration::from_secs(1);
/// With a shorter lease, a new binary still gets half of this.
const LEASE_MIN: Duration = Duration::from_secs(10);
/// A signal to the process group has reached the child by then.
const GROUP_SIGNAL_WAIT: Duration = Duration::from_millis(200);
/// A child that fails by itself sooner than this has not recovered. It may fail on the same request each time.
const STEADY: Duration = Duration::from_secs(10);

/// Runs this command line in a child, and replaces that child until it stops in order. Returns the exit status.
///
/// `timeout` limits the time without a child that serves. `announce` gets sd_notify(3) states. The process must have one thread.
pub fn supervise(timeout: Duration, announce: impl FnMut(&str)) -> anyhow::Result<i32> {
    let (pid, signals) = (std::process::id(), Signals::take()?);
    holdfast_fs_fuse::hold_mount_namespace().context("cannot open the mount namespace in /proc")?;
    let (socket, listener) = request::listen(pid).context("cannot create the supervisor's socket")?;
    let history = History { pid, socket, ..History::default() };
    let (mounts, request, lingering) = Default::default();
    let mut parent =
        Parent { program: Program::new()?, signals, listener, announce, timeout, history, mounts, request, lingering, is_stopping: false };
    let status = parent.run();
    parent.abandon(|_| true);
    status
}

struct Parent<A> {
    program: Program,
    signals: Signals,
    listener: UnixListener,
    announce: A,
    timeout: Duration,
    history: History,
    mounts: BTreeMap<u64, (Entry, Vec<OwnedFd>)>,
    /// The restart in progress, and why the installed binary has failed in it.
    request: Option<(Request, Option<String>)>,
    lingering: Vec<Child>,
    is_stopping: bool,
}

/// One child.
struct Run {
    child: Child,
    channel: Channel,
    /// Of its handover state.
    version: u64,
    config: Option<String>,
    ready_at: Option<Instant>,
    has_handed_over: bool,
    is_overdue: bool,
    was_interrupted: bool,
}

struct Ended {
    ready_at: Option<Instant>,
    has_handed_over: bool,
    /// An error completes the sentence "the process …".
    status: Result<ExitStatus, String>,
}

/// Whether the main thread has ended. It does so only together with the process.
fn is_zombie(pid: u32) -> bool {
    std::fs::read(format!("/proc/{pid}/status")).is_ok_and(|status| String::from_utf8_lossy(&status).contains("\nState:\tZ"))
}

fn exit_code(status: Option<ExitStatus>) -> i32 {
    status.map_or(1, |status| status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)))
}

impl<A: FnMut(&str)> Parent<A> {
    fn run(&mut self) -> anyhow::Result<i32> {
        // `down_since` is the start of the time without a healthy child.
        let (mut binary, mut down_since, mut pause) = (Binary::Proven, None, Duration::ZERO);
        loop {
            // A new binary gets half of the time, so that the proven one can still take over.
            let lease = self.mounts.values().filter_map(|(entry, _)| entry.lease).min().map_or(self.timeout, |lease| lease.max(LEASE_MIN));
            let limit = if binary == Binary::Installed { self.timeout.min(lease) / 2 } else { self.timeout };

            let Ended { ready_at, has_handed_over, status } = match self.program.start(binary, |_| {}) {
                Ok((child, channel)) => self.watch(child, channel, down_since.map(|since| since + limit)),
                Err(error) if !self.history.has_served => return Err(error).context("cannot start the serving process"),
                Err(error) => Ended { ready_at: None, has_handed_over: false, status: Err(format!("could not be started: {error}")) },
            };
            if self.is_stopping || !self.history.has_served {
                return Ok(exit_code(status.ok()));
            }

            let now = Instant::now();
            if has_handed_over {
                (binary, down_since, pause) = (Binary::Installed, Some(now), Duration::ZERO);
                continue;
            }

            let was_killed = status.as_ref().is_ok_and(|status| status.signal().is_some_and(|signal| signal == libc::SIGKILL));
            let how = status.map_or_else(|why| why, |status| format!("ended with {status}"));
            if let Some(ready_at) = ready_at {
                self.note_crash(&how);
                if was_killed || now - ready_at >= STEADY {
                    (down_since, pause) = (None, Duration::ZERO);
                }
            } else if let (Binary::Installed, Some((_, failure))) = (binary, &mut self.request) {
                let why = format!(
                    "{} {how} before it served, as the log explains; the previous binary serves again",
                    self.program.installed.display()
                );
                tracing::error!("{why}");
                (*failure, self.history.last_failure) = (Some(why.clone()), Some(why));
            }

            binary = Binary::Proven;
            let deadline = *down_since.get_or_insert(now) + self.timeout;
            wait_readable(&[self.signals.0.as_fd()], Some(deadline.min(now + pause)));
            anyhow::ensure!(self.signals.next().is_none(), "stopped while no process served; the last one {how}");
            anyhow::ensure!(Instant::now() < deadline, "no process has served for {} s; the last one {how}", self.timeout.as_secs());
            pause = (2 * pause).clamp(RETRY_MIN, RETRY_MAX);
        }
    }

    fn note_crash(&mut self, how: &str) {
        let why = format!("the serving process {how}");
        tracing::error!("{why}; starting another");
        self.request.take().into_iter().for_each(|(request, _)| request.answer(Err(&why)));
        (self.history.crashes, self.history.last_failure) = (self.history.crashes + 1, Some(why));
        self.abandon(|entry| !entry.survives_crash);
    }

    /// Closing the last descriptor gives every program on the mount an error.
    fn abandon(&mut self, chosen: impl Fn(&Entry) -> bool) {
        for (_, (entry, descriptors)) in self.mounts.extract_if(.., |_, (entry, _)| chosen(entry)) {
            drop(descriptors);
            holdfast_fs_fuse::abandon(entry.place);
        }
    }

    /// Serves one child until it has ended. The deadline applies while programs wait for it.
    fn watch(&mut self, child: Child, channel: Channel, deadline: Option<Instant>) -> Ended {
        let mut run = Run {
            child,
            channel,
            version: 0,
            config: None,
            ready_at: None,
            has_handed_over: false,
            is_overdue: false,
            was_interrupted: false,
        };
        let mut deadline = deadline.filter(|_| !self.mounts.is_empty());

        loop {
            let wake = deadline.into_iter().chain([Instant::now() + ZOMBIE_CHECK]).min();
            let readable = wait_readable(&[run.channel.0.as_fd(), self.signals.0.as_fd(), self.listener.as_fd()], wake);
            self.lingering.retain_mut(|child| matches!(child.try_wait(), Ok(None)));

            if readable[0] {
                let Some((message, descriptors)) = run.channel.receive() else { break };
                match message {
                    Some(FromChild::Ready) => deadline = None,
                    // It has only its storage left to close, and the programs wait meanwhile.
                    Some(FromChild::HandedOver) => deadline = Some(Instant::now() + self.timeout / 2),
                    _ => {}
                }
                if let Some(message) = message {
                    self.hear(&mut run, message, descriptors);
                }
                continue;
            }

            // A thread that waits for a hung disk keeps the descriptors of a process that has ended.
            if (run.is_overdue || is_zombie(run.child.id()))
                && !wait_readable(&[run.channel.0.as_fd()], Some(Instant::now() + EXIT_WAIT))[0]
            {
                break;
            }

            while let Some(signal) = self.signals.next() {
                self.is_stopping = true;
                let number = match signal.number {
                    _ if signal.reached_child => continue,
                    // The child may get its own, and a second interrupt would make it drop its data.
                    SIGINT if !std::mem::replace(&mut run.was_interrupted, true) => {
                        std::thread::sleep(GROUP_SIGNAL_WAIT);
                        SIGTERM
                    }
                    number => number,
                };
                // The child has not been reaped, so the id is still its own.
                let _ = kill(Pid::from_raw(run.child.id() as i32), number);
            }

            if let Some(request) = readable[2].then(|| Request::accept(&self.listener)).flatten() {
                self.begin_restart(&run, request);
            }
            if deadline.take_if(|deadline| Instant::now() >= *deadline).is_some() {
                run.is_overdue = true;
                let _ = run.child.kill();
            }
        }

        let (waited, is_overdue) = (Instant::now(), run.is_overdue);
        let status = loop {
            match run.child.try_wait() {
                Ok(None) if waited.elapsed() < EXIT_WAIT * if self.is_stopping || !self.history.has_served { 50 } else { 1 } => {
                    std::thread::sleep(Duration::from_millis(1));
                }
                status => break status.ok().flatten(),
            }
        };

        let status = match status {
            _ if is_overdue => Err("took too long".into()),
            Some(status) => Ok(status),
            // Only a fatal signal or an exit ends the other threads, and which it was shows later.
            None => Ok(ExitStatus::from_raw(libc::SIGKILL)),
        };
        self.lingering.push(run.child);
        Ended { ready_at: run.ready_at, has_handed_over: run.has_handed_over, status }
    }

    fn hear(&mut self, run: &mut Run, message: FromChild, descriptors: Vec<OwnedFd>) {
        match message {
            FromChild::Hello { writes, config, .. } => {
                (run.version, run.config) = (writes, config);
                // A child that has died is noticed by the next receive.
                let _ = run.channel.send(&FromParent::Start { history: self.history_for_child(), mounts: self.mounts.len() }, &[]);
                for (entry, descriptors) in self.mounts.values() {
                    let _ = run.channel.send(&FromParent::Mount(entry.clone()), &Vec::from_iter(descriptors.iter().map(AsFd::as_fd)));
                }
            }
            FromChild::Keep(entry) => {
                self.program.avoid(&entry.place.path);
                self.mounts.insert(entry.id, (entry, descriptors));
            }
            FromChild::Release(id) => _ = self.mounts.remove(&id),
            FromChild::Ready => {
                run.ready_at = Some(Instant::now());
                self.program.prove(run.child.id(), run.config.take());
                self.history = History { has_served: true, ..self.history_for_child() };
                self.request
                    .take()
                    .into_iter()
                    .for_each(|(request, failure)| request.answer(failure.as_deref().map_or(Ok(run.child.id()), Err)));
                (self.announce)("READY=1");
            }
            FromChild::Stopping => {
                self.is_stopping = true;
                (self.announce)("STOPPING=1");
            }
            FromChild::Refused(why) => self.refuse_restart(&why),
            FromChild::HandedOver => run.has_handed_over = true,
            FromChild::ExtendTimeout => (self.announce)(super::EXTEND_TIMEOUT),
            FromChild::Status(line) => (self.announce)(&format!("STATUS={line}")),
        }
    }

    /// A restart counts once its child is ready.
    fn history_for_child(&self) -> History {
        let is_planned = matches!(self.request, Some((_, None)));
        History { restarts: self.history.restarts + u64::from(is_planned), ..self.history.clone() }
    }

    fn begin_restart(&mut self, run: &Run, request: Request) {
        if self.is_stopping || self.request.is_some() || run.ready_at.is_none() {
            return request.answer(Err("the process is starting, restarting or stopping; try again later"));
        }
        self.request = Some((request, None));
        match self.program.try_installed(run.version, self.timeout / 2) {
            Ok(()) => _ = run.channel.send(&FromParent::Restart, &[]),
            Err(why) => self.refuse_restart(&format!("{why:#}")),
        }
    }

    fn refuse_restart(&mut self, why: &str) {
        let why = format!("{why}; the running process continues");
        tracing::warn!("no restart: {why}");
        self.request.take().into_iter().for_each(|(request, _)| request.answer(Err(&why)));
    }
}
