//! Cuts a mount off for longer than its lease, while nobody needs what it has changed. That excuses no error and no eviction.

use super::faults;
use super::files::{on_mount, write_file};
use crate::Broken;
use crate::search::model::site_of;
use crate::search::plan::Values;
use crate::search::properties::space::may_be_full;
use crate::search::run::Run;
use std::time::Duration;
use tokio::time::sleep;

/// No other action uses these files.
const PENDING: &str = "m/a/pending";
const SEEN: &str = "m/a/seen";
/// A mount downgrades its idle write delegations within this time.
const IDLE: Duration = Duration::from_secs(10);
/// Longer than any lease with its margin.
const EXPIRY: Duration = Duration::from_secs(18);

/// The paused mount has a pending write, and has cached another file. A second mount changes that file meanwhile.
pub async fn linger(run: &Run, step: &Values) -> Result<(), Broken> {
    let is_quiet = || run.unfinished.borrow().is_empty() && !run.excuses.has_causes();
    let Some(other) = run.user(step.index("mount") + 1).await.filter(|_| is_quiet()) else { return Ok(()) };

    on_mount(run, step, async |user| {
        let site = site_of(user.place);
        let Some(world) = run.site(site).world().filter(|_| other.place == user.place && !may_be_full(run, site)) else { return Ok(()) };
        write_file(user, SEEN, step.index("kib"), 0, true).await?;
        let (pending, _claimed) = user.open(PENDING, true).await?;
        user.fsync(&pending).await?;
        user.read(SEEN).await?;
        sleep(IDLE).await;

        user.write(&pending, 0, 2 * step.index("kib"), 0).await?;
        world.network.isolate(&user.mount.address);
        sleep(EXPIRY).await;
        let meanwhile = other.perform(write_file(&other, SEEN, step.index("kib") + 1, 0, true)).await;
        sleep(Duration::from_secs(step.get("seconds"))).await;

        // Space that is needed ends a session too.
        if may_be_full(run, site) {
            faults::evict(run, &Values(vec![("mount", step.get("mount"))])).await?;
        } else {
            run.count("pauses outlived");
        }
        world.network.rejoin(&user.mount.address);
        meanwhile?;

        user.read(SEEN).await?;
        user.fsync(&pending).await?;
        user.close(&pending).await
    })
    .await
}
