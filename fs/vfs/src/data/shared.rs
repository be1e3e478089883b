//! Small new files of one batch share stripes, so that each lies on one disk.
//!
//! A file's bytes stay in their flight until the batch has published them. They never become pending extents, so no other Publish
//! names a shared stripe, and an overwrite cannot delete it. After any failure, the flight is written as a stripe of its own.

use crate::data::Writer;
use crate::data::extent::Place;
use crate::data::inline::Keeper;
use crate::data::publish::Snapshot;
use crate::data::writeback::{Departed, Put};
use crate::inode::{Inode, State};
use crate::tables::session::Session;
use bytes::Bytes;
use futures::stream::{self, StreamExt};
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_base::{exec, failpoint};
use holdfast_objstore_client::space::Claim;
use holdfast_objstore_proto::meta::{Command, Extent, Publish};
use holdfast_objstore_proto::stripe::{COPIES_BYTES_MAX, INLINE_BYTES_MAX, member_start};
use holdfast_objstore_proto::{InodeId, StripeId, StripeMeta};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Each Publish visits the earlier members of its stripe.
const MEMBERS_MAX: usize = 512;
/// A batch starts once its files have this many stripes of data, or a third of the backlog's bound,
/// so the devices work while further files are written.
const BATCH_STRIPES: u64 = 4;

static PADDING: [u8; BLOCK] = [0; BLOCK];

struct Member {
    flight: Departed,
    /// The file's count of changes when its bytes departed.
    changes: u64,
    offset: u64,
    /// In the shared stripe.
    at: u32,
    /// Once they are written: the shared stripe, and the member's own id.
    ids: Option<(Arc<StripeMeta>, StripeId)>,
}

/// The files of a batch that share stripes.
#[derive(Default)]
pub(crate) struct Shared {
    members: BTreeMap<InodeId, Member>,
    /// Durable, and not named by a successful Publish so far.
    unused: BTreeMap<StripeId, Arc<StripeMeta>>,
    snapshots: BTreeMap<InodeId, Snapshot>,
}

impl State {
    /// The length of a file that can be a member. Nothing but its batch can publish a file that is being created.
    fn member_bytes(&self) -> Option<usize> {
        let data = &self.data;
        let is_unwritten = data.unpublished.mark() == 0 && !data.dropped_data;
        let len = data.pages.only_run().filter(|len| (1..=data.pages.stripe_bytes as usize / 2).contains(len));
        len.filter(|_| is_unwritten && self.namespace.is_being_created())
    }

    /// Whether it can be a member, and is too long to travel inside its batch.
    pub(super) fn may_share_stripe(&self) -> bool {
        self.member_bytes().is_some_and(|len| len > INLINE_BYTES_MAX)
    }
}

/// The small files for which the batch has no room. On its own, each would be stored as whole copies.
/// Empty if all of them together would be, too.
fn inline_overflow(s: &Session, files: &[Arc<Inode>], inline_bytes_max: usize) -> BTreeSet<InodeId> {
    let (mut seen, mut overflow) = (BTreeSet::new(), BTreeSet::new());
    let (mut inline_bytes, mut overflow_bytes) = (0, 0);
    for file in files.iter().filter(|file| seen.insert(file.ino)) {
        let (bytes, may_be_member) = {
            let st = file.state.lock();
            (st.data.pages.data_bytes() as usize, st.member_bytes().is_some())
        };
        if bytes > INLINE_BYTES_MAX {
            continue;
        }
        if inline_bytes + bytes <= inline_bytes_max && s.meta.inline_room(inline_bytes + bytes) {
            inline_bytes += bytes;
        } else if may_be_member {
            overflow.insert(file.ino);
            overflow_bytes += bytes;
        }
    }

    if overflow_bytes <= COPIES_BYTES_MAX as usize {
        return BTreeSet::new();
    }
    failpoint::reached("vfs.inline_overflow");
    overflow
}

impl Shared {
    pub fn merge(&mut self, mut other: Shared) {
        self.members.append(&mut other.members);
        self.unused.append(&mut other.unused);
    }

    pub fn contains(&self, ino: InodeId) -> bool {
        self.members.contains_key(&ino)
    }

