//! Executes a plan. Steps start in order. A fault, and a step that is blocked or marked `overlap`, goes on beside the next ones.

use super::actions::{Mode, races::Races};
use super::excuses::Excuses;
use super::feature::Feature;
use super::model::{BUCKETS, Bucket, Doubts, Model, Place, site_of};
use super::mounts::Clients;
use super::plan::{Plan, Step, Values};
use super::process::Process;
use super::properties::copies::Copies;
use super::site::{Layout, PATIENCE, Site};
use super::sources::Sources;
use super::{commands, growth, metrics, properties};
use crate::clock::SimClock;
use crate::coverage::{Coverage, Kind};
use crate::devices::Pace;
use crate::multinode::World;
use crate::recorder::Recorder;
use crate::setup::Setup;
use crate::trace::Trace;
use crate::{Broken, Bug, Failure, planted, stuck};
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_fs_node::Change;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::cluster::Roles;
use holdfast_objstore_proto::meta::{Command, HistoryChange, Shape};
use holdfast_objstore_proto::parity::Parity;
use holdfast_objstore_proto::{Code, InodeId};
use holdfast_objstore_rpc::sim::Faults;
use parking_lot::Mutex;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Once};
use std::time::Duration;
use tokio::sync::{Notify, RwLock};
use tokio::time::{sleep, timeout};

/// The next step starts after this time, even if the present one is blocked.
const STEP_WAIT: Duration = Duration::from_secs(4);
const WATCH_EVERY: Duration = Duration::from_millis(500);

/// Without these, a check would pass because it never ran.
const REQUIRED_EVENTS: [&str; 30] = [
    "backups restored",
    "clusters filled with short writes",
    "clusters grown from one disk",
    "clusters grown from one host",
    "committed states judged",
    "deletions during a stall",
    "destructive rounds",
    "faults while computing parity",
    "closes that commit",
    "changed tokens judged",
    "copies of versions judged",
    "feeds replayed",
    "files lost beyond the code",
    "gaps reported",
    "harmless rounds",
    "incomplete versions judged",
    "quotas reached",
    "prompt refusals",
    "restores by users judged",
    "overlapping syncs judged",
    "points read back",
    "shared folders judged",
    "slow downloads judged",
    "synced logs judged",
    "tolerated losses inflicted",
    "trees undeleted",
    "disks taken offline",
    "disks brought online",
    "versions read back",
    "webhooks compared with their feeds",
];

/// A run in which every property held. Two runs of one plan are equal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// Of the trace, and of the bytes on every device.
    pub digest: u64,
    /// Virtual time.
    pub seconds: u64,
    pub coverage: Coverage,
    /// The trace, if it was kept.
    pub lines: Vec<String>,
}

type Finishes = Arc<Mutex<BTreeMap<InodeId, usize>>>;

pub struct Run {
    pub settings: Values,
    bug: Option<Bug>,
    pub clock: SimClock,
    pub trace: Arc<Trace>,
    pub coverage: Arc<Mutex<Coverage>>,
    pub recorder: Recorder,
    /// The second one is built for the first replica.
    sites: [OnceCell<Site>; 2],
    pub model: RefCell<Model>,
    pub clients: Clients,
    pub races: Races,
    pub sources: Sources,
    pub consumers: properties::replayed::Consumers,
    pub placements: properties::harmless::Placements,
    pub copies: Arc<Mutex<Copies>>,
    /// Asks for a judgement of the committed state.
    pub state_changed: Arc<Notify>,
    /// For each place. A client holds it shared, and a command that replaces the bucket's contents holds it alone.
    pub gates: Vec<RwLock<()>>,
    /// The operator runs one command at a time.
    pub operator: tokio::sync::Mutex<()>,
    /// The steps that have not ended, by their number.
    pub unfinished: RefCell<BTreeMap<usize, (Mode, String)>>,
    begun_steps: Cell<usize>,
    pub excuses: Excuses,
    pub space: [properties::space::Space; 2],
    pub planted: planted::Calls,
    /// Counts the programs and commands that have ended.
    pub ended_calls: Told<u64>,
    /// How often the leader has finished each file.
    pub finishes: Finishes,
    /// The plan has a step that is a fault.
    pub has_faults: bool,
    /// The plan changes so many files at once that a mount may send commands of 3 MiB.
    has_large_commands: bool,
}

