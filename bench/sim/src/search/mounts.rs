//! The client processes of a run: three mounts, and a gateway at each site. A step that needs one starts it if it is not running.

use super::files::{Open, User};
use super::kernel::Kernel;
use super::model::{Author, Doubts, Edit, FileId, HOME, Lost, Outcome, Place, Session, Ticket, site_of, twin_of};
use super::properties::closed::Machines;
use super::properties::told;
use super::run::Run;
use super::site::{Access, PATIENCE, Site, poll};
use crate::clients::{Hung, Tap, Tapped};
use crate::clock::SimClock;
use crate::{Broken, stuck};
use futures::FutureExt;
use holdfast_fs_vfs::{Config, Vfs};
use holdfast_meta_server::Release;
use holdfast_objstore_proto::SessionId;
use holdfast_objstore_s3::Door;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, RwLockWriteGuard};

pub const MOUNTS: usize = 3;
const DAY_NS: i64 = 86_400_000_000_000;
/// More than the clocks of two hosts can differ by.
const SKEW_NS_MAX: u64 = 3_000_000_000;

pub struct Mount {
    /// Each process has its own.
    pub number: usize,
    pub place: Place,
    pub address: String,
    pub vfs: Arc<Vfs>,
    pub access: Access,
    pub kernel: Kernel,
    pub objects: Arc<Hung>,
    pub tap: Arc<Tap>,
    /// The shared files that stay open between steps.
    pub kept: RefCell<BTreeMap<usize, Rc<Open>>>,
    pub is_shut_down: Cell<bool>,
    /// Its last sync has failed, so it may have lost changes when it was shut down.
    pub has_failed_sync: Cell<bool>,
    /// The session whose invalidation the kernel is holding up.
    pub stalled_session: Cell<Option<SessionId>>,
    /// Its count of dropped writes at the last look.
    dropped: Cell<u64>,
}

pub struct Gateway {
    pub number: usize,
    pub tap: Arc<Tap>,
    pub door: Door,
    pub access: Access,
}

/// What a step is using. Other steps leave it alone.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    Name(Place, String),
    File(Place, FileId),
}

pub struct Claimed<'a>(&'a Clients, Claim);

pub struct Clients {
    /// The bucket that each mount is to be on.
    pub wanted: [Cell<Place>; MOUNTS],
    slots: [RefCell<Option<Rc<Mount>>>; MOUNTS],
    starting: [Mutex<()>; MOUNTS],
    gateways: [Mutex<Option<Rc<Gateway>>>; 2],
    processes: Cell<usize>,
    claims: RefCell<BTreeSet<Claim>>,
    /// For each file, when each session last released its lock.
    pub releases: RefCell<BTreeMap<(Place, FileId), BTreeMap<Author, Ticket>>>,
    /// The number of ballast files so far.
    pub ballast: Cell<usize>,
    pub machines: Machines,
}

impl Clients {
    pub fn new(place: Place) -> Clients {
        let (slots, starting, gateways, processes, claims, releases, ballast, machines) = Default::default();
        Clients { wanted: [place; MOUNTS].map(Cell::new), slots, starting, gateways, processes, claims, releases, ballast, machines }
    }

    pub fn running(&self, slot: usize) -> Option<Rc<Mount>> {
        self.slots[slot % MOUNTS].borrow().clone().filter(|mount| !mount.access.power.is_off() && !mount.is_shut_down.get())
    }

    pub fn all(&self) -> Vec<Rc<Mount>> {
        (0..MOUNTS).filter_map(|slot| self.running(slot)).collect()
    }

    pub fn new_number(&self) -> usize {
        self.processes.replace(self.processes.get() + 1)
    }

    pub fn claim(&self, claim: Claim) -> Option<Claimed<'_>> {
        let is_free = self.claims.borrow_mut().insert(claim.clone());
        is_free.then(|| Claimed(self, claim))
    }
}

impl Drop for Claimed<'_> {
    fn drop(&mut self) {
        self.0.claims.borrow_mut().remove(&self.1);
    }
}