    /// Prepares each file's Publish. Call it with the files' `order` held. Returns the flights of the files that cannot take part,
    /// because they have changed or their stripe has failed.
    pub fn prepare(&mut self) -> Vec<Departed> {
        self.snapshots.clear();
        let excluded = self.members.extract_if(.., |ino, member| {
            let st = member.flight.inode.state.lock();
            let is_unchanged =
                st.data.attr_changes == member.changes && st.data.unpublished.mark() == 1 && st.data.unpublished.in_flight() == 1;
            let stripe = member.ids.as_ref().map(|(stripe, _)| stripe.id).filter(|stripe| is_unchanged && self.unused.contains_key(stripe));
            let extent = |stripe| Extent { offset: member.offset, len: member.flight.bytes() as u32, stripe, stripe_offset: member.at };
            let Some(snapshot) = stripe.and_then(|stripe| Snapshot::of_member(&st, extent(stripe))) else { return true };
            self.snapshots.insert(*ino, snapshot);
            // The flush may have changed the record.
            member.ids.iter_mut().for_each(|(stripe, _)| *stripe = self.unused[&stripe.id].clone());
            false
        });
        excluded.map(|(_, member)| member.flight).collect()
    }

    pub fn publishes(&self) -> impl Iterator<Item = Publish> {
        self.members.iter().map(|(ino, member)| {
            let (stripe, id) = member.ids.as_ref().expect("prepared members are written");
            self.snapshots[ino].to_publish(*ino, vec![stripe.clone(), StripeMeta::bare(*id, member.flight.bytes() as u32).into()])
        })
    }

    /// Takes out a file whose Publish was refused.
    pub fn take_flight(&mut self, ino: InodeId) -> Option<Departed> {
        self.snapshots.remove(&ino);
        self.members.remove(&ino).map(|member| member.flight)
    }

    /// Ends the flight of a file that the batch has published, and returns what was published.
    pub fn published(&mut self, s: &Session, ino: InodeId) -> Option<Snapshot> {
        let mut member = self.members.remove(&ino)?;
        let inode = member.flight.inode.clone();
        let (stripe, _) = member.ids.take().expect("prepared members are written");
        self.unused.remove(&stripe.id);
        let mut st = inode.state.lock();
        member.flight.end_as_committed(&mut st);
        if s.is_over() {
            st.data.map.forget();
        } else {
            let place = Place { len: member.flight.bytes() as u32, stripe, stripe_offset: member.at, inline: None, born: 0 };
            st.data.map.lay(member.offset, place, &Keeper::default());
        }
        self.snapshots.remove(&ino)
    }
}

impl Writer {
    /// Call it when a closed file's data has been queued. The data joins the backlog.
    pub(crate) fn hurry_full_batch(&self, s: &Session, st: &mut State) {
        let backlog = &self.pacing.backlog;
        st.data.pages.queued = Some(backlog.admit(st.data.pages.data_bytes()));
        let Some(len) = st.data.pages.only_run().filter(|_| st.may_share_stripe()) else { return };
        let stripe_bytes = u64::from(st.data.pages.stripe_bytes);
        let stripes = (self.backlog_bytes_max() / 3 / stripe_bytes).clamp(1, BATCH_STRIPES);
        s.queue.add_shared(len.next_multiple_of(BLOCK) as u64, (stripes * stripe_bytes).min(self.tables.budget.bytes_max() / 4));
    }

    /// [`Self::write_shared`] for a batch that must wait for the entries up to `earlier`. Its other files start stripes of their own.
    pub(crate) async fn write_ahead(self: Arc<Self>, s: Arc<Session>, files: Vec<Arc<Inode>>, earlier: u64) -> Shared {
        // An earlier batch may wait for the flights of its files, and a member's flight ends only with its own batch.
        let (members, others): (Vec<_>, Vec<_>) = files.into_iter().filter(|file| !file.state.lock().is_nameless()).partition(|file| {
            let st = file.state.lock();
            st.may_share_stripe() && st.namespace.is_created_after(earlier)
        });
        let lone_member = members.first().filter(|_| members.len() == 1);
        for file in others.iter().chain(lone_member) {
            self.write_back_if(file, |st| st.is_data_queued() && st.data.pages.data_bytes() > INLINE_BYTES_MAX as u64);
        }
        self.write_shared(&s, members).await
    }

