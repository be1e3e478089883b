//! Builds the state of a judged log, and makes the verdict durable before the first append.

use super::LIVES_SKIPPED;
use super::discovery::Found;
use super::judging::{Scanned, Tail};
use crate::log::config::Config;
use crate::log::error::Recovery;
use crate::log::format::head::{Head, KIND_SEAL};
use crate::log::format::root::Root;
use crate::log::format::segment::{Header, State as HeaderState};
use crate::log::format::{DATA_START, Location, Position};
use crate::log::segment::{self, Segment};
use crate::log::state::{Active, Checkpoints, Counters, HeadWeight, InService, Shared, State};
use crate::log::{Error, Log, Result};
use bytes::Bytes;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::units::BLOCK;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::{Notify, Semaphore};

pub(super) fn assemble(
    disk: Arc<dyn Disk>,
    dir: &Path,
    config: Config,
    root: Root,
    found: Found,
    checkpoints: Checkpoints,
    tail: &Tail,
    lost: bool,
) -> Log {
    let mut life_next = root.life_next.max(tail.sealed.unwrap_or(1));
    let mut seq_floor = tail.last_seq + 1;

    for segment in found.in_service.values().chain(&found.free) {
        life_next = life_next.max(segment.header.life + 1);
        seq_floor = seq_floor.max(segment.header.seq_floor);
    }
    if let Some(newest) = checkpoints.newest {
        life_next = life_next.max(newest.life + 1);
    }
    if lost {
        // A lost segment may have had any life given since the last start; none of them may come again.
        life_next += LIVES_SKIPPED;
    }

    let seq_next = match tail.cut {
        Some((_, seq)) => seq,
        // The segment that a seal names must go on with the very next number.
        None if tail.sealed == Some(life_next) => tail.last_seq + 1,
        None => seq_floor,
    };

    let segments = found
        .in_service
        .iter()
        .map(|(life, segment)| {
            let s = tail.scanned.get(life).copied().unwrap_or(Scanned { first: None, seal: Some(tail.from_seq.saturating_sub(1)) });
            let sealed = Some(s.seal.unwrap_or(tail.last_seq));
            (*life, InService { segment: segment.clone(), first_seq: s.first, sealed, end: segment.header.blocks })
        })
        .collect();
    // An older root may come back with a device's directory: a file that holds something is never made as a new one.
    let numbers = found.in_service.values().chain(&found.free).map(|s| s.header.number).chain(found.lost.iter().copied());
    let files = numbers.map(|number| number + 1).max().unwrap_or(0).max(root.segments);

    let mut state = State {
        segments,
        active: None,
        spare: None,
        free: VecDeque::new(),
        released: VecDeque::new(),
        extension: None,
        extension_refused: false,
        recent_blocks: 0,
        zeroes: Default::default(),
        demand_blocks: 0,
        host_scarce: false,
        stalled: 0,
        raw: found.raw,
        lost: found.lost,
        files,
        segments_max: config.segments_max,
        fits: u32::MAX,
        preparing: false,
        supply: Default::default(),
        life_next,
        seq_next,
        in_flight: BTreeMap::new(),
        completed_max: seq_next - 1,
        durable: seq_next - 1,
        unflushed: Vec::new(),
        waiting: 0,
        watchers: 0,
        tasks: 0,
        writing: 0,
        failed: None,
        has_disk_failed: false,
        checkpoints,
        checkpointed: root.checkpointed,
    };

    found.free.into_iter().for_each(|segment| state.put_back(segment));
    let estimate = (config.cache_bytes / 1024).clamp(16, 1 << 20) as usize;
    let heads = quick_cache::sync::Cache::with(estimate, config.cache_bytes.max(1), HeadWeight, Default::default(), Default::default());
    Log(Arc::new(Shared {
        disk,
        dir: dir.to_path_buf(),
        id: root.log_id,
        epoch: root.epoch + 1,
        config,
        runtime: tokio::runtime::Handle::current(),
        domain: std::sync::OnceLock::new(),
        commits: std::sync::OnceLock::new(),
        state: Mutex::new(state),
        changed: Notify::new(),
        turnstile: Semaphore::new(1),
        checkpointing: Semaphore::new(1),
        probing: Arc::default(),
        root_writes: Mutex::new(()),
        heads,
        counters: Counters::default(),
    }))
}

