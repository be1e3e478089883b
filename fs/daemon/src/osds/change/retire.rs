//! Draining and removing an OSD, and the checks that no stripe still needs it.

use super::{ROOM_MORE_PARTS, answers, names, stop};
use crate::data::Running;
use crate::osds::OsdState;
use anyhow::{Context, bail, ensure};
use holdfast_fs_node::Background;
use holdfast_objstore_base::units::MIB;
use holdfast_objstore_host::devices;
use holdfast_objstore_host::layout::Standing;
use holdfast_objstore_proto::{Code, OsdId, StripeId, StripeMeta};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Stripes looked at in one step.
const PAGE: usize = 1024;
/// Writes are published within this time, and what came to nothing is deleted …
const PUBLISHED_WITHIN: Duration = Duration::from_secs(20);
/// … and so often it is looked whether they are.
const LOOK_AT_LAST: Duration = Duration::from_millis(500);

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

impl Running {
    pub(super) async fn drain(&self, id: OsdId, on: bool) -> anyhow::Result<String> {
        let state = self.known(id)?;
        if on && !state.draining() {
            let left = self.osds.list().iter().filter(|s| s.id != id && s.failure().is_none() && !s.draining()).count();
            let code = self.widest();
            ensure!(
                left >= code.n(),
                "{left} OSDs would be left to write to, and the code {code} needs {}; add one first (holdfast admin osd add); \
                 nothing was changed",
                code.n()
            );
            let has = state.space().live;
            let room: u64 =
                self.osds.list().iter().filter(|s| s.id != id && s.failure().is_none() && !s.draining()).map(|s| s.space().free).sum();
            ensure!(
                has == 0 || room > has + has / ROOM_MORE_PARTS,
                "{id} holds {} MiB, and the others have space for {} MiB; delete data or add an OSD first (holdfast admin osd \
                 add); nothing was changed",
                has / MIB,
                room / MIB
            );
        }
        let was = state.draining();
        if !on && !was {
            return Ok(format!("{id} is not being drained; nothing was changed"));
        }
        let standing = if on { Standing::Draining } else { Standing::In };
        self.osds.write(|places| places.iter_mut().filter(|p| p.id == id.0).for_each(|p| p.life.state = standing))?;
        state.drain(on);
        self.objects.set_leaving(id, on);
        self.log_follows(&self.osds.layout(), Vec::new()).await;
        Ok(match on {
            true => format!("{id} is draining and receives no new data: holdfast status shows the progress"),
            false => format!("{id} is back in service"),
        })
    }

    pub(super) async fn remove(&self, id: OsdId) -> anyhow::Result<String> {
        let state = self.known(id)?;
        let left = self.osds.list().len() - 1;
        let code = self.widest();
        ensure!(left >= code.n(), "{left} OSDs would be left, and the code {code} needs {}; nothing was changed", code.n());
        // Nothing new is written to it from here on, so that what is looked at stays true.
        self.objects.set_leaving(id, true);
        if let Err(why) = self.let_go(&state).await {
            self.objects.set_leaving(id, state.leaving());
            return Err(why);
        }
        Ok(self.close_removed(&state).await)
    }

    /// Closes an OSD that has left the cluster file. Returns the message for the operator.
    pub(super) async fn close_removed(&self, state: &OsdState) -> String {
        let id = state.id;
        self.osds.inner.lock().states.retain(|s| s.id != id);
        self.share();
        stop(state, "it was removed").await;
        let on_device = self.osds.disk.is_device(&state.path);
        self.osds.disk.detach_device(&state.path);
        let layout = self.osds.layout();
        let note = match state.path.parent() == Some(layout.home()) {
            true => format!("; the rest of {} holds the metadata database and is still needed", layout.home().display()),
            false => String::new(),
        };
        self.osds.release_idle();
        let folder = state.path.parent().filter(|dir| layout.dirs.iter().position(|d| d == dir).is_some_and(|index| layout.is_idle(index)));
        let gone = folder.unwrap_or(&state.path);
        let free = match on_device {
            true => format!("no needed data; to use it again, {}", devices::ERASE),
            false => "no needed data and may be deleted".into(),
        };
        format!("{id} is out of the cluster; {} holds {free}{note}", gone.display())
    }

    /// Takes an OSD that nothing new is written to out of the cluster file, if nothing it has is or may still become part of a file.
    async fn let_go(&self, state: &OsdState) -> anyhow::Result<()> {
        let id = state.id;
        let (unpublished, named) = self.last_shards(state).await?;
        ensure!(
            named.stripes == 0 || !state.draining(),
            "{id} is still draining ({} stripes to go): wait until holdfast status shows it as drained; nothing was changed",
            named.stripes
        );
        ensure!(
            named.stripes == 0,
            "{} stripes have a shard on {id}; move them first (holdfast admin osd drain {}); nothing was changed",
            named.stripes,
            id.0
        );
        ensure!(
            unpublished == 0,
            "{unpublished} shards on {id} belong to writes that are not published yet; try again; nothing was changed"
        );
        self.drop_place(id).await
    }

