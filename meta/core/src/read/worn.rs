//! What the packer reads to rewrite worn stripes: first which stripes, the deadest segments or the deadest stripes of all, then the runs of files
//! that lie on them.
//!
//! What always holds: the stripes chosen have no more living bytes than the caller has room for, so all that lives of them can be copied
//! before any of them ends: a stripe's runs may lie anywhere in its files, and it ends with the last. One call looks at a bounded number
//! of records and goes on where the last one stopped, stripes in the order of ids, maps in the order of files. All runs of one answer
//! belong to one bucket.
//! What it leaves out: when a pass is worth it (the packer's affair), and stripes whose bytes are staged.

use crate::commands::bucket;
use crate::files::chunk;
use crate::read::packs::members;
use crate::state::fail::broken;
use crate::state::keys;
use crate::state::limits::RUNS_MAX;
use crate::state::record::{Body, Inode, Piece, StripeRecord, decode, load};
use crate::storage::stripes::{self, Found};
use crate::storage::{hold, worn};
use crate::tracking::snapshot;
use crate::tracking::snapshot::space::{self, Sharing};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{CHUNK_BYTES, Home, MetaResult, Run};
use holdfast_objstore_proto::{BucketId, Code, InodeId, StripeId, StripeMeta};
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap};
use std::ops::ControlFlow;
use std::sync::Arc;

/// Where a pass goes on: at this byte of a chunk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor {
    ino: InodeId,
    chunk: u32,
    start: u32,
}

/// How much one answer takes and looks at.
#[derive(Debug, Clone, Copy)]
pub struct WornBounds {
    /// Data bytes, at most those of a stripe.
    pub bytes_max: u64,
    pub runs_max: usize,
    /// Pieces of maps looked at.
    pub pieces_max: usize,
}

/// Stripes chosen at most: what is remembered of them stays small.
const VICTIMS_MAX: usize = 65_536;

/// The deadest stripes seen so far, as far as what lives of them fits.
#[derive(Debug, Clone)]
pub struct Victims {
    /// Living bytes of all of them at most.
    live_max: u64,
    /// A stripe is worn when less than this many thousandths of it are live.
    live_below: u32,
    live: u64,
    /// (millionths that live, stripe, living bytes): the most alive on top.
    chosen: BinaryHeap<(u64, StripeId, u64)>,
}

impl Victims {
    pub fn new(live_max: u64, live_below: u32) -> Self {
        Self { live_max, live_below, live: 0, chosen: BinaryHeap::new() }
    }

    /// What lives of those chosen, bytes.
    pub fn live(&self) -> u64 {
        self.live
    }

    pub fn ids(&self) -> BTreeSet<StripeId> {
        self.chosen.iter().map(|(_, id, _)| *id).collect()
    }

    pub fn look(&mut self, life: &Life) {
        let Life { id, live, len, .. } = *life;
        if live as u128 * 1000 >= len as u128 * self.live_below as u128 {
            return;
        }
        self.chosen.push((live * 1_000_000 / len as u64, id, live));
        self.live += live;
        while self.live > self.live_max || self.chosen.len() > VICTIMS_MAX {
            let Some((_, _, live)) = self.chosen.pop() else { break };
            self.live -= live;
        }
    }
}

/// How much of the stripes of each segment lives. Rewriting all of a segment gives back its room without the OSD copying anything; of stripes
/// chosen one by one, each leaves a hole in a segment of living ones, which the OSD has to copy.
#[derive(Debug, Clone, Default)]
pub struct Segments {
    /// Living bytes and all bytes, by segment.
    of: BTreeMap<u64, (u64, u64)>,
}

impl Segments {
    pub fn look(&mut self, segment: u64, life: &Life) {
        let of = self.of.entry(segment).or_default();
        *of = (of.0 + life.live, of.1 + life.len as u64);
    }

    /// The deadest ones that are worn and whose life fits; empty when not even the first does.
    pub fn worn(&self, live_max: u64, live_below: u32) -> BTreeSet<u64> {
        let worn = |(live, len): &(u64, u64)| (*live as u128 * 1000) < *len as u128 * live_below as u128;
        let mut all: Vec<_> =
            self.of.iter().filter(|(_, of)| worn(of)).map(|(s, (live, len))| (live * 1_000_000 / len, *s, *live)).collect();
        all.sort_unstable();
        let (mut chosen, mut sum) = (BTreeSet::new(), 0);
        for (_, segment, live) in all {
            sum += live;
            if sum > live_max {
                break;
            }
            chosen.insert(segment);
        }
        chosen
    }
}

