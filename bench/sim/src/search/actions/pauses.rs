//! Holds one task of a client inside a call of `Meta` or `Objects`, while other steps or a fault pass it.

use super::faults;
use crate::Broken;
use crate::clients::{Pause, Point};
use crate::search::mounts::MOUNTS;
use crate::search::plan::Values;
use crate::search::run::Run;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// A pause ends unused after so many further steps.
const ARMED_STEPS_MAX: u64 = 4;
/// Three pauses in a row stay below the ten seconds in which a mount must answer a recall.
const PAUSE_MS_MAX: u64 = 1500;

async fn await_ended(run: &Run, count: u64) {
    run.ended_calls.until(|ended| (*ended >= count).then_some(())).await;
}

/// Returns once a task is held. It goes on when the result is dropped. The client after the last mount is the gateway.
async fn catch(run: &Run, step: &Values) -> Option<oneshot::Sender<()>> {
    let last_step = run.ended_calls.get() + ARMED_STEPS_MAX;
    let slot = step.index("mount");
    let tap = if slot == MOUNTS { run.gateway(0).await?.tap.clone() } else { run.user(slot).await?.mount.tap.clone() };
    let point = step.index("call").checked_sub(1).map(|kind| Point::ALL[kind % Point::ALL.len()]);
    let (has_begun, end) = tap.arm(Pause { point, skips: step.get("skip"), is_after: step.is("after") });
    let point = tokio::select! {
        biased;
        point = has_begun => point.ok()?,
        () = await_ended(run, last_step) => return None,
    };
    run.note(format_args!("a task of slot {slot} is held at {point:?}"));
    run.count(&format!("tasks held at {point:?}"));
    Some(end)
}

/// The task goes on after `steps` further steps have ended, or after `ms` if they wait for it.
pub async fn hold(run: &Run, step: &Values) -> Result<(), Broken> {
    let Some(_end) = catch(run, step).await else { return Ok(()) };
    let time = Duration::from_millis(step.get("ms").min(PAUSE_MS_MAX));
    let _ = timeout(time, await_ended(run, run.ended_calls.get() + step.get("steps"))).await;
    run.note(format_args!("the task of slot {} goes on", step.get("mount")));
    Ok(())
}

/// While the task is held, its mount is killed (0) or evicted (1), or the leader loses the power (2).
pub async fn strike(run: &Run, step: &Values) -> Result<(), Broken> {
    let Some(_end) = catch(run, step).await else { return Ok(()) };
    sleep(Duration::from_millis(step.get("ms").min(PAUSE_MS_MAX))).await;
    run.count("faults inside calls");
    let slot = step.get("mount") % MOUNTS as u64;
    let values = Values(vec![("mount", slot), ("mounts", 1 << slot), ("host", 4), ("seed", step.get("seed"))]);
    match step.get("how") {
        0 => faults::crash(run, &values).await,
        1 => faults::evict(run, &values).await,
        _ => faults::power_cut(run, &values).await,
    }
}
