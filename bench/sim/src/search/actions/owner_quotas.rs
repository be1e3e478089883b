//! Quotas of users and groups. Their counters must equal a recount at any moment, also while a census is under way.
//!
//! A wrong counter stays wrong, so the recount of every `settle` judges all earlier steps. [`witness`] records which ones it has judged.

use super::files::on_mount;
use super::owners::{Home, PIECE_BYTES};
use crate::cluster::name;
use crate::search::feature::Feature;
use crate::search::files::{CALLER, Done, Stop, User};
use crate::search::model::{Place, site_of};
use crate::search::plan::Values;
use crate::search::run::Run;
use crate::{Broken, checkers, stuck};
use holdfast_fs_vfs::{Caller, Error, OpenFlags, SetAttrArgs};
use holdfast_objstore_proto::meta::{Amount, Limits, OwnerLimits, QuotaOwner, UNLIMITED};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// What a long search must reach, both during a census and after one.
const WITNESSED: [&str; 7] = ["links", "chowns", "open deleted files", "clones", "restores", "S3 writes", "failovers"];
/// The mounts' programs and the gateway write as root.
const OWNERS: [QuotaOwner; 4] = [QuotaOwner::DefaultUser, QuotaOwner::User(0), QuotaOwner::Group(0), QuotaOwner::Group(1000)];
const WATCH_EVERY: Duration = Duration::from_secs(1);
const WATCHES_MAX: u32 = 15;
/// Each `change-owners` has a user of its own above this id.
const FIRST_USER: u32 = 5000;

pub fn required_events() -> impl Iterator<Item = String> {
    let events = WITNESSED.into_iter().flat_map(|what| [true, false].map(|is_counting| event(what, is_counting)));
    events.chain(["recounts during a census of owners".into(), "quotas of users reached".into(), "refilled quotas judged".into()])
}

fn event(what: &str, is_counting: bool) -> String {
    format!("{what} {}", if is_counting { "during a census of owners" } else { "with counted owners" })
}

/// Whether the census is under way. `None` if the bucket does not count its owners, or no leader can tell.
fn is_counting(run: &Run, place: Place) -> Option<bool> {
    let leader = run.site(site_of(place)).background()?;
    let (quota, is_counting) = leader.service.owner_quota(&run.bucket_name(place)?, QuotaOwner::DefaultUser).ok()?;
    quota.map(|_| is_counting)
}

/// Call it when one of [`WITNESSED`] has taken effect in a bucket.
pub fn witness(run: &Run, place: Place, what: &str) {
    if let Some(is_counting) = is_counting(run, place) {
        run.count(&event(what, is_counting));
    }
}

async fn recount(run: &Run, place: Place) -> Result<(), Broken> {
    run.query(site_of(place), |service| Ok(checkers::metadata(service))).await?.map_err(stuck)?
}

/// Returns whether the changes were made.
pub(super) async fn change(run: &Run, place: Place, changes: Vec<OwnerLimits>) -> Result<bool, Broken> {
    let Some(bucket) = run.primary_name(place) else { return Ok(false) };
    Ok(run.command(site_of(place), async |leader| leader.service.set_owner_quotas(&bucket, changes.clone()).await).await? == Ok(true))
}

/// With 0 KiB the owner is counted without a limit. With `again`, all such quotas are removed first, which starts a new census.
pub async fn set(run: &Run, step: &Values) -> Result<(), Broken> {
    let place = step.index("place");
    {
        let _operator = run.operator.lock().await;
        let Some(bucket) = run.primary_name(place) else { return Ok(()) };
        if step.is("again") {
            recount(run, place).await?;
            let present = run.query(site_of(place), |service| service.owner_limits(&bucket)).await?.unwrap_or_default();
            change(run, place, present.into_iter().map(|(owner, _)| OwnerLimits::exactly(owner, Limits::default())).collect()).await?;
        }

        run.model.borrow_mut().bucket(place).has_quota |= step.is("kib");
        let bytes = Some(if step.is("kib") { step.get("kib") << 10 } else { UNLIMITED });
        if !change(run, place, vec![OwnerLimits { owner: OWNERS[step.index("owner")], bytes, files: None }]).await? {
            return Ok(());
        }
        run.effect(place, Feature::Quotas);
    }
    watch(run, place).await
}