thread_local! {
    /// The first panic on this thread. Tokio would hide the panic of a task.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs a plan, with a bug planted if one is named. With `keep`, the result has the trace.
pub fn run(plan: &Plan, bug: Option<Bug>, keep: bool) -> Result<Report, Failure> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let _ = PANIC.try_with(|first| first.borrow_mut().get_or_insert_with(|| info.to_string()).len());
            report(info);
        }));
    });
    PANIC.take();
    let mut steps = 0;
    let result = crate::in_virtual_time(plan.settings.get("seed"), keep, async |clock, trace| {
        let run = Run::new(plan, bug, clock, trace);
        observe(run.coverage.clone(), run.copies.clone(), run.finishes.clone());
        let result = AssertUnwindSafe(Box::pin(run.execute(&plan.steps))).catch_unwind().await;
        steps = run.begun_steps.get();
        match PANIC.take() {
            Some(why) => Err(("panic", why)),
            None => result.unwrap_or_else(|_| Err(("panic", String::new()))).map(|()| run.report()),
        }
    });
    failpoint::observe_thread(None);
    result.map_err(|failure| Failure { steps, ..failure })
}

/// Counts the marks and the applied commands of this thread.
fn observe(coverage: Arc<Mutex<Coverage>>, copies: Arc<Mutex<Copies>>, finishes: Finishes) {
    failpoint::observe_thread(Some(Box::new(move |event| {
        let mut coverage = coverage.lock();
        event.downcast_ref::<&str>().inspect(|mark| coverage.add(Kind::Mark, mark, 1));
        if let Some(command) = event.downcast_ref::<Command>() {
            copies.lock().note(command);
            if let Command::History(HistoryChange::Finish(files)) = command {
                files.iter().for_each(|(ino, _)| *finishes.lock().entry(*ino).or_default() += 1);
            }
            let (feature, names) = commands::names(command);
            coverage.add(Kind::Event, &format!("commands of {feature:?}"), 1);
            names.into_iter().for_each(|name| coverage.add(Kind::Command, name, 1));
        }
    })));
}

impl Run {
    fn new(plan: &Plan, bug: Option<Bug>, clock: SimClock, trace: Arc<Trace>) -> Run {
        crate::content::IS_COMPRESSIBLE.set(plan.steps.iter().any(|step| step.action.name == "compress"));
        Run {
            clients: Clients::new(plan.settings.index("place")),
            has_faults: plan.steps.iter().any(|step| step.action.mode == Mode::Fault || step.action.name == "linger"),
            has_large_commands: plan.steps.iter().any(|step| step.action.name == "make-many"),
            settings: plan.settings.clone(),
            bug,
            clock,
            recorder: Recorder::new(trace.clone()),
            trace,
            coverage: Arc::default(),
            sites: Default::default(),
            model: RefCell::default(),
            races: Races::default(),
            sources: Sources::default(),
            consumers: Default::default(),
            placements: Default::default(),
            copies: Arc::default(),
            state_changed: Arc::default(),
            gates: (0..20).map(|_| RwLock::default()).collect(),
            operator: Default::default(),
            unfinished: RefCell::default(),
            begun_steps: Cell::default(),
            excuses: Excuses::default(),
            space: Default::default(),
            planted: planted::Calls::new(bug),
            ended_calls: Told::new(0),
            finishes: Arc::default(),
        }
    }

    fn setup(&self) -> Setup {
        let value = |name| self.settings.get(name);
        Setup {
            seed: value("seed"),
            osds: value("disks") as usize,
            code: Code::new(value("k") as u8, value("m") as u8),
            grows: self.settings.is("grows"),
            pace: Pace { percent: value("pace"), ms_max: 3 },
            segment_bytes: value("segment_kib") << 10,
            capacity_bytes: (value("segments") * value("segment_kib")) << 10,
            has_hard_disks: self.settings.is("hard_disks"),
            checkpoint_bytes: value("checkpoint_kib") << 10,
            log_segment_bytes: if self.has_large_commands { 3328 << 10 } else { 320 << 10 },
            budget_bytes: if self.settings.is("tight_memory") { 512 << 10 } else { (32 << 20).max(value("segment_kib") << 12) },
            cold_after: Some(Duration::from_millis(value("cold_ms"))).filter(|age| !age.is_zero()),
            has_small_mounts: self.settings.is("small_mounts"),
            has_shipped_limits: false,
            lease: Some(Duration::from_secs(value("lease"))).filter(|lease| !lease.is_zero()),
            day: Duration::from_secs(value("day")),
            skew: Duration::from_secs(value("skew").min(1)),
        }
    }

