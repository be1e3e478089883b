//! What a startup waits for instead of failing: a leader to copy lost metadata from, and free space. A signal ends each wait.

use super::{Foreground, Outcome};
use crate::storage::{SpaceReturned, tells_of_no_space};
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::RealDisk;
use std::path::Path;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLLS_PER_NOTICE: u64 = 30;
/// With less, any failure of a startup is put down to the lack of space.
const FULL_BYTES: u64 = 64 << 10;
/// The largest segment of the metadata log, which a startup may have to create.
const STARTUP_BYTES: u64 = 16 << 20;

/// Repeats `attempt` while it returns a reason to wait. `None` after a signal.
pub fn until<F: Foreground, T>(mut attempt: impl FnMut() -> anyhow::Result<Result<T, String>>) -> anyhow::Result<Option<T>> {
    let mut why = match attempt()? {
        Ok(done) => return Ok(Some(done)),
        Err(why) => why,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut foreground = runtime.block_on(async { F::take_signals() })?;
    for poll in 0u64.. {
        if poll.is_multiple_of(POLLS_PER_NOTICE) {
            tracing::warn!("{why}");
            F::report_wait(&why);
        }
        if runtime.block_on(async { tokio::time::timeout(POLL_INTERVAL, foreground.signalled()).await.is_ok() }) {
            break;
        }
        why = match attempt()? {
            Ok(done) => return Ok(Some(done)),
            Err(why) => why,
        };
    }
    Ok(None)
}

/// Returns the `error` of a startup, unless a full filesystem has caused it. Then it waits, and fails with [`SpaceReturned`].
pub fn for_space<F: Foreground>(error: anyhow::Error, home: &Path) -> Outcome {
    let (disk, why) = (RealDisk::new(), format!("{error:#}"));
    let free = || disk.space(home).map_or(u64::MAX, |space| space.free);
    if !tells_of_no_space(&why) && free() >= FULL_BYTES {
        return Err(error);
    }
    // A quota, or the disk of a log mirror, does not show in this figure. Such a startup is repeated after a pause.
    let mut polls_left = if free() >= STARTUP_BYTES { POLLS_PER_NOTICE } else { 0 };
    let notice = format!("waiting for {} MiB of free space in {}: {why}", STARTUP_BYTES >> 20, home.display());
    let returned = until::<F, ()>(|| {
        polls_left = polls_left.saturating_sub(1);
        Ok(if polls_left == 0 && free() >= STARTUP_BYTES { Ok(()) } else { Err(notice.clone()) })
    })?;
    returned.map_or(Ok(()), |()| Err(SpaceReturned.into()))
}
