//! Steps that write or delete hundreds of files, and that fill the cluster.

use super::files::{on_mount, tolerate, until_timeout, write_file};
use crate::cluster::name;
use crate::content::{self, CELL};
use crate::search::feature::Feature;
use crate::search::files::{CALLER, Done, Stop, User, buffered, find};
use crate::search::model::site_of;
use crate::search::mounts::Claimed;
use crate::search::plan::Values;
use crate::search::properties::kept;
use crate::search::properties::space::Attempt;
use crate::search::run::Run;
use crate::{Broken, stuck};
use holdfast_fs_vfs::{CreateArgs, Error, HandleId, NodeId, OpenFlags, ROOT, ReadArgs, WriteArgs};
use holdfast_meta_server::Service;

/// One step writes at most this many KiB, so that a run stays short and a small cluster keeps room for repair.
const SET_KIB_MAX: u64 = 12 << 10;
const BALLAST_PIECE_BYTES: usize = 1 << 20;
/// More than a small cluster holds.
const BALLAST_PIECES_MAX: u64 = 300;

fn member(step: &Values, number: u64) -> String {
    format!("m/k{}/{number}", step.get("set"))
}

pub async fn make(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        for number in until_timeout(0..step.get("count").min(SET_KIB_MAX / step.get("kib").max(1))) {
            tolerate(write_file(user, &member(step, number), step.index("kib"), 0, step.is("sync")).await)?;
        }
        run.effect(user.place, Feature::Bulk);
        Ok(())
    })
    .await
}

/// Deletes, truncates or overwrites some of a set's files, or with set 2 of both sets.
pub async fn thin(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        let prefix = if step.get("set") == 2 { "m/k".into() } else { format!("m/k{}/", step.get("set")) };
        let mut rng = step.rng();
        let paths = Vec::from_iter(run.model.borrow_mut().tree(user.place).names.keys().filter(|path| path.starts_with(&prefix)).cloned());
        for path in until_timeout(paths.iter().filter(|_| rng.below(100) < step.get("percent"))) {
            let change = async {
                if step.get("how") == 0 {
                    return user.unlink(path).await;
                }
                let (open, _claimed) = user.open(path, false).await?;
                if step.get("how") == 1 {
                    user.truncate(&open, 8).await?
                } else {
                    user.write(&open, 0, user.sizes(&open).1 * 2 / 3, 0).await?
                }
                user.close(&open).await
            };
            tolerate(change.await)?;
        }
        Ok(())
    })
    .await
}

/// Keeps other steps from deleting the ballast.
pub fn claim_ballast<'a>(user: &User<'a>) -> Done<Claimed<'a>> {
    user.claim_name("ballast")
}

/// Creates a file that the reference state does not track, and opens it. Returns its name first.
pub async fn create_ballast(user: &User<'_>) -> Done<(String, NodeId, HandleId)> {
    let parent = user.parent("ballast/").await?.0;
    let number = user.run.clients.ballast.get();
    user.run.clients.ballast.set(number + 1);
    let open = OpenFlags { flags: libc::O_RDWR | libc::O_CREAT, kill_suidgid: false };
    match user.call(user.vfs().create(CALLER, CreateArgs { parent, name: name(&number.to_string()), mode: 0o644, open })).await {
        Ok(created) => Ok((number.to_string(), created.entry.attr.node, created.open.handle)),
        Err(Error::NotFound | Error::Stale) => Err(Stop::Skipped),
        Err(error) => Err(user.fail("create", error)),
    }
}

/// Writes a few blocks far apart, as in a disk image, and reads them back. Each block crosses a multiple of 1 MiB.
pub async fn write_sparse(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        let (_, node, handle) = create_ballast(user).await?;
        let vfs = user.vfs();
        let block = |part: u64| (((step.get("mib") / part).max(1) << 20) - CELL as u64, content::make(run.recorder.write_id(), 0, 8));
        let blocks = std::collections::BTreeMap::from([1, 2, 3].map(block));

        let compare = async {
            for (offset, data) in &blocks {
                run.model.borrow_mut().written[site_of(user.place)] += data.len() as u64;
                vfs.write(buffered(node, handle, *offset, data.clone())).await?;
            }
            vfs.fsync(handle, false).await?;
            let mut is_equal = true;
            for (&offset, data) in &blocks {
                is_equal &= vfs.read(ReadArgs { node, handle, offset, len: data.len() as u32 }).await?.concat() == *data;
            }
            Ok(is_equal)
        };
        let is_equal = user.call(compare).await;

        vfs.release(handle);
        vfs.forget(&[(node, 1)]);

        if is_equal.map_err(|error| user.fail("a sparse file", error))? {
            Ok(())
        } else {
            Err(Stop::Broken(("Kept", "a sparse file has other bytes than were synced".into())))
        }
    })
    .await
}

