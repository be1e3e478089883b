//! The OSDs of a single process: draining, removing, the checks that no stripe still needs one, and what repair is told.

mod disks;

use super::{Change, OsdAuthority, OsdHost, OsdTable, ROOM_MORE_PARTS, steps};
use crate::{Background, DiskRecords, ServiceRanges};
use anyhow::ensure;
use holdfast_meta_manager::{uncommitted_refusal, unconfirmed_refusal, unsynced_refusal};
use holdfast_meta_server::Service;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::units::MIB;
use holdfast_objstore_client::Cluster;
use holdfast_objstore_host::osd::Opened;
use holdfast_objstore_host::state::OsdState;
use holdfast_objstore_proto::scan::Tolerance;
use holdfast_objstore_proto::{Code, OsdId, StripeId, StripeMeta};
use holdfast_objstore_repair::reconcile;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Stripes looked at in one step.
const PAGE: usize = 1024;
/// Writes are published within this time, and what came to nothing is deleted …
const PUBLISHED_WITHIN: Duration = Duration::from_secs(20);
/// … and so often it is looked whether they are.
const LOOK_AT_LAST: Duration = Duration::from_millis(500);
/// A stripe written before a change may be published after it: everything is looked at once more, this much later.
const LOOK_AGAIN: Duration = Duration::from_secs(15);
/// Stripes that lack a shard, looked at one by one.
const LACKING_MAX: usize = 1000;
/// So long a stripe may lack a shard before `status` tells: on a busy machine some come late, and are made at once.
const LATE: Duration = Duration::from_secs(10);

/// A single process, which decides about its OSDs itself.
pub struct Single {
    pub background: Arc<Background>,
    pub osds: Arc<OsdTable>,
    pub disks: DiskRecords,
    pub(super) unconfirmed: Arc<AtomicBool>,
    /// Stripes that were published without all their shards, and since when that is known.
    lacking: Mutex<BTreeMap<StripeId, Instant>>,
}

/// What stripes say of an OSD.
#[derive(Default)]
struct Named {
    /// Stripes with a shard on it.
    stripes: u64,
    /// Of those, the ones that could not be read without it.
    needed: u64,
    /// Of those, the ones whose code has no parity: no repair makes up for it.
    bare: u64,
}

impl OsdAuthority for Single {
    fn metadata(&self) -> Option<Arc<Service>> {
        Some(self.background.service.clone())
    }

    fn change<'a>(&'a self, local: &'a dyn OsdHost, change: Change) -> BoxFuture<'a, anyhow::Result<String>> {
        Box::pin(async move {
            let _one = self.osds.begin_change().await?;
            let said = match change {
                Change::Replace(id, dir, format) => local.replace(id, dir, format).await?,
                Change::Add(dir, format) => local.add(dir, format).await?,
                Change::Drain(id, on) => self.drain(local, id, on).await?,
                Change::Remove(id) => self.remove(local, id).await?,
            };
            self.look_at_osds();
            Ok(said)
        })
    }

