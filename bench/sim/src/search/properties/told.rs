//! Told: every error and every eviction has a cause in the plan.

use crate::Broken;
use crate::search::model::{Place, site_of};
use crate::search::mounts::Mount;
use crate::search::run::Run;
use holdfast_fs_vfs::Error;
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

/// Whether the clients have written enough to fill a small cluster, counting whole copies and the reserves.
pub fn may_be_full(run: &Run, site: usize) -> bool {
    let setup = &run.site(site).setup;
    run.is_small(site) && run.model.borrow().written[site] > setup.capacity_bytes / 4
}

pub fn explain(run: &Run, place: Place, refusal: Refusal, what: &str) -> Result<(), Broken> {
    let has_cause = match refusal {
        Refusal::Failure => run.allows_errors.get(),
        Refusal::Space => may_be_full(run, site_of(place)),
        Refusal::Quota => run.model.borrow().buckets.get(&place).is_some_and(|bucket| bucket.has_quota),
        Refusal::Other => false,
    };
    if has_cause { Ok(()) } else { Err(("Told", format!("nothing in the plan explains this error: {what}"))) }
}

pub fn check_evictions(run: &Run, mount: &Mount) -> Result<(), Broken> {
    match mount.vfs.metrics().vfs_evictions.get() {
        0 => Ok(()),
        _ => explain(run, mount.place, Refusal::Failure, &format!("{} was evicted", mount.address)),
    }
}
