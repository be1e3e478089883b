//! Whether a site may be full, judged by the bytes that the reference state says are live or retained.
//! A full site keeps its reservations, and refuses other writes promptly.

use super::bounded::{FACTOR, SLACK_BYTES, distinct_bytes};
use super::facts;
use crate::cluster::name;
use crate::search::model::{HOME, site_of};
use crate::search::mounts::Mount;
use crate::search::run::Run;
use crate::{Broken, stuck};
use holdfast_meta_core::read;
use holdfast_meta_server::Service;
use holdfast_objstore_client::Objects;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::shard::OsdSpace;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The rest may be lost at the ends of segments, which hold only one to four large shards here.
const FULL_PERCENT: u64 = 66;

const REFUSAL_TIME_MAX: Duration = Duration::from_secs(2);
/// A deleted file waits for the grace of earlier ones, and then for its own.
const WORK_GAP_MAX: Duration = Duration::from_secs(5);

/// The counts of one site, in bytes of data.
#[derive(Default)]
pub struct Space {
    /// The free bytes of an empty OSD.
    osd_bytes: Cell<u64>,
    /// The part of the written bytes that nothing needs.
    pub unneeded: Cell<u64>,
    /// The written bytes at the last look.
    seen: Cell<u64>,
    /// The part of them that may be stored as whole copies: what was written during a fault, or as a flood of short writes.
    narrowed: Cell<u64>,
    /// An OSD has been out of service or was added, so the OSDs may be unevenly full.
    is_uneven: Cell<bool>,
    /// The codes that the cluster has chosen for its first bucket.
    automatic_codes: RefCell<BTreeSet<Code>>,
    /// The count of reclamation's work at the last look.
    work: Cell<Option<u64>>,
    /// The looks at which that count had changed, or a fault could delay an answer.
    busy_at: RefCell<Vec<Instant>>,
    late_refusal: RefCell<Option<String>>,
    /// A fault has taken space away since the last audit.
    pub has_shortage: Cell<bool>,
}

impl Space {
    pub fn note_whole_copies(&self, bytes: u64) {
        self.narrowed.update(|narrowed| narrowed + bytes);
    }

    pub fn note_shortage(&self) {
        self.has_shortage.set(true);
        self.is_uneven.set(true);
    }
}

/// After a refusal, a mount commits the files that it has overwritten ahead of its queue, because that frees space.
pub fn note_passing_overwrites(run: &Run, mount: &Mount) {
    let mut refused_at = mount.tap.refused_at.lock();
    if refused_at.is_none() {
        return;
    }
    refused_at.take_if(|at| at.elapsed() > WORK_GAP_MAX);

    let model = &mut *run.model.borrow_mut();
    let Some(bucket) = model.buckets.get_mut(&mount.place) else { return };
    let is_own = |author: Option<usize>| author.is_some_and(|author| model.sessions[author].process == mount.number);
    for file in bucket.tree.files.values_mut() {
        if file.changes.iter().any(|change| change.is_overwrite && is_own(change.author)) {
            file.changes.iter_mut().for_each(|change| change.has_passed |= is_own(change.author));
        }
    }
}

/// Call it once the site is built, and then at short intervals.
pub fn watch(run: &Run, number: usize) {
    let site = run.site(number);
    let space = &run.space[number];
    let disks = site.disks();

    if space.osd_bytes.get() == 0 {
        space.osd_bytes.set(disks.iter().filter_map(|disk| Some(disk.state.as_ref()?.service().space().free)).max().unwrap_or(0));
    }

    let written = run.model.borrow().written[number];
    let new = written - space.seen.replace(written);
    let is_draining = disks.iter().any(|disk| site.is_draining(disk));
    if is_draining || !site.is_whole.get() || !site.hurt.borrow().is_empty() {
        space.narrowed.update(|bytes| bytes + new);
        space.is_uneven.set(true);
    }

    if disks.len() != site.setup.osds * if number == 0 { run.settings.index("hosts") } else { 1 } {
        space.is_uneven.set(true);
    }

    let leader = site.background();
    if run.is_small(number) && site.world().is_some_and(|world| world.automatic_code.get()) {
        let home = leader.as_ref().and_then(|leader| leader.service.bucket(&run.bucket_name(HOME)?).ok());
        space.automatic_codes.borrow_mut().extend(home.map(|bucket| bucket.code));
    }
    let work = progress(run, number);
    if space.work.replace(work) != work || work.is_none() {
        space.busy_at.borrow_mut().push(Instant::now());
    }
}