    fn new_osd_id(&self) -> BoxFuture<'_, anyhow::Result<OsdId>> {
        Box::pin(async { Ok(OsdId(self.osds.layout().next_osd())) })
    }

    fn refuse_needed<'a>(&'a self, local: &'a dyn OsdHost, osd: &'a OsdState) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(self.check_not_needed(local, osd))
    }

    fn damage(&self, osd: &OsdState) -> Option<String> {
        let repair = &self.background.repair;
        if self.looked_through(osd) && repair.suspects(osd.id) == 0 {
            if osd.repaired() {
                repair.forgive(osd.id);
            }
            // What is beyond repair may still be in there.
            if osd.lost_segments() > 0 && repair.progress().lost == 0 {
                osd.reuse_lost();
            }
        }
        osd.lack().or_else(|| match repair.suspects(osd.id) {
            0 => None,
            // The metadata names what it has long given back: that is not the OSD's fault.
            _ if self.unconfirmed.load(Ordering::Acquire) => None,
            n => Some(format!("{n} of its shards are corrupt or missing and wait for repair")),
        })
    }

    fn fence<'a>(&'a self, opened: &'a Opened) -> BoxFuture<'a, anyhow::Result<()>> {
        let ranges = ServiceRanges(self.background.service.clone());
        Box::pin(async move { reconcile::fence(&opened.osd, &ranges).await.map(drop).map_err(anyhow::Error::msg) })
    }

    fn on_set_changed(&self, all: Vec<Arc<OsdState>>) {
        self.cluster().set_osds(self.osds.services());
        all.iter().for_each(|osd| self.cluster().set_leaving(osd.id, osd.leaving()));
    }

    fn on_created(&self, osd: &OsdState) {
        // A walk that begins from here on sees it.
        osd.came_at(self.background.repair.now());
    }

    fn on_returned(&self, osd: &OsdState) {
        osd.came_at(self.background.repair.now());
        self.look_at_osds();
    }

    fn on_given_up(&self, osd: OsdId) {
        self.cluster().set_leaving(osd, true);
        self.look_at_osds();
    }

    fn look_at_osds(&self) {
        let repair = self.background.repair.clone();
        repair.look_at_all();
        tokio::spawn(async move {
            tokio::time::sleep(LOOK_AGAIN).await;
            repair.look_at_all();
        });
    }

    fn look_at_stripes(&self) {
        if let Ok(missing) = self.background.service.stripes_missing(None, LACKING_MAX) {
            let mut known = self.lacking.lock();
            *known = missing.iter().map(|s| (s.id, known.get(&s.id).copied().unwrap_or_else(Instant::now))).collect();
        }
    }
}

impl Single {
    pub fn new(background: Background, osds: Arc<OsdTable>, unconfirmed: Arc<AtomicBool>) -> Single {
        let disks = DiskRecords::new(background.service.clone());
        Single { disks, background: Arc::new(background), osds, unconfirmed, lacking: Mutex::default() }
    }

    pub fn stripes_long_incomplete(&self) -> usize {
        self.lacking.lock().values().filter(|since| since.elapsed() >= LATE).count()
    }

    /// What the weakest stripe survives while the cluster is not healthy. `None` without stripes.
    ///
    /// Nothing is promised until a census has counted the present OSDs. Stripes with holes may be newer than it, so they are counted here.
    pub fn degraded_tolerance(&self) -> Option<Tolerance> {
        let repair = &self.background.repair;
        let nothing = Some(Tolerance::default());
        let Some(census) = repair.census().filter(|_| repair.progress().unreadable == 0) else { return nothing };
        let Ok(incomplete) = self.background.service.stripes_missing(None, LACKING_MAX) else { return nothing };
        let site = |id: &OsdId| Some((Default::default(), self.osds.get(*id).filter(|osd| osd.failure().is_none())?.device()?));
        let of_stripe = |stripe: &Arc<StripeMeta>| {
            let intact = stripe.osds.iter().enumerate().filter(|(shard, _)| stripe.missing >> shard & 1 == 0);
            Tolerance::of(&Vec::from_iter(intact.filter_map(|(_, osd)| site(osd))), stripe.code.k.into())
        };
        incomplete.iter().map(of_stripe).chain(census.tolerance).reduce(Tolerance::weakest)
    }

    fn cluster(&self) -> &Cluster {
        &self.background.packs.objects
    }

    async fn drain(&self, local: &dyn OsdHost, id: OsdId, on: bool) -> anyhow::Result<String> {
        let state = self.osds.known(id)?;
        if on && !state.draining() {
            let left = self.osds.list().iter().filter(|s| s.id != id && s.failure().is_none() && !s.draining()).count();
            let code = self.widest();
            ensure!(
                left >= code.n(),
                "{left} OSDs would be left to write to, and the code {code} needs {}; add one first (holdfast disk add); \
                 nothing was changed",
                code.n()
            );
            let has = state.space().live;
            let room: u64 =
                self.osds.list().iter().filter(|s| s.id != id && s.failure().is_none() && !s.draining()).map(|s| s.space().free).sum();
            ensure!(
                has == 0 || room > has + has / ROOM_MORE_PARTS,
                "{id} holds {} MiB, and the others have space for {} MiB; delete data or add an OSD first (holdfast disk \
                 add); nothing was changed",
                has / MIB,
                room / MIB
            );
        }

        let was = state.draining();
        if !on && !was {
            return Ok(format!("{id} is not being drained; nothing was changed"));
        }

        steps::set_draining(local, &state, on)?;
        self.cluster().set_leaving(id, on);
        local.log_follows(&self.osds.layout(), Vec::new()).await;
        Ok(match on {
            true => format!("{id} is draining and receives no new data: holdfast status shows the progress"),
            false => format!("{id} is back in service"),
        })
    }