/// Writes what the judging decided, then puts a fresh segment into use.
pub(super) async fn settle(shared: &Arc<Shared>, tail: Tail, recovery: &mut Recovery) -> Result<()> {
    shared.blocking(|s| s.write_root(|_| ())).await?;

    // What was readable may have been in a device's cache only; the seal says that it is stable.
    let mut files: Vec<Arc<Segment>> = Vec::new();
    for (_, s) in shared.state.lock().segments.iter().filter(|(life, _)| tail.scanned.contains_key(life)) {
        if !files.iter().any(|f| f.flush_covers(&s.segment)) {
            files.push(s.segment.clone());
        }
    }
    for segment in files {
        segment.flush().await?;
    }

    if let Some((at, _)) = tail.cut {
        seal_cut(shared, at).await?;
        // A checkpoint may still refer to records behind a damaged one, so a torn tail is left to segment cleaning.
        if shared.config.is_sparse() && recovery.torn.is_none() {
            let segment = shared.state.lock().segments[&at.life].segment.clone();
            segment.backing.set_reserved(at.block + 1);
            shared.punch(segment).await;
        }
    }

    for life in &tail.orphans {
        failpoint::reached("osd.log.orphan_segment");
        let removed = shared.state.lock().segments.remove(life);
        if let Some(orphan) = removed {
            let seq_floor = shared.state.lock().seq_next;
            let free = orphan.segment.enter(*life, HeaderState::Free, seq_floor).await?;
            shared.state.lock().put_back(Arc::new(free));
        }
    }

    match shared.prepare().await {
        Ok((segment, _)) => {
            let segment = Arc::new(segment);
            let mut st = shared.state.lock();
            let in_service = InService { segment: segment.clone(), first_seq: None, sealed: None, end: 0 };
            st.segments.insert(segment.life(), in_service);
            st.active = Some(Active { segment, next_block: DATA_START });
        }
        Err(e) if segment::no_room(&e) => shared.state.lock().supply.starved = true,
        Err(e) => return Err(e),
    }

    let file = {
        // An empty log may have retired all its segments while it had no room for a new one.
        let st = shared.state.lock();
        st.segments.values().rev().map(|s| &s.segment).chain(&st.free).chain(&st.released).next().map(|segment| segment.file.clone())
    };
    // Not a single segment file: there is nothing to serve and no room to begin.
    let file = file.ok_or(Error::Full)?;
    shared.domain.get_or_init(|| file.domain());
    match &shared.config.scheduler {
        Some(scheduler) => scheduler.join_device(file.queue()),
        None => _ = shared.commits.set(crate::scheduler::DeviceShare::for_commits(file.queue())),
    }

    recovery.last_seq = shared.state.lock().seq_next - 1;
    Ok(())
}

/// Writes both header slots of a segment anew, one after the other: the one that is whole may be damaged next.
pub(super) async fn mend_header(shared: &Arc<Shared>, number: u32) -> Result<()> {
    let is = |s: &Arc<Segment>| s.header.number == number;
    // The start may have put it into service meanwhile, or out of it.
    let old = {
        let st = shared.state.lock();
        st.segments.values().map(|s| &s.segment).chain(&st.free).chain(&st.released).chain(&st.spare).find(|s| is(s)).cloned()
    };
    let Some(old) = old else { return Ok(()) };
    let Header { life, state, seq_floor, .. } = old.header;
    let mended = Arc::new(old.enter(life, state, seq_floor).await?.enter(life, state, seq_floor).await?);
    let mut st = shared.state.lock();
    let State { segments, free, released, spare, active, .. } = &mut *st;
    let held = segments
        .values_mut()
        .map(|s| &mut s.segment)
        .chain(free)
        .chain(released)
        .chain(spare)
        .chain(active.as_mut().map(|a| &mut a.segment));
    held.filter(|s| is(s)).for_each(|s| *s = mended.clone());
    Ok(())
}

/// Ends the cut segment with a seal at the cut, and makes it stable.
async fn seal_cut(shared: &Arc<Shared>, at: Position) -> Result<()> {
    let (segment, head) = {
        let mut st = shared.state.lock();
        let seq = st.seq_next; // the number expected at the cut
        st.seq_next += 1;
        st.completed_max = seq;
        st.durable = seq;
        let next_life = st.life_next;
        let s = st.segments.get_mut(&at.life).expect("a cut lies in a segment in service");
        s.sealed = Some(seq);

        let mut meta = [0; 8];
        meta[..4].copy_from_slice(&next_life.to_le_bytes());
        let location = Location { position: at, head_blocks: 1, payload_bytes: 0 };
        let head = Head {
            kind: KIND_SEAL,
            epoch: shared.epoch,
            seq,
            durable: seq - 1,
            location,
            meta: Bytes::copy_from_slice(&meta),
            crcs: Arc::new([]),
        };
        (s.segment.clone(), head)
    };

    let mut block = AlignedBuf::copy_of(&head.encode(shared.id));
    block.set_len(BLOCK);
    segment.file.write_at(at.block as u64 * BLOCK as u64, vec![block.freeze()]).await?;
    segment.flush().await?;
    Ok(())
}