    /// Writes and flushes shared stripes for those `files` that can have one. The files are in the order of their Publishes.
    pub(crate) async fn write_shared(&self, s: &Session, mut files: Vec<Arc<Inode>>) -> Shared {
        let inline_bytes_max = self.tables.config.batch_inline_bytes_max;
        let overflow = if self.tables.stripe_bytes().is_some() { inline_overflow(s, &files, inline_bytes_max) } else { BTreeSet::new() };
        files.retain(|file| overflow.contains(&file.ino) || file.state.lock().may_share_stripe());
        let Some(stripe_bytes) = self.tables.stripe_bytes().filter(|_| files.iter().any(|file| file.ino != files[0].ino)) else {
            return Shared::default();
        };
        let writes: Vec<_> = self.depart_members(s, &files, stripe_bytes).into_iter().map(|group| self.write_members(s, group)).collect();
        let written: Vec<_> = exec::background(stream::iter(writes).buffered(self.tables.config.stripes_in_flight_max).collect()).await;
        let (stripes, groups): (Vec<_>, Vec<_>) = written.into_iter().unzip();
        let mut stripes: Vec<_> = stripes.into_iter().flatten().collect();
        let unused: BTreeMap<_, _> = self.stabilise(s, stripes.clone()).await.0.into_iter().map(|stripe| (stripe.id, stripe)).collect();
        stripes.retain(|stripe| !unused.contains_key(&stripe.id));
        self.garbage.bury(stripes);
        Shared {
            members: groups.into_iter().flatten().map(|member| (member.flight.inode.ino, member)).collect(),
            unused,
            snapshots: BTreeMap::new(),
        }
    }

    /// The members of each stripe.
    fn depart_members(&self, s: &Session, files: &[Arc<Inode>], stripe_bytes: u32) -> Vec<Vec<Member>> {
        let (mut groups, mut end) = (Vec::<Vec<Member>>::new(), 0);
        for file in files {
            let mut st = file.state.lock();
            if s.is_over() || st.member_bytes().is_none() {
                continue;
            }
            let runs = st.data.pages.take_all();
            let (offset, len) = (runs[0].offset, runs[0].data.len() as u32);
            st.data.unpublished_since = None;
            let mut flight = st.depart_together(file, runs);
            flight.start(self);
            let mut at = member_start(end, len);
            if at + len > stripe_bytes || groups.last().is_none_or(|group| group.len() == MEMBERS_MAX) {
                groups.push(Vec::new());
                at = 0;
            }
            groups.last_mut().expect("one was pushed").push(Member { flight, changes: st.data.attr_changes, offset, at, ids: None });
            end = at + len;
        }
        groups
    }

    async fn write_members(&self, s: &Session, mut members: Vec<Member>) -> (Option<Arc<StripeMeta>>, Vec<Member>) {
        let (mut data, mut end) = (Vec::new(), 0);
        for member in &members {
            data.extend([Bytes::from_static(&PADDING[..member.at as usize - end]), member.flight.data[0].clone()]);
            end = member.at as usize + member.flight.bytes();
        }
        let first = members[0].flight.inode.clone();
        let _encoding = self.reserve_encoding(s, first.ino, &data).await;
        // The members keep their reservations. After any failure, each is written again under its own.
        let put = Put { chunk: 0, claim: Claim::New, carries_flush: false };
        let Ok(Some(stripe)) = self.put_stripe(s, &first, &data, put).await else { return (None, members) };
        for member in &mut members {
            member.flight.leave_backlog();
            member.ids = s.ids.stripe().await.ok().map(|id| (stripe.clone(), id));
        }
        (Some(stripe), members)
    }

    /// After the batch: gives up the stripes that it has not used, and writes the files whose Publish was refused. Returns those files.
    pub(crate) async fn finish_shared(&self, s: &Arc<Session>, shared: Shared) -> Vec<Arc<Inode>> {
        if !shared.unused.is_empty() {
            // The leader checks that they are unpublished. After a failure, they go when the session ends.
            let _ = s.submit(Command::DiscardStripes { stripes: shared.unused.into_values().collect() }).await;
        }
        let (files, flights) = shared.members.into_values().map(|member| (member.flight.inode.clone(), member.flight)).unzip();
        self.fly_all(s, flights).await;
        self.press_for_waiters();
        files
    }
}
