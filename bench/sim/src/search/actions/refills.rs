//! A call fails for quota or space only if it would not fit after all pending deletions.
//!
//! Each step deletes data and takes its room at once. Neither verdict asks the product what it is about to free.

use super::bulk::{claim_ballast, create_ballast};
use super::files::on_mount;
use super::owner_quotas::change;
use super::owners::{Home, PIECE_BYTES};
use crate::Broken;
use crate::cluster::name;
use crate::search::feature::Feature;
use crate::search::files::{Done, Stop, User, buffered};
use crate::search::model::site_of;
use crate::search::plan::Values;
use crate::search::run::Run;
use holdfast_fs_vfs::{Caller, Error, HandleId, NodeId, OpenFlags, RenameArgs, SetAttrArgs};
use holdfast_objstore_proto::meta::{OwnerLimits, QuotaOwner};
use std::time::Duration;
use tokio::time::sleep;

/// Each `refill-quota` has a user and a group of its own above this id.
const FIRST_ID: u32 = 50_000;
const ROUNDS: u64 = 4;
const MIB: u64 = 1 << 20;
/// More than a small cluster holds.
const FILL_MIB_MAX: u64 = 300;
/// It covers the grace periods of a deleted file and of its stripes.
const DELETION_TIME: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug)]
enum Deletion {
    Unlink,
    UnlinkAndClose,
    Replace,
    Truncate,
}

#[derive(Clone, Copy, Debug)]
enum Growth {
    Write,
    Truncate,
    /// The file comes from another owner. That adds nothing to a directory.
    Chown,
}

/// A user fills the quota of its directory, its user or its group, and then replaces that file again and again.
pub async fn quota(run: &Run, step: &Values) -> Result<(), Broken> {
    let _operator = run.operator.lock().await;
    on_mount(run, step, async |user| {
        if run.model.borrow().buckets[&user.place].has_quota {
            return Err(Stop::Skipped);
        }
        let mut home = Home::create(user).await?;
        let id = FIRST_ID + run.clients.new_number() as u32;
        home.owner = Caller { uid: id, gid: id, pid: 5 };
        let limit = step.get("kib").max(16) << 10;
        let owner = [None, Some(QuotaOwner::User(id)), Some(QuotaOwner::Group(id))][step.index("account") % 3];
        set_limit(user, &home, owner, limit).await?;

        let mut rng = step.rng();
        let mut deletion = None;
        for round in 0..ROUNDS {
            let growth = [Growth::Write, Growth::Truncate, Growth::Chown][rng.below(2 + u64::from(owner.is_some())) as usize];
            let entry = round.to_string();
            let has_grown = grow(user, &mut home, &entry, growth, limit).await?;
            home.require(has_grown, "Told", &format!("a quota refuses {growth:?} after {deletion:?} of its only file"))?;

            let next = [Deletion::Unlink, Deletion::UnlinkAndClose, Deletion::Replace, Deletion::Truncate][rng.below(4) as usize];
            delete(user, &home, &entry, next).await?;
            deletion = Some(next);
        }
        run.count("refilled quotas judged");
        Ok(())
    })
    .await
}

async fn set_limit(user: &User<'_>, home: &Home<'_>, owner: Option<QuotaOwner>, limit: u64) -> Done {
    let (run, place, bytes) = (user.run, user.place, Some(limit));
    let is_set = match owner {
        Some(owner) => change(run, place, vec![OwnerLimits { owner, bytes, files: None }]).await?,
        None => {
            user.sync_names().await?;
            let bucket = run.primary_name(place).ok_or(Stop::Skipped)?;
            run.command(site_of(place), async |leader| leader.service.set_quota(&bucket, name(&home.path), bytes, None).await).await?
                == Ok(true)
        }
    };
    if !is_set {
        return Err(Stop::Skipped);
    }
    run.effect(place, Feature::Quotas);
    Ok(())
}

/// Makes a file that takes the whole limit. Returns false if a quota refuses that.
async fn grow(user: &User<'_>, home: &mut Home<'_>, entry: &str, growth: Growth, limit: u64) -> Done<bool> {
    let owner = home.owner;
    if matches!(growth, Growth::Chown) {
        (home.owner.uid, home.owner.gid) = (FIRST_ID - 1, FIRST_ID - 1);
    }
    let pieces = if matches!(growth, Growth::Write) { (limit / PIECE_BYTES).min(20) as u32 } else { 0 };
    let written = home.write(home.node, entry, 0o644, pieces).await;
    let creator = std::mem::replace(&mut home.owner, owner);
    if written? < pieces {
        return Ok(false);
    }

    let (node, ..) = home.stat(home.node, entry).await?.ok_or(Stop::Skipped)?;
    let resize = SetAttrArgs { size: Some(limit), ..Default::default() };
    let chown = SetAttrArgs { uid: Some(owner.uid), gid: Some(owner.gid), ..Default::default() };
    let changes = async {
        user.vfs().setattr(creator, node, resize).await?;
        user.vfs().setattr(creator, node, chown).await
    };
    let is_taken =
        async { changes.await.map(|_| true).or_else(|error| if error == Error::QuotaExceeded { Ok(false) } else { Err(error) }) };
    let is_taken = home.call("growth", is_taken).await;
    user.vfs().forget(&[(node, 1)]);
    is_taken
}