/// Grows when the site frees a file, deletes, rewrites or cleans. Whether a deleted file returns any space shows only once it is freed.
/// `None` during a fault, which can delay an answer or leave credit with a silent mount.
fn progress(run: &Run, number: usize) -> Option<u64> {
    let site = run.site(number);
    let is_sound = !run.has_faults || run.is_calm() && site.is_whole.get() && site.hurt.borrow().is_empty() && !run.excuses.has_causes();
    let service = site.background().filter(|_| is_sound)?.service.clone();
    let cleaned: u64 =
        site.disks().iter().filter_map(|disk| Some(disk.state.as_ref()?.osd.as_ref()?.metrics().segments_cleaned.get())).sum();
    let mounts = run.clients.all().into_iter().filter(|mount| site_of(mount.place) == number);
    let garbage: u64 = mounts.map(|mount| mount.vfs.metrics().vfs_stripes_deleted.get()).sum();
    Some(cleaned + garbage + service.metrics().orphans_reaped.get() + service.metrics().stripes_deleted.get() + service.rewritten_bytes())
}

/// An upper bound for the share of the fullest OSD that the data needs.
pub fn percent_needed(run: &Run, number: usize) -> u64 {
    watch(run, number);
    let site = run.site(number);
    let space = &run.space[number];
    let model = run.model.borrow();
    let codes = site.codes.borrow();
    let mut bytes = model.written[number].saturating_sub(space.unneeded.get()) + model.fragmented.values().sum::<u64>() * model.freezes;
    if model.has_received[number] {
        bytes += model.written.iter().sum::<u64>();
    }
    if model.freezes > 0 {
        // A hold keeps the data in its former code too.
        bytes *= codes.len() as u64;
    }
    bytes += 3 * facts::own_bytes(site);
    let narrowed = space.narrowed.get().min(bytes);
    let automatic_codes = space.automatic_codes.borrow();
    let on_one_osd = codes.iter().chain(automatic_codes.iter()).map(|code| {
        let sharers = if space.is_uneven.get() { code.n() } else { site.disks().len().max(code.n()) };
        narrowed + (bytes - narrowed) / u64::from(code.k) * code.n() as u64 / sharers as u64
    });
    100 * on_one_osd.max().unwrap_or(0) / space.osd_bytes.get().max(1)
}

pub fn may_be_full(run: &Run, site: usize) -> bool {
    run.space[site].has_shortage.get() || run.is_small(site) && percent_needed(run, site) >= FULL_PERCENT
}

/// After an audit: without snapshots, holds and versions, the first site needs only what Bounded allows for its live data.
pub async fn recount(run: &Run) -> Result<(), Broken> {
    if !run.is_small(0) || !run.model.borrow().versioned.is_empty() {
        return Ok(());
    }
    let ballast = |service: &Service| {
        let mut bytes = 0;
        for bucket in run.places().into_iter().filter(|place| site_of(*place) == 0).filter_map(|place| run.bucket_name(place)) {
            if !service.snapshots(&bucket)?.is_empty() || !service.holds()?.is_empty() {
                return Ok(None);
            }
            let id = service.bucket(&bucket)?.id;
            for number in 0..run.clients.ballast.get() {
                bytes += service.read(|kv| read::resolve(kv, id, &name(&format!("ballast/{number}"))))?.map_or(0, |(attr, _)| attr.size);
            }
        }
        Ok(Some(bytes))
    };
    let Some(ballast) = run.query(0, ballast).await?.map_err(stuck)? else { return Ok(()) };
    let live = distinct_bytes(run, 0);
    let model = run.model.borrow();
    let needed = ballast + FACTOR * live + model.unreferenced + SLACK_BYTES;
    run.space[0].unneeded.update(|bytes| bytes.max(model.written[0].saturating_sub(needed)));
    Ok(())
}

