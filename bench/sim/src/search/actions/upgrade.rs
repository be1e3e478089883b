//! Raises a networked cluster from the previous format level, beside whatever else goes on.

use crate::Broken;
use crate::coverage::Kind;
use crate::search::plan::Values;
use crate::search::run::Run;
use holdfast_objstore_base::level::FormatLevel;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const RAISED: &str = "format levels raised";

/// The leader refuses while a node is down, and the operator then tries again.
const ATTEMPTS: usize = 5;
const ATTEMPT_WAIT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(3);

pub async fn raise(run: &Run, step: &Values) -> Result<(), Broken> {
    let site = run.site(0);
    let Some(world) = site.world() else { return Ok(()) };
    let _operator = run.operator.lock().await;

    for _ in 0..ATTEMPTS {
        let host = step.index("host") % site.hosts();
        if site.is_running(host) {
            let node = world.node(host);
            let raised = timeout(ATTEMPT_WAIT, node.upgrade()).await;
            run.note(format_args!("upgrade: {raised:?}"));
        }

        // An attempt that has failed may have been committed.
        if site.leader().await?.service.format_level().is_ok_and(|level| level == FormatLevel::NEWEST) {
            // This stands for the cluster files, from which a process takes its level at startup.
            world.network.start_at_level(FormatLevel::NEWEST);
            run.coverage.lock().add(Kind::Event, RAISED, run.settings.get("previous_level"));
            break;
        }
        sleep(RETRY_PAUSE).await;
    }
    Ok(())
}