impl Run {
    fn client_clock(&self, number: usize) -> SimClock {
        self.clock.skewed(if self.settings.is("skew") { [-40 * DAY_NS, 0, 40 * DAY_NS][number % 3] } else { 0 })
    }

    /// The clock of a local client is that of its process.
    pub async fn connect(&self, site: usize, number: usize) -> Option<(Access, SimClock)> {
        let clock = if self.site(site).world().is_some() { self.client_clock(number) } else { self.clock };
        Some((self.site(site).connect(&format!("client{number}"), clock).await?, clock))
    }

    /// The same when no fault is in the way.
    pub async fn connect_surely(&self, site: usize) -> Result<Access, Broken> {
        self.site(site).leader().await?;
        Ok(self.connect(site, self.clients.new_number()).await.ok_or_else(|| stuck("a client cannot connect"))?.0)
    }

    /// It saves no archives.
    pub async fn start_mount(&self, place: Place) -> Option<Rc<Mount>> {
        self.start_mount_with(place, false).await
    }

    async fn start_mount_with(&self, place: Place, has_archives: bool) -> Option<Rc<Mount>> {
        let (number, kernel, site) = (self.clients.new_number(), Kernel::new(self.settings.get("jitter")), site_of(place));
        let ((access, clock), name) = (self.connect(site, number).await?, self.primary_name(place)?);

        let tap = Tap::new(if self.settings.get("commits") > 1 { self.state_changed.clone() } else { Arc::default() });
        tap.drops_when_full.store(self.planted.drops_when_full(), std::sync::atomic::Ordering::Relaxed);
        let objects = Hung::over(access.objects.clone(), tap.clone());

        // Such a mount stays read-only until a step writes on it, as after `mount -o remount,rw`.
        let starts_read_only = number % 2 == 1;
        let config = Config {
            group: access.group.clone(),
            starts_read_only,
            notes_reads: !starts_read_only,
            ..self.site(site).setup.mount_config()
        };
        let config = if has_archives { self.planted.with_archives(config, self.clients.machines.add(number, place)) } else { config };
        let connect = Vfs::connect(
            Arc::new(Tapped { inner: access.meta.clone(), tap: tap.clone() }),
            objects.clone(),
            name,
            Arc::new(kernel.clone()),
            access.budget.clone(),
            Arc::new(clock),
            config,
        );
        let vfs = access.power.during(connect).await?.ok()?;

        kernel.attach(&vfs);
        // A dead process reaches nobody, so this only ends its tasks.
        let (dying, runtime) = (Arc::downgrade(&vfs), tokio::runtime::Handle::current());
        access.power.on_cut(move || drop(dying.upgrade().map(|vfs| runtime.spawn(async move { vfs.shutdown().await }))));

        self.note(format_args!("client{number} mounts place {place} as {}", vfs.session_id()));
        let (address, (kept, is_shut_down, has_failed_sync, stalled_session, dropped)) = (format!("client{number}"), Default::default());
        Some(Rc::new(Mount {
            number,
            place,
            address,
            vfs,
            access,
            kernel,
            objects,
            tap,
            kept,
            is_shut_down,
            has_failed_sync,
            stalled_session,
            dropped,
        }))
    }

    /// A program on a mount. `None` if the mount cannot start now, or a command is replacing its bucket.
    pub async fn user(&self, slot: usize) -> Option<User<'_>> {
        let (clients, slot) = (&self.clients, slot % MOUNTS);
        let _starting = clients.starting[slot].lock().await;
        if let Some(mount) = clients.running(slot) {
            return Some(User::new(self, self.gates[mount.place].try_read().ok()?, mount));
        }
        let is_mountable =
            |place: &Place| self.model.borrow().buckets.get(place).is_some_and(|bucket| !bucket.is_flat && !bucket.is_replica);
        let wanted = clients.wanted[slot].get();
        let place = [wanted, twin_of(wanted)].into_iter().find(is_mountable).unwrap_or(HOME);
        let gate = self.gates[place].try_read().ok()?;
        let is_remote = self.site(site_of(place)).world().is_some();
        let mount = self.start_mount_with(place, is_remote && self.settings.is("archives")).await?;
        if self.settings.get("closing_mounts") >> slot & 1 == 1 {
            mount.vfs.commit_at_close();
        }