    /// Takes an empty OSD out of the cluster file.
    pub(super) async fn drop_place(&self, id: OsdId) -> anyhow::Result<()> {
        // While it is still one of the cluster's: whoever takes its device away when this is answered takes no copy of the log with it.
        let mut without = self.osds.layout();
        without.change(|places| places.retain(|p| p.id != id.0));
        let relied_upon = self.log_follows(&without, Vec::new()).await;
        if !relied_upon.is_empty() {
            self.log_follows(&self.osds.layout(), Vec::new()).await;
            bail!(
                "{id} is needed: the metadata log relies on {}, and no other device could take that over; nothing was changed",
                names(&relied_upon)
            );
        }
        self.osds.write(|places| places.retain(|p| p.id != id.0))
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
                self.background()?.repair.look_at_all();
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
            for (id, live) in ids.iter().zip(self.background()?.service.stripes_live(&ids)?) {
                found += (live && self.background()?.service.stripe(*id)?.is_none()) as usize;
            }
            after = page.last().copied();
            if page.len() < PAGE {
                break;
            }
        }
        Ok(found)
    }

    /// The code that needs most OSDs, of all that buckets have.
    fn widest(&self) -> Code {
        let codes = self.metadata_status().buckets.into_iter().map(|(b, _)| b.code);
        codes.max_by_key(|c| c.n()).unwrap_or(self.layout.code)
    }

    /// Refuses to make an OSD anew while stripes need what it has.
    pub(super) async fn refuse_needed(&self, state: &OsdState) -> anyhow::Result<()> {
        let id = state.id;
        if let Some(member) = self.member() {
            member.node.change(holdfast_fs_node::Change::ReleaseOsd(id)).await?;
            return Ok(());
        }
        let unknown = self.osds.list().iter().any(|s| s.failure().is_none() && !self.looked_through(s));
        let silent = self.silent(id).await;
        let named = self.named(id, &silent).await?;
        ensure!(
            named.bare == 0 || state.failure().is_some(),
            "{id} is needed: {} of its stripes are in buckets without parity; move them first (holdfast admin osd drain {}); \
             nothing was changed",
            named.bare,
            id.0
        );
        let lost = self.background()?.repair.progress().lost;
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
        Ok(())
    }

    /// OSDs in service whose devices do not answer now: they may never again.
    async fn silent(&self, but: OsdId) -> Vec<OsdId> {
        let others = self.osds.list().into_iter().filter(|s| s.id != but && s.failure().is_none());
        let asked = others.map(|s| async move { (!answers::answers(&self.osds.disk, &s.path).await).then_some(s.id) });
        futures::future::join_all(asked).await.into_iter().flatten().collect()
    }

    /// What stripes' records say of an OSD. Another counts once it was looked through, and then but for what it lacks, and not if it is `silent`.
    async fn named(&self, id: OsdId, silent: &[OsdId]) -> anyhow::Result<Named> {
        let counts = |s: &&Arc<OsdState>| s.failure().is_none() && self.looked_through(s) && !silent.contains(&s.id);
        let up: Vec<OsdId> = self.osds.list().iter().filter(counts).map(|s| s.id).collect();
        let mut named = Named::default();
        let mut after = None;
        loop {
            let page = self.background()?.service.stripes(after, PAGE)?;
            let Some(last) = page.last() else { return Ok(named) };
            after = Some(last.id);
            for stripe in page.iter().filter(|s| s.osds.contains(&id)) {
                named.stripes += 1;
                named.bare += (stripe.code.m == 0) as u64;
                named.needed += (others(stripe, self.background()?.repair.suspects_of(stripe.id), id, &up) < stripe.code.k as usize) as u64;
            }
            tokio::task::yield_now().await;
        }
    }

    fn background(&self) -> anyhow::Result<&Background> {
        self.single().context("the leader decides this for a networked cluster")
    }
}

/// Shards of a stripe that can be read without this OSD, as far as records, OSDs and repair (`suspect`, as bits) tell.
fn others(stripe: &StripeMeta, suspect: u32, id: OsdId, up: &[OsdId]) -> usize {
    let gone = stripe.missing | suspect;
    let there = |(shard, osd): &(usize, &OsdId)| **osd != id && gone >> shard & 1 == 0 && up.contains(osd);
    stripe.osds.iter().enumerate().filter(there).count()
}