async fn delete(user: &User<'_>, home: &Home<'_>, entry: &str, deletion: Deletion) -> Done {
    let vfs = user.vfs();
    let (node, ..) = home.stat(home.node, entry).await?.ok_or(Stop::Skipped)?;
    let deleted = match deletion {
        Deletion::Unlink => home.call("unlink", vfs.unlink(home.node, name(entry))).await,
        Deletion::UnlinkAndClose => {
            let handle = home.call("open", vfs.open(node, OpenFlags { flags: libc::O_RDONLY, kill_suidgid: false })).await?.handle;
            let unlinked = async {
                home.call("unlink", vfs.unlink(home.node, name(entry))).await?;
                user.sync_names().await
            };
            let unlinked = unlinked.await;
            vfs.release(handle);
            unlinked
        }
        Deletion::Replace => {
            home.write(home.node, "empty", 0o644, 0).await?;
            let rename = RenameArgs { parent: home.node, name: name("empty"), new_parent: home.node, new_name: name(entry), flags: 0 };
            home.call("rename", vfs.rename(rename)).await
        }
        Deletion::Truncate => {
            home.call("truncate", vfs.setattr(home.owner, node, SetAttrArgs { size: Some(0), ..Default::default() })).await.map(drop)
        }
    };
    vfs.forget(&[(node, 1)]);
    user.run.planted.note_deletion(Error::QuotaExceeded);
    deleted
}

/// Writes `percent` of the free space without a sync, deletes it, and writes until ENOSPC.
/// That refusal was wrong if much more fits once the deletion has surely ended.
pub async fn space(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        let site = site_of(user.place);
        if !run.is_small(site) || !is_undisturbed(run, site) {
            return Err(Stop::Skipped);
        }
        let _claimed = claim_ballast(user)?;
        let free_mib = user.vfs().statfs().bavail * 4096 / MIB;

        let first = Filler::create(user).await?;
        let deleted_mib = first.append(0, free_mib * step.get("percent") / 100).await;
        first.delete().await?;
        let deleted_mib = deleted_mib?;
        run.planted.note_deletion(Error::NoSpace);

        let second = Filler::create(user).await?;
        let refill = async {
            let at_once = second.append(0, FILL_MIB_MAX).await?;
            sleep(DELETION_TIME).await;
            Ok::<_, Stop>((at_once, second.append(at_once, FILL_MIB_MAX).await? - at_once))
        };
        let refilled = refill.await;
        second.delete().await?;
        let (at_once, later) = refilled?;
        if !is_undisturbed(run, site) {
            return Err(Stop::Skipped);
        }

        // Cleaning at rest can gain a segment on each OSD.
        let slack_mib = deleted_mib / 4 + run.site(site).disks().len() as u64 * run.site(site).setup.segment_bytes / MIB;
        if later > slack_mib {
            let why = format!("after a deletion of {deleted_mib} MiB, ENOSPC came at {at_once} MiB, but {later} MiB more fitted later");
            return Err(Stop::Broken(("Told", why)));
        }
        run.effect_at(site, Feature::Full);
        run.count("refilled sites judged");
        Ok(())
    })
    .await
}

/// Whether nothing else can free space: no other step, no fault, and no snapshot, hold or version that may expire.
fn is_undisturbed(run: &Run, site: usize) -> bool {
    let model = run.model.borrow();
    let is_sound = run.is_calm() && run.site(site).is_whole.get() && run.site(site).hurt.borrow().is_empty() && !run.excuses.has_causes();
    is_sound && run.unfinished.borrow().is_empty() && model.freezes == 0 && model.versioned.is_empty()
}

/// An open file of the ballast.
struct Filler<'a> {
    user: &'a User<'a>,
    entry: String,
    node: NodeId,
    handle: HandleId,
}

impl<'a> Filler<'a> {
    async fn create(user: &'a User<'a>) -> Done<Filler<'a>> {
        let (entry, node, handle) = create_ballast(user).await?;
        Ok(Filler { user, entry, node, handle })
    }

    /// Writes from `start` up to `end` or ENOSPC, and returns the size. All are in MiB.
    async fn append(&self, start: u64, end: u64) -> Done<u64> {
        let (user, piece) = (self.user, crate::content::ballast(MIB as usize));
        for at in start..end {
            user.run.model.borrow_mut().written[site_of(user.place)] += MIB;
            match user.call(user.write_request(buffered(self.node, self.handle, at * MIB, piece.clone()))).await {
                Ok(_) => {}
                Err(Error::NoSpace) => return Ok(at),
                Err(error) => return Err(user.fail("refilling", error)),
            }
        }
        Ok(end)
    }

    async fn delete(self) -> Done {
        let (user, vfs) = (self.user, self.user.vfs());
        vfs.release(self.handle);
        let parent = user.parent("ballast/").await?.0;
        let unlinked = user.call(vfs.unlink(parent, name(&self.entry))).await;
        vfs.forget(&[(self.node, 1)]);
        unlinked.map_err(|error| user.fail("unlink", error))
    }
}