    async fn build_first_site(&self) -> Result<(), Broken> {
        let (setup, hosts) = (self.setup(), self.settings.index("hosts"));
        if hosts == 1 {
            self.build_process(0, setup.clone(), self.bug).await?;
            if setup.grows {
                Box::pin(growth::grow(self)).await?;
            }
        } else {
            let world = World::new(setup.clone(), self.bug, self.clock, self.trace.clone());
            world.automatic_code.set(setup.grows || setup.seed.is_multiple_of(2));
            if self.settings.is("previous_level") {
                world.network.start_at_level(FormatLevel::V9);
            }
            world.parity.set(if self.settings.is("node_parity") { Parity::Nodes } else { Parity::Auto });
            world.form(if setup.grows { 1 } else { hosts }, setup.osds as u16).await?;
            let site = self.sites[0].get_or_init(|| Site::new(Layout::Hosts(world), setup.clone()));
            let world = site.world().expect("it was just built");
            if setup.grows {
                Box::pin(growth::grow(self)).await?;
            }

            for host in hosts..hosts + self.settings.index("voters") {
                world.join(host, Roles { meta: true, osd: false }, 0).await?;
            }
            world.change(Change::SetCode(setup.code)).await?;
            world.await_status("three voters", |status| status.health == "ok" && status.tolerance.metadata.hosts > 0).await?;
            world.network.set_faults(self.calm_network());
        }
        for place in 0..3 {
            self.create_bucket(place, if place == 2 { Shape::Flat } else { Shape::Tree }).await?;
            let bucket = Bucket { name: BUCKETS[place].into(), is_flat: place == 2, has_authority: true, ..Bucket::default() };
            self.model.borrow_mut().buckets.insert(place, bucket);
        }
        Ok(())
    }

    async fn build_process(&self, site: usize, setup: Setup, bug: Option<Bug>) -> Result<(), Broken> {
        let process = Process::format(setup.clone(), bug, self.clock, self.trace.clone()).await?;
        process.start(0).await?;
        self.sites[site].get_or_init(|| Site::new(Layout::Process(process), setup));
        Ok(())
    }

    /// The second site is one process with another code.
    pub async fn build_second_site(&self) -> Result<(), Broken> {
        if self.sites[1].get().is_some() {
            return Ok(());
        }
        let first = self.setup();
        let (segment_bytes, budget_bytes) = (first.segment_bytes.max(4352 << 10), first.budget_bytes.max(32 << 20));
        let hardware = Setup {
            osds: 2,
            code: Code::new(1, 1),
            grows: false,
            segment_bytes,
            capacity_bytes: 96 * segment_bytes,
            budget_bytes,
            ..first
        };
        self.build_process(1, Setup { seed: !hardware.seed, ..hardware }, None).await
    }

    /// The first site stands in for the second until that exists.
    pub fn site(&self, number: usize) -> &Site {
        self.sites.get(number).and_then(OnceCell::get).or(self.sites[0].get()).expect("the first site is built first")
    }

    pub fn sites(&self) -> impl Iterator<Item = (usize, &Site)> {
        self.sites.iter().filter_map(OnceCell::get).enumerate()
    }

    pub fn number_of(&self, site: &Site) -> usize {
        usize::from(!std::ptr::eq(site, self.site(0)))
    }

    /// Whether a few steps can fill the site.
    pub fn is_small(&self, site: usize) -> bool {
        let setup = &self.site(site).setup;
        setup.capacity_bytes < 20 * setup.segment_bytes
    }

    /// Whether every host runs, and no fault is under way.
    pub fn is_calm(&self) -> bool {
        let is_running = |site: &Site| (0..site.hosts()).all(|host| site.is_running(host)) && site.busy.borrow().is_empty();
        self.sites().all(|(_, site)| is_running(site)) && self.unfinished.borrow().values().all(|step| step.0 != Mode::Fault)
    }

    pub fn note(&self, what: std::fmt::Arguments<'_>) {
        self.trace.note(what);
    }

    pub fn count(&self, event: &str) {
        self.coverage.lock().add(Kind::Event, event, 1);
    }

    /// Records that a feature has taken effect in a bucket.
    pub fn effect(&self, place: Place, feature: Feature) {
        let (mut model, mut coverage) = (self.model.borrow_mut(), self.coverage.lock());
        let Some(bucket) = model.buckets.get_mut(&place).filter(|bucket| !bucket.features.contains(&feature)) else { return };
        coverage.add(Kind::Feature, &feature.name(), 1);
        bucket.features.iter().for_each(|other| coverage.add(Kind::Pair, &feature.with(*other), 1));
        bucket.features.insert(feature);
    }

    /// The same for each bucket of a site that has data.
    pub fn effect_at(&self, site: usize, feature: Feature) {
        let is_used = |place: &Place| site_of(*place) == site && !self.model.borrow().buckets[place].features.is_empty();
        self.places().into_iter().filter(is_used).for_each(|place| self.effect(place, feature));
    }

    pub fn places(&self) -> Vec<Place> {
        self.model.borrow().buckets.keys().copied().collect()
    }

    /// Works on the reference state, with the doubts of this moment.
    pub fn with<T>(&self, work: impl FnOnce(&mut Model, &Doubts) -> T) -> T {
        let doubts = self.doubts();
        work(&mut self.model.borrow_mut(), &doubts)
    }

