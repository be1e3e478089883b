//! The supervisor, as its child sees it.

use super::channel::{Channel, Entry, FromChild, FromParent, History};
use super::{CHANNEL_VARIABLE, TRIAL_VARIABLE};
use anyhow::{Context, bail, ensure};
use holdfast_fs_fuse::Connection;
use holdfast_fs_vfs::ledger;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::os::fd::{BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// A longer file is read again instead. With its escapes, this fits one message.
const CONFIG_BYTES_MAX: usize = 24 << 10;

pub struct Supervisor {
    channel: Channel,
    pub history: History,
    inherited: Mutex<Vec<Kept>>,
    restart: Notify,
    is_ready: AtomicBool,
    is_leaving: AtomicBool,
    is_gone: AtomicBool,
}

/// A mount that the previous process has left.
pub struct Kept {
    pub id: u64,
    pub description: String,
    pub device: OwnedFd,
    pub ledger: OwnedFd,
}

/// Whether a supervisor has started this process.
pub fn is_child() -> bool {
    std::env::var_os(CHANNEL_VARIABLE).is_some()
}

/// Whether this process only shows that it could take over. It refuses the restart by failing before [`Supervisor::connect`].
pub fn is_trial() -> bool {
    std::env::var_os(TRIAL_VARIABLE).is_some_and(|value| value == "1")
}

impl Supervisor {
    /// `None` unless a supervisor has started this process. Call it once. It exits if this process was only a trial.
    ///
    /// `config` is the text of the configuration file that this process has read.
    pub fn connect(config: Option<String>) -> anyhow::Result<Option<Arc<Self>>> {
        let Some(number) = std::env::var_os(CHANNEL_VARIABLE) else { return Ok(None) };
        let number: RawFd = number.to_str().and_then(|text| text.parse().ok()).with_context(|| format!("{CHANNEL_VARIABLE} is invalid"))?;
        // SAFETY: this only asks about the number.
        ensure!(number > 2 && unsafe { libc::fcntl(number, libc::F_GETFD) } == 0, "{CHANNEL_VARIABLE} is only for the supervisor to set");

        // Such a supervisor cannot tell a trial from a takeover. This error fails its trial, so its process goes on serving.
        ensure!(
            std::env::var_os(TRIAL_VARIABLE).is_some(),
            "the supervisor has run since release 0.3.0, which is too old for a reload; stop the service or unmount, and start it again. \
             In Kubernetes, drain the node and delete its mounter pod"
        );

        // SAFETY: this program opens everything with FD_CLOEXEC, so an open descriptor without that flag has no owner here.
        let channel = Channel(unsafe { OwnedFd::from_raw_fd(number) });
        fcntl(&channel.0, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
        // The supervisor may have started the program through a descriptor, whose number would be its name.
        nix::sys::prctl::set_name(c"holdfast")?;

        let config = config.filter(|text| text.len() <= CONFIG_BYTES_MAX && !text.contains('\0'));
        channel.send(&FromChild::Hello { writes: ledger::VERSION, reads: ledger::READABLE.into(), config }, &[])?;
        let (history, count) = match channel.receive() {
            Some((Some(FromParent::Start { history, mounts }), _)) => (history, mounts),
            Some((Some(FromParent::Exit), _)) => std::process::exit(0),
            _ => bail!("the supervisor did not answer"),
        };

        let inherited = (0..count).map(|_| match channel.receive() {
            Some((Some(FromParent::Mount(Entry { id, description, .. })), descriptors)) => {
                let [device, ledger] = <[_; 2]>::try_from(descriptors).ok().context("a mount came without its descriptors")?;
                Ok(Kept { id, description, device, ledger })
            }
            _ => bail!("the supervisor did not pass on its mounts"),
        });
        let inherited = Mutex::new(inherited.collect::<anyhow::Result<_>>()?);

        let (restart, is_ready, is_leaving, is_gone) = Default::default();
        let link = Arc::new(Self { channel, history, inherited, restart, is_ready, is_leaving, is_gone });

        let listener = link.clone();
        std::thread::Builder::new().name("supervisor".into()).spawn(move || listener.listen())?;
        Ok(Some(link))
    }

    fn listen(&self) {
        while let Some((message, _)) = self.channel.receive() {
            if matches!(message, Some(FromParent::Restart)) {
                self.restart.notify_one();
            }
        }
        self.is_gone.store(true, Ordering::SeqCst);
        tracing::warn!("the supervisor has ended; this process continues, and its mounts will end with it");
    }

    /// `None` once the supervisor has ended.
    pub fn status(&self) -> Option<Value> {
        let History { pid, socket, restarts, crashes, last_failure, .. } = &self.history;
        let is_ready = self.is_ready.load(Ordering::SeqCst);
        let status = json!({ "pid": pid, "socket": socket, "restarts": restarts, "crashes": crashes, "last_failure": last_failure, "is_ready": is_ready });
        (!self.is_gone.load(Ordering::SeqCst)).then_some(status)
    }

    /// Only the supervisor can reach the service manager.
    pub fn report_status(&self, line: String) {
        self.tell(&FromChild::Status(line));
    }

    pub fn extend_timeout(&self) {
        self.tell(&FromChild::ExtendTimeout);
    }

    /// Lets the program that this process is about to execute connect again.
    pub fn keep_across_exec(&self) {
        let _ = fcntl(&self.channel.0, FcntlArg::F_SETFD(FdFlag::empty()));
    }

    pub(crate) fn take_inherited(&self) -> Vec<Kept> {
        std::mem::take(&mut self.inherited.lock())
    }

    pub(crate) fn keep(
        &self,
        id: u64,
        connection: &Connection,
        lease: Option<std::time::Duration>,
        description: String,
        descriptors: [BorrowedFd<'_>; 2],
    ) -> anyhow::Result<()> {
        // After a crash, the next process decides whether the mount goes or stays as a stopped one.
        let entry = Entry { id, place: connection.place.clone(), survives_crash: true, lease, description };
        let sent = self.channel.send(&FromChild::Keep(entry), &descriptors);
        if self.status().is_some() { sent.context("cannot give the mount to the supervisor") } else { Ok(()) }
    }

    /// The connection of a mount ends only when the supervisor has closed its descriptor too.
    pub(crate) fn release(&self, id: u64) {
        if !self.is_leaving.load(Ordering::SeqCst) {
            self.tell(&FromChild::Release(id));
        }
    }

    /// The mounts stay with the supervisor, whatever this process drops from now on.
    pub(crate) fn leave_mounts(&self) {
        self.is_leaving.store(true, Ordering::SeqCst);
    }

    pub(crate) fn ready(&self) {
        self.is_ready.store(true, Ordering::SeqCst);
        self.tell(&FromChild::Ready);
    }

    pub(crate) fn stopping(&self) {
        self.tell(&FromChild::Stopping);
    }

    /// Cancel-safe. The caller answers with [`Self::refuse`] or [`Self::handed_over`].
    pub(crate) async fn restart_requested(&self) {
        self.restart.notified().await;
    }

    pub(crate) fn refuse(&self, why: &anyhow::Error) {
        self.tell(&FromChild::Refused(format!("{why:#}")));
    }

    pub(crate) fn handed_over(&self) {
        self.is_ready.store(false, Ordering::SeqCst);
        self.tell(&FromChild::HandedOver);
    }

    /// [`Self::listen`] reports a supervisor that has ended.
    fn tell(&self, message: &FromChild) {
        let _ = self.channel.send(message, &[]);
    }
}