    async fn remove(&self, local: &dyn OsdHost, id: OsdId) -> anyhow::Result<String> {
        let state = self.osds.known(id)?;
        self.check_confirmed(&state)?;
        let left = self.osds.list().len() - 1;
        let code = self.widest();
        ensure!(left >= code.n(), "{left} OSDs would be left, and the code {code} needs {}; nothing was changed", code.n());
        // Nothing new is written to it from here on, so that what is looked at stays true.
        self.cluster().set_leaving(id, true);
        if let Err(why) = self.let_go(local, &state).await {
            self.cluster().set_leaving(id, state.leaving());
            return Err(why);
        }
        Ok(steps::close_removed(local, &state).await)
    }

    /// Takes an OSD that nothing new is written to out of the cluster file, if nothing it has is or may still become part of a file.
    async fn let_go(&self, local: &dyn OsdHost, state: &OsdState) -> anyhow::Result<()> {
        let id = state.id;
        let (unpublished, named) = self.last_shards(state).await?;
        ensure!(
            named.stripes == 0 || !state.draining(),
            "{id} is still draining ({} stripes to go): wait until holdfast status shows it as drained; nothing was changed",
            named.stripes
        );
        ensure!(
            named.stripes == 0,
            "{} stripes have a shard on {id}; move them first (holdfast disk drain {}); nothing was changed",
            named.stripes,
            id.0
        );
        ensure!(
            unpublished == 0,
            "{unpublished} shards on {id} belong to writes that are not published yet; try again; nothing was changed"
        );
        steps::drop_place(local, id).await
    }

    /// What an OSD that nothing new is written to has left, once what was begun before is published and moved, or given up: shards of stripes that may
    /// still be published, and what stripes say of it.
    async fn last_shards(&self, state: &OsdState) -> anyhow::Result<(usize, Named)> {
        let (end, mut waited, mut looking) = (Instant::now() + PUBLISHED_WITHIN, false, false);
        loop {
            // In this order: what is published between the two is named.
            let unpublished = self.unpublished(state).await?;
            let named = self.named(state.id, &[]).await?;
            // One that is full and was never emptied is refused at once.
            let over = unpublished == 0 && (named.stripes == 0 || !waited) || named.stripes > 0 && !state.draining();
            if over || Instant::now() >= end {
                return Ok((unpublished, named));
            }
            // What was published last is to be moved. Once: it is a walk over everything.
            if unpublished == 0 && !std::mem::replace(&mut looking, true) {
                self.background.repair.look_at_all();
            }
            waited = true;
            tokio::time::sleep(LOOK_AT_LAST).await;
        }
    }

    /// Shards that an OSD in service has of stripes that a session may still publish.
    async fn unpublished(&self, state: &OsdState) -> anyhow::Result<usize> {
        let (mut found, mut after) = (0, None);
        while state.failure().is_none() {
            let page = state.service().list(after, PAGE).await?;
            let ids: Vec<StripeId> = page.iter().map(|k| k.stripe).collect();
            for (id, live) in ids.iter().zip(self.background.service.stripes_live(&ids)?) {
                found += (live && self.background.service.stripe(*id)?.is_none()) as usize;
            }
            after = page.last().copied();
            if page.len() < PAGE {
                break;
            }
        }
        Ok(found)
    }

    fn check_confirmed(&self, state: &OsdState) -> anyhow::Result<()> {
        ensure!(state.failure().is_some() || !self.unconfirmed.load(Ordering::Acquire), "{}", unconfirmed_refusal(state.id));
        Ok(())
    }

    /// The code that needs most OSDs, of all that buckets have.
    fn widest(&self) -> Code {
        let codes = self.metadata_status().buckets.into_iter().map(|(b, _)| b.code);
        codes.max_by_key(|c| c.n()).unwrap_or(self.background.packs.code())
    }