    async fn execute(&self, steps: &[Step]) -> Result<(), Broken> {
        self.build_first_site().await?;
        tokio::select! {
            biased;
            broken = self.watch() => Err(broken),
            broken = properties::committed::watch(self), if self.settings.is("commits") => Err(broken),
            () = self.serve_replicas() => Ok(()),
            () = growth::follow_disks(self), if self.settings.is("grows") => Ok(()),
            done = self.take_steps(steps) => done,
        }
    }

    /// The network between faults. With `jitter`, messages overtake each other.
    pub fn calm_network(&self) -> Faults {
        let calm = Faults::default();
        Faults { delay_max: calm.delay_min + Duration::from_millis(self.settings.get("jitter")), ..calm }
    }

    async fn watch(&self) -> Broken {
        let mut listings = properties::shards::Listings::default();
        loop {
            for (number, site) in self.sites() {
                properties::space::watch(self, number);
                site.background().inspect(|leader| leader.service.deliver_events_to(self.consumers.receivers[number].clone()));
                site.background().inspect(|leader| leader.service.replicate_from(self.sources.link()));
            }
            let checked = properties::space::check_reservations(self)
                .and(properties::space::check_waits(self))
                .and(listings.check(self.site(0)).await);
            if let Err(broken) = checked.and(properties::harmless::check_placements(self)) {
                return broken;
            }
            sleep(WATCH_EVERY).await;
        }
    }

    async fn take_steps(&self, steps: &[Step]) -> Result<(), Broken> {
        let (mut jobs, mut is_undisturbed) = (FuturesUnordered::new(), true);
        for (number, step) in (1..).zip(steps) {
            beside(&mut jobs, sleep(Duration::from_millis(step.values.get("pause")))).await?;
            if is_undisturbed {
                properties::shards::check_parity(self.site(0))?;
                is_undisturbed = !step.action.may_stop_osds();
            }

            self.begun_steps.set(number);
            self.note(format_args!("step {number}: {step}"));
            let (mode, (finished, has_finished)) = (step.action.mode, tokio::sync::oneshot::channel::<()>());
            let work = (step.action.run)(self, &step.values)
                .map(move |result| result.map_err(|(promise, why)| (promise, format!("step {number}, {}: {why}", step.action.name))));

            if mode == Mode::Alone {
                beside(&mut jobs, within(work)).await??;
                continue;
            }

            self.unfinished.borrow_mut().insert(number, (mode, step.to_string()));
            jobs.push(work.inspect(move |_| {
                self.unfinished.borrow_mut().remove(&number);
                self.ended_calls.tell(|count| *count += u64::from(mode == Mode::Call));
                drop(finished);
            }));
            let wait = if mode != Mode::Call || step.values.is("overlap") { Duration::ZERO } else { STEP_WAIT };
            let _ = beside(&mut jobs, timeout(wait, has_finished)).await?;
        }

        if is_undisturbed {
            properties::shards::check_parity(self.site(0))?;
        }
        self.note(format_args!("the end"));
        beside(&mut jobs, within(Box::pin(properties::finish(self)))).await?
    }

    fn report(&self) -> Report {
        for (_, site) in self.sites() {
            metrics::count(site, &mut self.coverage.lock());
            (0..site.hosts()).for_each(|host| self.note(format_args!("the devices have the digest {:016x}", site.devices(host).digest())));
        }
        // The joining rule requires each event that a report lists, also with a count of 0.
        REQUIRED_EVENTS.iter().for_each(|event| self.coverage.lock().add(Kind::Event, event, 0));
        self.coverage.lock().add(Kind::Event, properties::contained::JUDGED, 0);
        self.coverage.lock().add(Kind::Event, super::actions::upgrade::RAISED, 0);
        properties::closed::EVENTS.iter().for_each(|event| self.coverage.lock().add(Kind::Event, event, 0));
        super::actions::lingering::required_events().for_each(|event| self.coverage.lock().add(Kind::Event, &event, 0));
        super::actions::owner_quotas::required_events().for_each(|event| self.coverage.lock().add(Kind::Event, &event, 0));
        let (digest, seconds) = (self.trace.digest().0, self.clock.now_ns() / 1_000_000_000);
        Report { digest, seconds, coverage: self.coverage.lock().clone(), lines: self.trace.lines() }
    }
}

async fn within(work: impl Future<Output = Result<(), Broken>>) -> Result<(), Broken> {
    timeout(4 * PATIENCE, work).await.unwrap_or_else(|_| Err(stuck("a check does not end")))
}

/// Awaits `work` while the unfinished steps go on. The first of them that fails ends it.
async fn beside<T>(
    jobs: &mut FuturesUnordered<impl Future<Output = Result<(), Broken>>>,
    work: impl Future<Output = T>,
) -> Result<T, Broken> {
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            biased;
            Some(ended) = jobs.next() => ended?,
            done = &mut work => return Ok(done),
        }
    }
}