        self.excuses.watch(&mount);
        clients.slots[slot].replace(Some(mount.clone()));
        Some(User::new(self, gate, mount))
    }

    /// The caller makes sure that no step is using the mount.
    pub async fn unmount(&self, mount: Rc<Mount>) -> Result<(), Broken> {
        let user = User::without_gate(self, mount.clone());
        user.perform(user.close_kept()).await?;
        if !mount.access.power.is_off() {
            told::check_evictions(self, &mount)?;
        }
        mount.has_failed_sync.set(true);
        user.perform(user.sync_mount(true)).await?;
        self.excuses.forget(&mount);
        mount.is_shut_down.set(true);
        mount.access.end();
        Ok(())
    }

    /// Waits until no client uses the bucket, and keeps them away. Its files are closed, and with `unmounts` its mounts end.
    pub async fn exclusive(&self, place: Place, unmounts: bool) -> Result<RwLockWriteGuard<'_, ()>, Broken> {
        let gate = self.gates[place].write().await;
        for mount in self.clients.all().into_iter().filter(|mount| mount.place == place) {
            let user = User::without_gate(self, mount.clone());
            if unmounts { self.unmount(mount).await? } else { user.perform(user.close_kept()).await? }
        }
        Ok(gate)
    }

    pub async fn gateway(&self, site: usize) -> Option<Rc<Gateway>> {
        let mut gateway = self.clients.gateways[site].lock().await;
        if gateway.as_ref().is_none_or(|gateway| gateway.access.power.is_off()) {
            let number = self.clients.new_number();
            let access = self.connect(site, number).await?.0;
            let tap = Arc::<Tap>::default();
            let backend = access.backend(&self.site(site).setup, tap.clone());
            *gateway = Some(Rc::new(Gateway { number, tap, door: access.power.during(backend.open()).await?.ok()?, access }));
        }
        gateway.clone()
    }

    /// Afterwards none of its failed requests can take effect.
    pub async fn stop_gateway(&self, site: usize) {
        let Some(gateway) = self.clients.gateways[site].lock().await.take() else { return };
        // A request for another bucket may be under way.
        poll(Duration::from_secs(60), || (Rc::strong_count(&gateway) == 1).then_some(())).await;
        gateway.access.power.during(tokio::time::timeout(Duration::from_secs(60), gateway.door.close())).await;
        gateway.access.end();
    }

    /// The mount's present session.
    pub fn author(&self, mount: &Mount) -> Author {
        let (id, sessions) = (mount.vfs.session_id(), &mut self.model.borrow_mut().sessions);
        sessions.iter().rposition(|session| (session.id, session.process) == (id, mount.number)).unwrap_or_else(|| {
            sessions.push(Session {
                id,
                process: mount.number,
                site: site_of(mount.place),
                predecessors: mount.vfs.sessions_ended(),
                has_ended: false,
                is_struck: false,
            });
            sessions.len() - 1
        })
    }

    /// A mount learns of its eviction late, so the leader's list counts too. Without a leader, every session is in doubt.
    pub fn doubts(&self) -> Doubts {
        let mounts = self.clients.all();
        for mount in &mounts {
            self.note_written_pages(mount);
            self.note_dropped_writes(mount);
            super::properties::space::note_passing_overwrites(self, mount);
        }
        self.clients.machines.note_returns(&mut self.model.borrow_mut());

        let (mut lost, mut listed) = (Lost::new(), BTreeMap::new());
        for (author, session) in self.model.borrow_mut().sessions.iter_mut().enumerate() {
            let own = mounts.iter().find(|mount| mount.number == session.process);
            session.has_ended |=
                own.is_none_or(|own| own.vfs.session_id() != session.id || own.vfs.sessions_ended() > session.predecessors);
            let list = || self.site(session.site).background().map(|leader| leader.service.status().sessions).unwrap_or_default();
            if session.has_ended
                || self.excuses.cause_for(session.site, session.process).is_some()
                    && !listed.entry(session.site).or_insert_with(list).iter().any(|s| s.id == session.id)
            {
                lost.insert(author);
            }
        }
        Doubts { lost, now_ns: self.clock.now_ns() + SKEW_NS_MAX }
    }

    /// The same, with the sessions that a fault of the plan may be about to end.
    pub fn suspicions(&self) -> Doubts {
        let mut doubts = self.doubts();
        doubts
            .lost
            .extend(self.model.borrow().sessions.iter().enumerate().filter(|(_, session)| session.is_struck).map(|(author, _)| author));
        doubts
    }

    /// If the OSDs fail beyond what a write tolerates, a mount records a loss and goes on. That excuses no closed new file that it keeps.
    fn note_dropped_writes(&self, mount: &Mount) {
        let dropped = mount.vfs.dropped_writes();
        if mount.dropped.replace(dropped) == dropped || !self.site(site_of(mount.place)).may_drop_writes.get() {
            return;
        }
        let author = Some(self.author(mount));
        let model = &mut *self.model.borrow_mut();
        let files = model.tree(mount.place).files.values_mut().filter(|file| file.keeper().is_none());
        for change in files.flat_map(|file| &mut file.changes) {
            if change.author == author && change.cover.is_none() && change.outcome == Outcome::Done {
                change.may_be_dropped = true;
            }
        }
    }

    fn note_written_pages(&self, mount: &Mount) {
        let model = &mut *self.model.borrow_mut();
        for (store, is_written) in mount.kernel.take_written() {
            let (now, files) = (model.tick(), model.tree(mount.place).files.values_mut());
            for change in
                files.flat_map(|file| &mut file.changes).filter(|change| matches!(change.what, Edit::Store { id, .. } if id == store))
            {
                (change.outcome, change.answered) = (if is_written { Outcome::Done } else { Outcome::Unsure }, now);
            }
        }
    }

    /// Waits until each leader lists the sessions of the running mounts, and of no others. Every loss has then been passed on.
    ///
    /// The session of a mount that is gone may linger for a day. The operator evicts it, but only after its lease has ended.
    pub async fn await_sessions(&self) -> Result<(), Broken> {
        let running = |number: usize| {
            let mounts = self.clients.all().into_iter().filter(|mount| site_of(mount.place) == number);
            BTreeSet::from_iter(mounts.map(|mount| mount.vfs.session_id()))
        };
        let agrees = |(number, site): (usize, &Site)| {
            let Some(leader) = site.background() else { return false };
            let sessions = leader.service.status().sessions;
            let running = running(number);

            for abandoned in sessions.iter().filter(|session| session.is_lingering && !running.contains(&session.id)) {
                // The eviction continues in the background, and the next poll repeats one that a failover has interrupted.
                let _ = leader.service.evict(abandoned.id, Release::AfterLease, Duration::ZERO).now_or_never();
            }
            BTreeSet::from_iter(sessions.iter().filter(|session| session.caching).map(|session| session.id)) == running
        };

        poll(PATIENCE, || self.sites().all(agrees).then_some(()))
            .await
            .ok_or_else(|| stuck("the leader and the mounts disagree on the sessions"))
    }

    /// Waits until no step of `mode` is left.
    pub async fn await_steps(&self, mode: super::actions::Mode) -> Result<(), Broken> {
        let left = || Vec::from_iter(self.unfinished.borrow().values().filter(|step| step.0 == mode).map(|step| step.1.clone()));
        poll(PATIENCE, || left().is_empty().then_some(())).await.ok_or_else(|| stuck(format!("these steps do not end: {:?}", left())))
    }
}