/// Recounts during the census, and under each new leader.
async fn watch(run: &Run, place: Place) -> Result<(), Broken> {
    let leader = || run.site(site_of(place)).background().map(|leader| Arc::downgrade(&leader));
    let mut known = leader();
    for _ in 0..WATCHES_MAX {
        sleep(WATCH_EVERY).await;
        let (Some(is_counting), Some(now)) = (is_counting(run, place), leader()) else { continue };
        let has_failed_over = known.is_some_and(|known| !known.ptr_eq(&now));
        known = Some(now);

        if is_counting || has_failed_over {
            recount(run, place).await?;
        }
        if is_counting {
            run.count("recounts during a census of owners");
        }
        if has_failed_over {
            witness(run, place, "failovers");
        }
    }
    Ok(())
}

/// The committed usage of an owner, unless it is being counted.
async fn usage(user: &User<'_>, owner: QuotaOwner) -> Done<Option<Amount>> {
    let bucket = user.run.bucket_name(user.place).ok_or(Stop::Skipped)?;
    let found = user.run.query(site_of(user.place), |service| service.owner_quota(&bucket, owner)).await?;
    Ok(found.ok().and_then(|(quota, is_counting)| quota.filter(|_| !is_counting)).map(|quota| quota.usage.used))
}

/// A new user fills a quota, gets a second name for the file, is refused a colleague's file, hands its own over, and deletes it
/// while it is open. After the census, the user stops exactly at the limit, and its usage is known at each point.
pub async fn change_owners(run: &Run, step: &Values) -> Result<(), Broken> {
    let _operator = run.operator.lock().await;
    on_mount(run, step, async |user| {
        let (place, vfs) = (user.place, user.vfs());
        let mut home = Home::create(user).await?;
        let uid = FIRST_USER + run.clients.new_number() as u32;
        let owner = QuotaOwner::User(uid);
        let pieces = step.get("pieces") as u32;
        let limit = u64::from(pieces) * PIECE_BYTES;
        let is_set = change(run, place, vec![OwnerLimits { owner, bytes: Some(limit), files: None }]).await?;
        if !is_set {
            return Err(Stop::Skipped);
        }
        run.effect(place, Feature::Quotas);
        let is_exact = is_counting(run, place) == Some(false) && !run.model.borrow().buckets[&place].has_quota;

        home.write(home.node, "other", 0o644, 1).await?;
        let colleague = std::mem::replace(&mut home.owner, Caller { uid, gid: uid, pid: 4 });
        let admitted = home.write(home.node, "own", 0o644, pieces + 1).await?;
        let (own, ..) = home.stat(home.node, "own").await?.ok_or(Stop::Skipped)?;
        home.call("link", vfs.link(own, home.node, name("second"))).await?;
        user.sync_names().await?;
        witness(run, place, "links");

        let chown = |caller, node, uid| vfs.setattr(caller, node, SetAttrArgs { uid: Some(uid), gid: Some(uid), ..Default::default() });
        if is_exact {
            home.require(admitted == pieces, "Told", &format!("a user's quota of {pieces} pieces has admitted {admitted}"))?;
            let (other, ..) = home.stat(home.node, "other").await?.ok_or(Stop::Skipped)?;
            let is_refused = async {
                chown(colleague, other, uid).await.map(|_| false).or_else(|e| if e == Error::QuotaExceeded { Ok(true) } else { Err(e) })
            };
            let is_refused = home.call("chown", is_refused).await?;
            home.require(is_refused, "Told", "a user at its limit was given another file")?;

            let used = usage(user, owner).await?;
            home.require(used == Some(Amount { bytes: limit, files: 1 }), "Truthful", &format!("a user with {limit} bytes has {used:?}"))?;
            run.count("quotas of users reached");
        }

        home.call("chown", chown(CALLER, own, 1001)).await?;
        witness(run, place, "chowns");
        if is_exact {
            let used = usage(user, owner).await?;
            home.require(used == Some(Amount::default()), "Truthful", &format!("a user without files has {used:?}"))?;
        }

        let handle = home.call("open", vfs.open(own, OpenFlags { flags: libc::O_RDONLY, kill_suidgid: false })).await?.handle;
        let deleted = async {
            for entry in ["own", "second"] {
                home.call("unlink", vfs.unlink(home.node, name(entry))).await?;
            }
            user.sync_names().await?;
            witness(run, place, "open deleted files");
            recount(run, place).await.map_err(Stop::Broken)
        };
        let deleted = deleted.await;
        vfs.release(handle);
        deleted
    })
    .await
}
