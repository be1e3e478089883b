//! The faults that may cause errors. Each excuse has a cause, names the clients that it covers, and ends when they have healed.
//!
//! Lost writes outlive their excuse, and reach other mounts. They cover only the files that the lost mount may have been writing.

use super::model::{Place, site_of};
use super::mounts::Mount;
use super::run::Run;
use crate::clients::Tap;
use holdfast_objstore_proto::InodeId;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A reported loss is withdrawn with the reporter's next list of files, and then with each other mount's next heartbeat.
const WITHDRAWAL_TIME: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Victim {
    /// Every client of a site.
    Site(usize),
    /// The sessions of one mount, by the number of its process.
    Mount(usize),
}

/// A mount that has run since the last audit.
struct Writer {
    place: Place,
    tap: Arc<Tap>,
    /// Its counts of ended sessions and of dropped writes at that audit.
    ended: u64,
    dropped: u64,
}

#[derive(Default)]
pub struct Excuses {
    causes: RefCell<BTreeMap<Victim, &'static str>>,
    /// By the number of the process.
    writers: RefCell<BTreeMap<usize, Writer>>,
    /// The files with a loss from before the last audit that may still wait for a descriptor.
    unreported: RefCell<BTreeSet<(Place, InodeId)>>,
    /// The files whose loss a descriptor has received since that audit.
    reported: RefCell<BTreeSet<(Place, InodeId)>>,
    /// The files in which a running mount may have dropped writes before that audit, by its process.
    own_losses: RefCell<BTreeSet<(usize, InodeId)>>,
    own_reports: RefCell<BTreeSet<(usize, InodeId)>>,
}

impl Excuses {
    pub fn cause(&self, victim: Victim) -> Option<&'static str> {
        self.causes.borrow().get(&victim).copied()
    }

    pub fn has_causes(&self) -> bool {
        !self.causes.borrow().is_empty()
    }

    pub fn has_reports(&self) -> bool {
        !self.reported.borrow().is_empty()
    }

    pub fn has_struck_mount(&self) -> bool {
        self.causes.borrow().keys().any(|victim| matches!(victim, Victim::Mount(_)))
    }

    /// The cause for which any call of a client may fail.
    pub fn cause_for(&self, site: usize, process: usize) -> Option<&'static str> {
        self.cause(Victim::Mount(process)).or(self.cause(Victim::Site(site)))
    }

    /// From now on, the mount can lose only what it writes next.
    pub fn watch(&self, mount: &Mount) {
        mount.tap.writable.lock().clear();
        mount.tap.prefetching.lock().clear();
        let writer =
            Writer { place: mount.place, tap: mount.tap.clone(), ended: mount.vfs.sessions_ended(), dropped: mount.vfs.dropped_writes() };
        self.writers.borrow_mut().insert(mount.number, writer);
    }

    /// The mount has ended in order.
    pub fn forget(&self, mount: &Mount) {
        if !mount.has_failed_sync.get() && self.cause_for(site_of(mount.place), mount.number).is_none() {
            self.writers.borrow_mut().remove(&mount.number);
        }
    }

    /// The sessions of a mount that have ended since the last audit.
    pub fn ended_sessions(&self, mount: &Mount) -> u64 {
        self.writers.borrow().get(&mount.number).map_or(0, |writer| mount.vfs.sessions_ended() - writer.ended)
    }

    pub fn note_report(&self, mount: &Mount, ino: InodeId) {
        self.reported.borrow_mut().insert((mount.place, ino));
        self.end_own_loss(mount, ino);
    }

    /// The mount has reported the file's loss, or has synced the file without an error. The next audit ends the excuse.
    pub fn end_own_loss(&self, mount: &Mount, ino: InodeId) {
        self.own_reports.borrow_mut().insert((mount.number, ino));
    }

    /// `None` stands for any file.
    pub fn has_own_loss(&self, process: usize, ino: Option<InodeId>) -> bool {
        self.own_losses.borrow().iter().any(|(owner, file)| *owner == process && ino.is_none_or(|ino| ino == *file))
    }
}

impl Run {
    pub fn excuse(&self, victim: Victim, cause: &'static str) {
        if self.excuses.causes.borrow_mut().insert(victim, cause).is_none() {
            self.note(format_args!("{victim:?} may get errors: {cause}"));
        }
    }

    pub fn excuse_site(&self, site: &super::site::Site, cause: &'static str) {
        self.excuse(Victim::Site(self.number_of(site)), cause);
    }

    /// How many losses a descriptor of the file may report. `None` stands for any file of the bucket.
    pub fn possible_losses(&self, place: Place, ino: Option<InodeId>) -> u64 {
        let mounts = self.clients.all();
        let site = self.site(site_of(place));
        // Nobody knows the files of a mount that dies together with the leader.
        let known = ino.filter(|_| site.is_whole.get() || site.world().is_none());
        let is_waiting = self.excuses.unreported.borrow().iter().any(|(at, file)| *at == place && ino.is_none_or(|ino| ino == *file));
        let mut losses = u64::from(is_waiting);
        for (number, writer) in self.excuses.writers.borrow().iter().filter(|(_, writer)| writer.place == place) {
            let is_lost = self.excuses.cause(Victim::Mount(*number)).is_some() || mounts.iter().all(|mount| mount.number != *number);
            if is_lost && known.is_none_or(|ino| writer.tap.possibly_held().contains(&ino)) {
                let used = self.model.borrow().sessions.iter().filter(|s| s.process == *number && s.predecessors >= writer.ended).count();
                losses += used.max(1) as u64;
            }
        }
        losses
    }

    /// No program runs meanwhile.
    pub async fn await_withdrawals(&self) {
        if self.excuses.has_reports() {
            tokio::time::sleep(WITHDRAWAL_TIME).await;
        }
    }

    /// The faults are over, every file is closed and every mount is synced. A site with a hurt disk has not healed yet.
    pub fn end_excuses(&self) {
        let mounts = self.clients.all();
        let reported = self.excuses.reported.take();
        let mut unreported = self.excuses.unreported.borrow_mut();
        unreported.retain(|file| !reported.contains(file));

        let own_reports = self.excuses.own_reports.take();
        let mut own_losses = self.excuses.own_losses.borrow_mut();
        own_losses.retain(|file| !own_reports.contains(file));

        for (number, writer) in self.excuses.writers.take() {
            let own = mounts.iter().find(|mount| mount.number == number);
            if own.is_some_and(|own| own.vfs.dropped_writes() > writer.dropped) {
                own_losses.extend(writer.tap.writable.lock().iter().map(|ino| (number, *ino)));
            }
            if own.is_none_or(|own| own.vfs.sessions_ended() > writer.ended || own.vfs.dropped_writes() > writer.dropped) {
                unreported.extend(writer.tap.possibly_held().iter().map(|ino| (writer.place, *ino)));
                self.model.borrow_mut().has_cut_off_writer = true;
            }
        }

        mounts.iter().for_each(|mount| self.excuses.watch(mount));
        let is_hurt = |site: usize| !self.site(site).hurt.borrow().is_empty();
        self.excuses.causes.borrow_mut().retain(|victim, _| matches!(victim, Victim::Site(site) if is_hurt(*site)));
        self.sites().filter(|(number, _)| !is_hurt(*number)).for_each(|(_, site)| site.may_drop_writes.set(false));

        self.model.borrow_mut().sessions.iter_mut().for_each(|session| session.is_struck = false);
        self.clients.releases.take();
        self.planted.heal();
    }
}
