//! Programs that keep files open on several mounts, with locks and mapped pages.

use super::files::{on_mount, tolerate};
use super::path;
use crate::Broken;
use crate::content;
use crate::search::feature::Feature;
use crate::search::files::{Done, Open, Stop, User};
use crate::search::kernel::PAGE_CELLS;
use crate::search::model::Edit;
use crate::search::mounts::{Claimed, MOUNTS};
use crate::search::plan::Values;
use crate::search::run::Run;
use holdfast_fs_vfs::locks::{LockArgs, LockClass, LockMode, LockReply, OFFSET_MAX};
use holdfast_objstore_base::sim::Rng;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The kinds of call in [`call_once`].
pub const CALLS: u64 = 17;
/// The calls before this one neither close, truncate nor remove the file.
const FIRST_ENDING_CALL: u64 = 14;
/// Longer than a lease.
const LOCK_WAIT: Duration = Duration::from_secs(40);
/// After about two seconds without a delegation, a page fault proceeds without one. Stores of two mounts can then overwrite each other.
const FAULT_TIME_MAX: Duration = Duration::from_millis(1500);

/// The program's descriptor of a file. It opens the file again after two errors.
async fn kept<'a>(user: &User<'a>, file: usize) -> Done<(Rc<Open>, Claimed<'a>)> {
    let known = user.mount.kept.borrow().get(&file).cloned();
    if let Some(open) = known {
        let claimed = user.claim_file(open.file)?;
        if open.failed.get().1 < 2 {
            return Ok((open, claimed));
        }
        user.mount.kept.borrow_mut().remove(&file);
        tolerate(user.close(&open).await)?;
    }
    let (open, claimed) = user.open(&path(file as u64), true).await?;
    let open = Rc::new(open);
    user.mount.kept.borrow_mut().insert(file, open.clone());
    Ok((open, claimed))
}

async fn call_once(user: &User<'_>, slot: usize, file: usize, call: u64, rng: &mut Rng) -> Done {
    let (open, _claimed) = kept(user, file).await?;
    // Each mount has its own blocks, so that it can claim them.
    let own = (rng.below(4) as usize * MOUNTS + slot) * PAGE_CELLS;

    match call {
        0..7 => user.write(&open, own, PAGE_CELLS, 0).await?,
        7 => user.write(&open, rng.below(90) as usize, 1 + rng.below(20) as usize, libc::O_DIRECT).await?,
        8 => {
            // The cells carry their offsets, so the end must be known. A loss during the call would move it.
            let (least, most) = user.sizes(&open);
            (least == most && !user.run.has_faults).then_some(()).ok_or(Stop::Skipped)?;
            user.write(&open, most, 2, libc::O_APPEND).await?;
        }
        9..11 => user.reread(&open).await?,
        11..14 => user.fsync(&open).await?,
        14 => {
            user.mount.kept.borrow_mut().remove(&file);
            user.close(&open).await?;
        }
        15 => user.truncate(&open, rng.below(100) as usize).await?,
        _ => {
            // The other mounts keep the file open.
            user.write(&open, own, PAGE_CELLS, 0).await?;
            user.unlink(&open.path).await?;
            user.mount.kept.borrow_mut().remove(&file);
            user.close(&open).await?;
        }
    }

    if user.vfs().metrics().vfs_claimed_ranges.get() > 0 {
        user.run.effect(user.place, Feature::SharedWrites);
    }
    Ok(())
}

pub async fn use_once(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| call_once(user, step.index("mount"), step.index("file"), step.get("call"), &mut step.rng()).await)
        .await
}

/// The mounts in the mask take turns on one file. With `ends`, they may also close, truncate and remove it.
pub async fn share(run: &Run, step: &Values) -> Result<(), Broken> {
    let (slots, mut rng) = (Vec::from_iter((0..MOUNTS).filter(|slot| step.get("mounts") >> slot & 1 == 1)), step.rng());
    for slot in slots.into_iter().cycle().take(step.index("calls")) {
        let Some(user) = run.user(slot).await else { continue };
        let bound = if rng.coin() {
            7
        } else if step.is("ends") {
            CALLS
        } else {
            FIRST_ENDING_CALL
        };
        user.perform(call_once(&user, slot, step.index("file"), rng.below(bound), &mut rng)).await?;
        drop(user);
        sleep(Duration::from_millis(rng.below(20))).await;
    }
    Ok(())
}

/// Writes to a file that stays open, as a database writes its log.
async fn write_beside(user: &User<'_>, file: usize, rng: &mut Rng) -> Done {
    let (open, _claimed) = kept(user, file).await?;
    user.write(&open, rng.below(60) as usize, 1 + rng.below(16) as usize, 0).await
}