/// Writes a file that nobody reads, until `percent` of the space is used or a write fails.
pub async fn fill(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        let (_, node, handle) = create_ballast(user).await?;
        let vfs = user.vfs();
        let piece = content::ballast(BALLAST_PIECE_BYTES);
        let has_room = || {
            Some(vfs.statfs())
                .is_some_and(|space| step.get("percent") == 100 || 100 * space.bavail > (100 - step.get("percent")) * space.blocks)
        };

        let mut attempt = Attempt::begin(run, &user.mount);
        let filled = async {
            for offset in (0..BALLAST_PIECES_MAX)
                .map(|piece| piece * BALLAST_PIECE_BYTES as u64)
                .take_while(|_| has_room() && run.is_small(site_of(user.place)))
            {
                run.model.borrow_mut().written[site_of(user.place)] += BALLAST_PIECE_BYTES as u64;
                user.write_request(buffered(node, handle, offset, piece.clone())).await?;
                attempt = Attempt::begin(run, &user.mount);
            }
            vfs.fsync(handle, false).await
        };
        let filled = user.call(filled).await;

        vfs.release(handle);
        vfs.forget(&[(node, 1)]);

        if filled == Err(Error::NoSpace) {
            run.effect_at(site_of(user.place), Feature::Full);
            attempt.check_refusal(run, &user.mount).map_err(Stop::Broken)?;
        }
        filled.map_err(|error| user.fail("filling", error))
    })
    .await
}

/// Fills a small site with short direct writes. The site must pack them, so they count as coded while it can.
pub async fn fill_short(run: &Run, step: &Values) -> Result<(), Broken> {
    const BYTES: u64 = 60 << 10;

    on_mount(run, step, async |user| {
        let (_, node, handle) = create_ballast(user).await?;
        let (vfs, number, piece) = (user.vfs(), site_of(user.place), content::ballast(BYTES as usize));
        let site = run.site(number);
        // An OSD with fewer segments keeps no reserve for the rewriter.
        let is_sound = !run.has_faults && site.setup.capacity_bytes >= 16 * site.setup.segment_bytes;
        let can_pack = |service: &Service| {
            service.holds().is_ok_and(|holds| holds.is_empty()) && service.repack_status().is_ok_and(|status| !status.is_paused)
        };

        let mut packable = 0;
        let filled = async {
            for offset in (0..BALLAST_PIECES_MAX * BALLAST_PIECE_BYTES as u64).step_by(BYTES as usize).take_while(|_| run.is_small(number))
            {
                run.model.borrow_mut().written[number] += BYTES;
                packable += BYTES;
                if !is_sound || !site.background().is_some_and(|leader| can_pack(&leader.service)) {
                    run.space[number].note_whole_copies(std::mem::take(&mut packable));
                }
                user.write_request(WriteArgs { direct: true, ..buffered(node, handle, offset, piece.clone()) }).await?;
            }
            vfs.fsync(handle, false).await
        };
        let filled = user.call(filled).await;

        vfs.release(handle);
        vfs.forget(&[(node, 1)]);
        if filled == Err(Error::NoSpace) {
            run.count("clusters filled with short writes");
        }

        let judged = filled.map_err(|error| user.fail("filling with short writes", error));
        // A later step may stop the packing.
        run.space[number].note_whole_copies(packable);
        judged
    })
    .await
}

async fn remove_ballast(user: &User<'_>) -> Done {
    let _claimed = claim_ballast(user)?;
    let (parent, count) = (user.parent("ballast/").await?.0, user.run.clients.ballast.get());
    for number in 0..count {
        match user.call(user.vfs().unlink(parent, name(&number.to_string()))).await {
            Ok(()) | Err(Error::NotFound | Error::Stale) => {}
            Err(error) => return Err(user.fail("unlink", error)),
        }
    }
    Ok(())
}

pub async fn free(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, remove_ballast).await
}

/// Deletes the ballast of every bucket, including the clones that have a copy of it. No step runs meanwhile.
pub async fn remove_all_ballast(run: &Run) -> Result<(), Broken> {
    let count = run.clients.ballast.get();
    for place in run.places().into_iter().filter(|place| count > 0 && !run.model.borrow().buckets[place].is_flat) {
        let Some(bucket) = run.primary_name(place) else { continue };
        let access = run.connect_surely(site_of(place)).await?;
        let vfs = kept::mount(run, &access, bucket, None).await?;
        if let Some(parent) = find(&vfs, ROOT, "ballast").await.map_err(stuck)? {
            for number in 0..count {
                let _ = vfs.unlink(parent, name(&number.to_string())).await;
            }
        }
        vfs.shutdown().await.map_err(stuck)?;
        access.end();
        super::versions::purge_below(run, place, "ballast").await?;
    }
    Ok(())
}