/// What lives of a stripe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Life {
    pub id: StripeId,
    pub bucket: BucketId,
    /// Living bytes …
    pub live: u64,
    /// … of this many.
    pub len: u32,
    /// A backup keeps the stripe for some time after it is rewritten.
    pub has_hold: bool,
}

/// What lives of the stripes behind `after`, in about `looks_max` records, and where to go on, `None` at the end. A pack counts by what lives of
/// its members.
pub fn lives(kv: &dyn KvRead, after: Option<StripeId>, looks_max: usize) -> Result<MetaResult<(Vec<Life>, Option<StripeId>)>, StateError> {
    lives_of(kv, &records(kv, after, looks_max)?, looks_max)
}

fn records(kv: &dyn KvRead, after: Option<StripeId>, max: usize) -> Result<Vec<(StripeId, StripeRecord)>, StateError> {
    let from = after.map_or_else(|| keys::family(keys::STRIPE), |id| keys::end_of(&keys::stripe(id)));
    let rows = crate::state::kv::rows(kv, &from, &keys::end_of(&keys::family(keys::STRIPE)), max)?;
    rows.iter().map(|(k, v)| Ok((keys::parse_stripe(k).ok_or_else(|| broken("a stripe's key has another form"))?, decode(v)?))).collect()
}

/// The live bytes beyond the length of their stripes in `max` records behind `after`, and where to continue.
pub fn shared_bytes(kv: &dyn KvRead, after: Option<StripeId>, max: usize) -> Result<MetaResult<(u64, Option<StripeId>)>, StateError> {
    let page = records(kv, after, max)?;
    let shared = page.iter().map(|(_, record)| record.live.saturating_sub(record.meta.len.into())).sum();
    Ok(Ok((shared, page.last().filter(|_| page.len() == max).map(|(id, _)| *id))))
}

/// The same for only the stripes that are listed as partly overwritten.
pub fn listed_lives(
    kv: &dyn KvRead,
    after: Option<StripeId>,
    looks_max: usize,
) -> Result<MetaResult<(Vec<Life>, Option<StripeId>)>, StateError> {
    let from = after.map_or_else(|| keys::family(keys::WORN), |id| keys::end_of(&keys::worn(id)));
    let mut page = Vec::new();
    for (row, _) in crate::state::kv::rows(kv, &from, &[keys::WORN + 1], looks_max)? {
        let id = keys::parse_stripe(&row).ok_or_else(|| broken("a stripe's key has another form"))?;
        page.extend(load::<StripeRecord>(kv, &keys::stripe(id))?.map(|record| (id, record)));
    }
    lives_of(kv, &page, looks_max)
}

/// The files with which these stripes are listed.
pub fn listed_files(kv: &dyn KvRead, stripes: &[StripeId]) -> Result<Vec<InodeId>, StateError> {
    stripes.iter().filter_map(|id| load::<worn::Listed>(kv, &keys::worn(*id)).transpose()).map(|listed| Ok(listed?.file)).collect()
}

fn lives_of(
    kv: &dyn KvRead,
    page: &[(StripeId, StripeRecord)],
    looks_max: usize,
) -> Result<MetaResult<(Vec<Life>, Option<StripeId>)>, StateError> {
    let mut looked = page.len();
    let (mut lives, mut last) = (Vec::new(), None);
    let totals = snapshot::totals(kv)?;
    let is_held = |id: StripeId| Ok::<_, StateError>(totals.snapshots > 0 && space::held(kv, id)? > 0);
    for (id, record) in page {
        last = Some(*id);
        if record.home != Home::Shards {
            continue;
        }
        let members = members(kv, *id)?;
        let mut live = if members.is_empty() { record.live } else { 0 };
        // Rewriting frees nothing while a snapshot keeps the stripe, so it counts as fully live.
        let mut is_pinned = is_held(*id)?;
        for (_, member) in &members {
            is_pinned |= is_held(member.stripe)?;
            let whole: StripeRecord =
                load(kv, &keys::stripe(member.stripe))?.ok_or_else(|| broken(format!("{id} has a member without a record")))?;
            // A part of a split stripe counts with its share.
            live += (whole.live.min(whole.meta.len.into()) * u64::from(member.len)).div_ceil(whole.meta.len.max(1).into());
        }
        let live = if is_pinned { live.max(record.meta.len.into()) } else { live };
        let has_hold = totals.holds > 0 && hold::is_covered(kv, *id)?;
        lives.push(Life { id: *id, bucket: record.bucket, live, len: record.meta.len, has_hold });
        looked += members.len();
        if looked >= 2 * looks_max {
            return Ok(Ok((lives, last)));
        }
    }
    Ok(Ok((lives, if page.len() < looks_max { None } else { last })))
}