    async fn check_not_needed(&self, local: &dyn OsdHost, state: &OsdState) -> anyhow::Result<()> {
        let id = state.id;
        self.check_confirmed(state)?;

        let unknown = self.osds.list().iter().any(|s| s.failure().is_none() && !self.looked_through(s));
        let silent = self.silent(local, id).await;

        let has_sole_copies = state.failure().is_none() && self.metadata_status().buckets.iter().any(|(bucket, _)| bucket.code.m == 0);
        // This comes before the records are read, so a stripe that is published meanwhile is counted there.
        let may_have_unsynced = has_sole_copies && (!state.draining() || self.unpublished(state).await? > 0);
        let refusal = match may_have_unsynced {
            true => Some(unsynced_refusal(id)),
            false => uncommitted_refusal(&self.background.service, self.cluster(), id, &silent).await?,
        };

        let named = self.named(id, &silent).await?;
        ensure!(
            named.bare == 0 || state.failure().is_some(),
            "{id} is needed: {} of its stripes are in buckets without parity; move them first (holdfast disk drain {}); \
             nothing was changed",
            named.bare,
            id.0
        );

        let lost = self.background.repair.progress().lost;
        let way = match lost {
            0 => "wait for repair (holdfast status)".to_string(),
            _ => format!(
                "{lost} are beyond repair (holdfast admin unreadable lists their files): copy what is readable, then delete those files"
            ),
        };
        ensure!(
            named.needed == 0,
            "{id} is needed: {} of its {} stripes have too few shards elsewhere{}, and replacing it would lose them; {way}{}; \
             nothing was changed",
            named.needed,
            named.stripes,
            match silent.is_empty() {
                false => format!(" ({} do not answer)", silent.iter().map(|id| id.to_string()).collect::<Vec<_>>().join(" ")),
                true if unknown => " among the OSDs checked so far".into(),
                true => String::new(),
            },
            match state.failure() {
                None => String::new(),
                Some(_) => format!(" or restart to bring it back (remove {} if it is permanently lost)", state.path.display()),
            }
        );
        refusal.map_or(Ok(()), |why| Err(anyhow::anyhow!(why)))
    }

    /// OSDs in service whose devices do not answer now: they may never again.
    async fn silent(&self, local: &dyn OsdHost, but: OsdId) -> Vec<OsdId> {
        let others = self.osds.list().into_iter().filter(|s| s.id != but && s.failure().is_none());
        let asked = others.map(|s| async move { (!local.answers(&s.path).await).then_some(s.id) });
        futures::future::join_all(asked).await.into_iter().flatten().collect()
    }

    /// What stripes' records say of an OSD. Another counts once it was looked through, and then but for what it lacks, and not if it is `silent`.
    async fn named(&self, id: OsdId, silent: &[OsdId]) -> anyhow::Result<Named> {
        let counts = |s: &&Arc<OsdState>| s.failure().is_none() && self.looked_through(s) && !silent.contains(&s.id);
        let up: Vec<OsdId> = self.osds.list().iter().filter(counts).map(|s| s.id).collect();
        let mut named = Named::default();
        let mut after = None;
        loop {
            let page = self.background.service.stripes(after, PAGE)?;
            let Some(last) = page.last() else { return Ok(named) };
            after = Some(last.id);
            for stripe in page.iter().filter(|s| s.osds.contains(&id)) {
                named.stripes += 1;
                named.bare += (stripe.code.m == 0) as u64;
                named.needed += (others(stripe, self.background.repair.suspects_of(stripe.id), id, &up) < stripe.code.k as usize) as u64;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Whether all that an OSD should hold was looked for since it came into service: repair knows what it lacks.
    fn looked_through(&self, osd: &OsdState) -> bool {
        self.background.repair.looked_since(osd.came())
    }
}

/// Shards of a stripe that can be read without this OSD, as far as records, OSDs and repair (`suspect`, as bits) tell.
fn others(stripe: &StripeMeta, suspect: u64, id: OsdId, up: &[OsdId]) -> usize {
    let gone = stripe.missing | suspect;
    let there = |(shard, osd): &(usize, &OsdId)| **osd != id && gone >> shard & 1 == 0 && up.contains(osd);
    stripe.osds.iter().enumerate().filter(there).count()
}