async fn set_lock(user: &User<'_>, open: &Open, mode: LockMode, wait: bool) -> Done<LockReply> {
    let class = if open.file.is_multiple_of(2) { LockClass::Record } else { LockClass::Flock };
    let args = LockArgs { handle: open.handle, class, owner: open.handle.0, start: 0, end: OFFSET_MAX, mode, pid: 1, wait };
    user.call(user.vfs().set_lock(args, sleep(LOCK_WAIT))).await.map_err(|error| user.fail_on(open, "a lock", error))
}

/// Takes the lock of a shared file, writes to another file, and with `keep` leaves the lock held.
///
/// With `earlier_ms`, it first takes and releases the lock that much earlier. A mount that gets the delegation then holds a lock which
/// the leader has not seen.
pub async fn lock(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        let (open, claimed) = kept(user, step.index("file")).await?;
        if open.lock.get().is_none() {
            if step.is("earlier_ms") {
                acquire(user, &open).await?;
                release(user, &open).await?;
                sleep(Duration::from_millis(step.get("earlier_ms"))).await;
            }
            acquire(user, &open).await?;
        }
        drop(claimed);
        tolerate(write_beside(user, step.index("path"), &mut step.rng()).await)?;
        let _claimed = user.claim_file(open.file)?;
        if step.is("keep") { Ok(()) } else { release(user, &open).await }
    })
    .await
}

async fn release(user: &User<'_>, open: &Open) -> Done {
    let Some(author) = open.lock.take() else { return Ok(()) };
    let now = user.run.model.borrow_mut().tick();
    user.run.clients.releases.borrow_mut().entry((user.place, open.file)).or_default().insert(author, now);
    set_lock(user, open, LockMode::Unlocked, false).await.map(drop)
}

async fn acquire(user: &User<'_>, open: &Open) -> Done {
    let run = user.run;
    let rival = || {
        let lost = run.suspicions().lost;
        let holds = |other: &&Rc<Open>| other.file == open.file && other.lock.get().is_some_and(|author| !lost.contains(&author));
        run.clients.all().into_iter().find(|mount| mount.place == user.place && mount.kept.borrow().values().any(|other| holds(&other)))
    };
    if set_lock(user, open, LockMode::Exclusive, rival().is_none()).await? != LockReply::Done {
        return Err(Stop::Skipped);
    }
    if let Some(mount) = rival() {
        return Err(Stop::Broken(("Ordered", format!("it has the lock of {}, which {} holds", open.path, mount.address))));
    }
    let (own, lost) = (run.author(&user.mount), run.suspicions().lost);
    open.lock.set(Some(own));
    run.note(format_args!("{}: lock of file {}", user.mount.address, open.file));
    let releases = run.clients.releases.borrow().get(&(user.place, open.file)).cloned().unwrap_or_default();
    for (author, released) in releases.into_iter().filter(|(author, _)| *author != own && !lost.contains(author)) {
        run.model.borrow_mut().cover(user.place, author, released, "Ordered", true);
        run.effect(user.place, Feature::Locks);
    }
    Ok(())
}

/// Writes to another file, and then stores to a mapped page of a shared one.
pub async fn store(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        tolerate(write_beside(user, step.index("path"), &mut step.rng()).await)?;
        let ((open, _claimed), cell) = (kept(user, step.index("file")).await?, step.index("cell"));
        let (page, kernel) = (cell / PAGE_CELLS, &user.mount.kernel);
        if user.sizes(&open).1 < (page + 1) * PAGE_CELLS {
            user.truncate(&open, (page + 1) * PAGE_CELLS).await?;
        }
        let begun = Instant::now();
        let bytes = user
            .call(kernel.fault(user.vfs(), open.node, open.handle, page))
            .await
            .map_err(|error| user.fail_on(&open, "a fault", error))?;
        let bytes = bytes.filter(|_| begun.elapsed() < FAULT_TIME_MAX).ok_or(Stop::Skipped)?;
        let seen = content::read((page * PAGE_CELLS) as u32, &bytes).map_err(|why| ("right bytes", why))?;

        // The page has passed from each mount whose store it shows.
        let (own, lost) = (run.author(&user.mount), run.suspicions().lost);
        let changes = run.model.borrow_mut().tree(user.place).files[&open.file].changes.clone();
        for change in changes.iter().filter(|change| matches!(change.what, Edit::Store { id, .. } if seen.contains(&id))) {
            if let Some(author) = change.author.filter(|author| *author != own && !lost.contains(author)) {
                run.model.borrow_mut().cover(user.place, author, change.called, "Ordered", true);
                run.effect(user.place, Feature::Mappings);
            }
        }
        let id = run.recorder.write_id();
        user.begin_edit(&open, Edit::Store { at: cell, id });
        kernel.store(open.node, open.handle, bytes, cell, id);
        Ok(())
    })
    .await
}