/// A run to copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WornRun {
    /// Its place in the new stripe is not known yet: 0.
    pub run: Run,
    /// Where its bytes are read: from byte `at` of this stripe.
    pub read: (Arc<StripeMeta>, u32),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Worn {
    pub runs: Vec<WornRun>,
    /// Of the runs, if there are any; the code is `None` when the bucket is gone and the cluster has no map.
    pub bucket: BucketId,
    pub code: Option<Code>,
    pub bytes: u64,
    /// Where to go on; `None` at the end of everything.
    pub next: Option<Cursor>,
}

impl Worn {
    /// Nothing, of no bucket.
    pub fn none() -> Self {
        Self { runs: Vec::new(), bucket: BucketId(0), code: None, bytes: 0, next: None }
    }
}

/// `None`: the stripe is not chosen, or staged.
type Known = Option<Arc<Found>>;

struct Pass<'a> {
    kv: &'a dyn KvRead,
    bounds: WornBounds,
    victims: &'a BTreeSet<StripeId>,
    unshares: bool,
    known: HashMap<StripeId, Known>,
    worn: Worn,
    looked: usize,
}

impl Pass<'_> {
    fn know(&mut self, id: StripeId) -> Result<Known, StateError> {
        if let Some(known) = self.known.get(&id) {
            return Ok(known.clone());
        }
        let found = stripes::find(self.kv, id)?;
        let is_chosen = !found.is_staged() && found.stored_in().any(|(stripe, _)| self.victims.contains(&stripe.id));
        // Each file would get a copy of its own. A shared member leaves its pack as a whole, once the pack is sparse or thin.
        let known = (is_chosen && (self.unshares || !is_shared(self.kv, &found)?)).then(|| Arc::new(found));
        self.known.insert(id, known.clone());
        Ok(known)
    }

    fn is_full(&self) -> bool {
        self.worn.bytes >= self.bounds.bytes_max || self.worn.runs.len() >= self.bounds.runs_max
    }

    /// Takes what is worn of one chunk; where to go on if it had to stop.
    fn take(
        &mut self,
        (ino, bucket): (InodeId, BucketId),
        chunk: u32,
        pieces: &[Piece],
        from: u32,
        sharing: Option<&Sharing>,
    ) -> Result<Option<Cursor>, StateError> {
        for p in pieces.iter().filter(|p| p.end() > from) {
            let here = Cursor { ino, chunk, start: p.start.max(from) };
            if self.is_full() || self.looked >= self.bounds.pieces_max {
                return Ok(Some(here));
            }
            self.looked += 1;
            let Some(found) = self.know(p.stripe)? else { continue };
            if sharing.map_or(Ok(false), |sharing| sharing.is_shared(p))? {
                continue;
            }
            // The copy belongs to the file's bucket. A clone's stripes were written by another one.
            if self.worn.runs.is_empty() {
                self.worn.bucket = bucket;
            } else if self.worn.bucket != bucket {
                return Ok(Some(here));
            }
            // The rest of a piece that does not fit is for the next stripe.
            let skip = here.start - p.start;
            let len = (p.len - skip).min((self.bounds.bytes_max - self.worn.bytes) as u32);
            let at = p.at + skip;
            let Some((Piece { len, .. }, stored_in, read_at)) = found.locate(Piece { start: here.start, len, at, ..*p }).next() else {
                continue;
            };
            let offset = chunk as u64 * CHUNK_BYTES + here.start as u64;
            let run = Run { ino, offset, len, from: p.stripe, from_at: at, at: 0 };
            self.worn.runs.push(WornRun { run, read: (stored_in.clone(), read_at) });
            self.worn.bytes += len as u64;
            if skip + len < p.len {
                return Ok(Some(Cursor { start: here.start + len, ..here }));
            }
        }
        Ok(None)
    }
}

