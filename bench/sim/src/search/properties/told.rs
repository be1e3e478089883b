//! Told: every error and every eviction has a cause in the plan.

use super::committed::BULK_PREFIX;
use super::kept;
use super::space::{may_be_full, percent_needed, reports};
use crate::Broken;
use crate::clients::ino_of;
use crate::search::model::{Place, site_of, twin_of};
use crate::search::mounts::Mount;
use crate::search::run::Run;
use holdfast_fs_vfs::{Error, OpenFlags};
use holdfast_objstore_proto::InodeId;
use s3s::S3Error;

#[derive(Clone, Copy)]
pub enum Refusal {
    Failure,
    Space,
    Quota,
    /// No plan explains it.
    Other,
}

impl Refusal {
    pub fn of(error: Error) -> Refusal {
        match error {
            Error::Io | Error::Stale | Error::BadHandle | Error::NotFound => Refusal::Failure,
            Error::NoSpace => Refusal::Space,
            Error::QuotaExceeded | Error::CrossesQuota => Refusal::Quota,
            _ => Refusal::Other,
        }
    }

    pub fn of_s3(error: &S3Error) -> Refusal {
        match error.code().as_str() {
            "ServiceUnavailable" | "InternalError" | "SlowDown" => Refusal::Failure,
            "InsufficientStorage" => Refusal::Space,
            "QuotaExceeded" => Refusal::Quota,
            _ => Refusal::Other,
        }
    }
}

/// The lost writes that a call may report.
#[derive(Clone, Copy)]
pub enum Reports {
    Nothing,
    /// Those of one file, except the number that the descriptor has received already.
    File(InodeId, u64),
    /// Those of any file in the bucket.
    Bucket,
    /// Those of the file that a rename moves. Racing clients do not know its inode.
    Moved(Option<InodeId>),
}

/// A call that has failed.
#[derive(Clone, Copy)]
pub struct Failed {
    pub place: Place,
    /// The number of the client's process.
    pub process: usize,
    pub reports: Reports,
}

fn cause_of_failure(run: &Run, call: Failed) -> Option<&'static str> {
    let has_loss = match call.reports {
        Reports::Nothing => false,
        Reports::File(ino, received) => {
            run.possible_losses(call.place, Some(ino)) > received || received == 0 && run.excuses.has_own_loss(call.process, Some(ino))
        }
        Reports::Bucket => run.possible_losses(call.place, None) > 0,
        Reports::Moved(ino) => run.possible_losses(call.place, None) > 0 || run.excuses.has_own_loss(call.process, ino),
    };
    run.excuses.cause_for(site_of(call.place), call.process).or(has_loss.then_some("a writer was lost"))
}

pub fn explain(run: &Run, call: Failed, refusal: Refusal, what: &str) -> Result<(), Broken> {
    let site = site_of(call.place);
    let cause = match refusal {
        Refusal::Failure => cause_of_failure(run, call),
        Refusal::Space if may_be_full(run, site) => Some("the site may be full"),
        Refusal::Space => {
            return Err((
                "Told",
                format!("at most {} % of the space is needed, but: {what}; the OSDs: {:?}", percent_needed(run, site), reports(run, site)),
            ));
        }
        Refusal::Quota if run.model.borrow().buckets.get(&call.place).is_some_and(|bucket| bucket.has_quota) => {
            Some("the bucket has a quota")
        }
        Refusal::Quota | Refusal::Other => None,
    };
    let cause = cause.ok_or_else(|| ("Told", format!("nothing in the plan explains this error: {what}")))?;
    run.note(format_args!("the cause: {cause}"));
    Ok(())
}

pub fn check_evictions(run: &Run, mount: &Mount) -> Result<(), Broken> {
    if run.excuses.ended_sessions(mount) == 0 {
        return Ok(());
    }
    let call = Failed { place: mount.place, process: mount.number, reports: Reports::Nothing };
    explain(run, call, Refusal::Failure, &format!("{} was evicted", mount.address))
}

/// Collects the errors that only a mount still knows, while their cause lasts.
pub async fn collect_local_losses(run: &Run) -> Result<(), Broken> {
    for mount in run.clients.all() {
        let (site, vfs) = (run.site(site_of(mount.place)), &mount.vfs);
        // If a mount dies with the leader, the others assume a loss in each contended file.
        let may_have_guessed = site.world().is_some() && !site.is_whole.get() && run.excuses.has_struck_mount();
        let may_have_missed_withdrawal = run.excuses.has_reports() && run.excuses.ended_sessions(&mount) > 0;
        if !(may_have_guessed || may_have_missed_withdrawal) || vfs.has_unsynced() {
            continue;
        }

        let sync_each = async {
            for (path, node) in kept::list_below(vfs, "").await.unwrap_or_default() {
                if !path[1..].starts_with(BULK_PREFIX)
                    && let Ok(opened) = vfs.open(node, OpenFlags { flags: libc::O_WRONLY, kill_suidgid: false }).await
                {
                    let synced = vfs.fsync(opened.handle, false).await;
                    vfs.release(opened.handle);
                    if let Err(error) = synced {
                        let call = Failed { place: mount.place, process: mount.number, reports: Reports::File(ino_of(node), 0) };
                        explain(run, call, Refusal::of(error), &format!("{}: the audit's fsync of {path}: {error}", mount.address))?;
                    }
                }
                vfs.forget(&[(node, 1)]);
            }
            Ok::<(), Broken>(())
        };

        mount.access.power.during(sync_each).await.transpose()?;
    }
    Ok(())
}

/// A quota that was removed excuses nothing once the mounts are at rest. A replica may still have it, and bring it back.
pub async fn forget_removed_quotas(run: &Run) -> Result<(), Broken> {
    for place in run.places().into_iter().filter(|place| run.model.borrow().buckets[place].has_quota) {
        let bucket = run.bucket_name(place);
        let quotas = run.query(site_of(place), |service| service.quotas(bucket.as_ref(), 1)).await?.map_err(crate::stuck)?;
        let owners =
            run.query(site_of(place), |service| bucket.as_ref().map_or(Ok(Vec::new()), |bucket| service.owner_limits(bucket))).await?;
        if quotas.is_empty() && owners.map_err(crate::stuck)?.is_empty() && run.bucket_name(twin_of(place)).is_none() {
            run.model.borrow_mut().bucket(place).has_quota = false;
        }
    }
    Ok(())
}