/// Sound disks never refuse a write whose space a mount has reserved.
pub fn check_reservations(run: &Run) -> Result<(), Broken> {
    for mount in run.clients.all().iter().filter(|mount| mount.access.objects.metrics().reserved_refusals() > 0) {
        // A session's credit ends with the session.
        if !run.space[site_of(mount.place)].is_uneven.get() && mount.vfs.sessions_ended() == 0 {
            return Err(("Told", format!("sound disks refused a reserved write; {}", describe(run, mount))));
        }
    }
    Ok(())
}

/// A write has got ENOSPC. It may have waited only while the site was freeing something. [`check_waits`] returns the verdict.
pub fn judge_wait(run: &Run, mount: &Mount, began: Instant) {
    let space = &run.space[site_of(mount.place)];
    watch(run, site_of(mount.place));
    let (mut last, mut gap) = (began, Duration::ZERO);
    for &at in space.busy_at.borrow().iter().filter(|at| **at > began) {
        (last, gap) = (at, gap.max(at - last));
    }
    if last.elapsed() > REFUSAL_TIME_MAX || gap > WORK_GAP_MAX {
        let idle = gap.max(last.elapsed());
        space.late_refusal.replace(Some(format!("a refused write waited {idle:?} while nothing was freed; {}", describe(run, mount))));
    }
}

pub fn check_waits(run: &Run) -> Result<(), Broken> {
    run.space.iter().find_map(|space| space.late_refusal.take()).map_or(Ok(()), |why| Err(("Told", why)))
}

/// The start of a write.
pub struct Attempt {
    at: Instant,
    progress: Option<u64>,
}

impl Attempt {
    pub fn begin(run: &Run, mount: &Mount) -> Attempt {
        Attempt { at: Instant::now(), progress: progress(run, site_of(mount.place)) }
    }

    /// The write has got ENOSPC. The site was exhausted all along if it has freed, deleted, rewritten and cleaned nothing meanwhile.
    pub fn check_refusal(self, run: &Run, mount: &Mount) -> Result<(), Broken> {
        let took = self.at.elapsed();
        if took <= REFUSAL_TIME_MAX {
            run.count("prompt refusals");
        } else if self.progress.is_some() && self.progress == Attempt::begin(run, mount).progress {
            return Err(("Told", format!("an exhausted site took {took:?} to refuse a write; {}", describe(run, mount))));
        }
        check_reservations(run)
    }
}

fn describe(run: &Run, mount: &Mount) -> String {
    let site = run.site(site_of(mount.place));
    let ledger = |objects: &dyn Objects| objects.admission().describe(mount.vfs.session_id(), site.setup.code);
    let leader = site.background().map(|leader| {
        let (service, ledger) = (&leader.service, ledger(&*leader.packs.objects));
        let failures = service.metrics().pack_failures.get();
        format!("{} deletions due, {} worn bytes, {failures} failed rounds, {ledger}", service.returning(), service.worn_bytes())
    });
    let osds = reports(run, site_of(mount.place));
    format!("{}: {}; the leader: {leader:?}; the OSDs: {osds:?}", mount.address, ledger(&*mount.access.objects))
}

pub fn reports(run: &Run, site: usize) -> Vec<OsdSpace> {
    run.site(site).disks().iter().filter_map(|disk| Some(disk.state.as_ref()?.space())).collect()
}