/// Whether current files refer to more bytes of the stripe than it has.
fn is_shared(kv: &dyn KvRead, found: &Found) -> Result<bool, StateError> {
    let StripeRecord { meta, live, .. } = &found.record;
    Ok(*live > meta.len.into() && live.saturating_sub(space::held(kv, meta.id)?) > meta.len.into())
}

/// The first chunk at or after a place.
fn next_chunk(kv: &dyn KvRead, from: Cursor) -> Result<Option<(InodeId, u32)>, StateError> {
    let mut found = None;
    kv.scan(&keys::chunk(from.ino, from.chunk), &keys::end_of(&keys::family(keys::CHUNK)), &mut |k, _| {
        found = Some(keys::parse_chunk(k));
        ControlFlow::Break(())
    })?;
    found.map(|f| f.map(|(ino, chunk, _)| (ino, chunk)).ok_or_else(|| broken("a chunk's key has another form"))).transpose()
}

/// Runs on the chosen stripes from `from` on.
pub fn gather_worn(
    kv: &dyn KvRead,
    from: Cursor,
    bounds: WornBounds,
    victims: &BTreeSet<StripeId>,
) -> Result<MetaResult<Worn>, StateError> {
    gather_worn_in(kv, from, bounds, victims, None, false)
}

/// The same in only the given `files`, if any. With `unshares`, it also takes runs that several files share.
pub fn gather_worn_in(
    kv: &dyn KvRead,
    from: Cursor,
    bounds: WornBounds,
    victims: &BTreeSet<StripeId>,
    files: Option<&BTreeSet<InodeId>>,
    unshares: bool,
) -> Result<MetaResult<Worn>, StateError> {
    let bounds = WornBounds { runs_max: bounds.runs_max.clamp(1, RUNS_MAX), bytes_max: bounds.bytes_max.max(1), ..bounds };
    let mut pass = Pass { kv, bounds, victims, unshares, known: HashMap::new(), worn: Worn::none(), looked: 0 };
    let (mut at, mut inode): (Cursor, Option<(InodeId, Option<Inode>)>) = (from, None);
    let has_snapshots = snapshot::totals(kv)?.snapshots > 0;
    while let Some((ino, n)) = next_chunk(kv, at)? {
        if pass.is_full() || pass.looked >= bounds.pieces_max {
            pass.worn.next = Some(Cursor { ino, chunk: n, start: if (ino, n) == (at.ino, at.chunk) { at.start } else { 0 } });
            break;
        }
        if let Some(files) = files.filter(|files| !files.contains(&ino)) {
            let Some(&ino) = files.range(ino..).next() else { break };
            at = Cursor { ino, chunk: 0, start: 0 };
            pass.looked += 1;
            continue;
        }
        let start = if (ino, n) == (at.ino, at.chunk) { at.start } else { 0 };
        if inode.as_ref().is_none_or(|(i, _)| *i != ino) {
            inode = Some((ino, load(kv, &keys::inode(ino))?));
        }
        // Every map counts as one piece at least, so that a pass over dead ones is bounded too.
        pass.looked += 1;
        let mut stopped = None;
        if let Some((_, Some(inode))) = &inode
            && matches!(inode.body, Body::File { reaping: false, .. })
        {
            let sharing = if has_snapshots { Sharing::of(kv, ino, inode, n)? } else { None };
            chunk::read(kv, ino, inode, n..n.saturating_add(1), &mut |_, pieces| {
                stopped = pass.take((ino, inode.bucket), n, &pieces, start, sharing.as_ref())?;
                Ok(())
            })?;
        }
        if stopped.is_some() {
            pass.worn.next = stopped;
            break;
        }
        at = match n.checked_add(1) {
            Some(chunk) => Cursor { ino, chunk, start: 0 },
            None => Cursor { ino: InodeId(ino.0.saturating_add(1)), chunk: 0, start: 0 },
        };
    }
    let mut worn = pass.worn;
    if !worn.runs.is_empty() {
        worn.code = match bucket::code_for_copies(kv, worn.bucket) {
            Ok(code) => code,
            Err(crate::state::fail::Fail::State(e)) => return Err(e),
            Err(crate::state::fail::Fail::Meta(e)) => return Ok(Err(e)),
        };
    }
    Ok(Ok(worn))
}
