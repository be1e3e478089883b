//! A node dies, stalls, declines or hands out wrong bytes while it computes a client's parity. Only a death excuses anything.

use super::faults;
use crate::Broken;
use crate::multinode::{ParityFault, World};
use crate::search::plan::Values;
use crate::search::run::Run;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const KINDS: u64 = 6;
/// The fault ends unused if the node gets no request for parity in this time.
const REQUEST_WAIT: Duration = Duration::from_secs(10);

pub async fn spoil(run: &Run, step: &Values) -> Result<(), Broken> {
    let site = run.site(0);
    let Some(world) = site.world() else { return Ok(()) };
    let host = step.index("host") % site.hosts();
    let node = World::address(host);

    let stall = Duration::from_millis(step.get("ms"));
    let fault = match step.get("how") {
        0 => ParityFault::Watched,
        1 => ParityFault::Declines,
        2 => ParityFault::StallsBefore(stall),
        3 => ParityFault::StallsAfter(stall),
        4 => ParityFault::FlipsABit,
        _ => ParityFault::CutsShort,
    };

    world.wires.set_parity_fault(&node, Some(fault));
    let is_requested = timeout(REQUEST_WAIT, world.wires.parity_requested(&node)).await.is_ok();
    if is_requested {
        run.count("faults while computing parity");
        // The other steps of the stripe's parity follow within milliseconds.
        let lasts = if fault == ParityFault::Watched { step.rng().below(6) } else { 1000 * step.get("seconds") + 100 };
        sleep(Duration::from_millis(lasts)).await;
    }
    world.wires.set_parity_fault(&node, None);

    if is_requested && fault == ParityFault::Watched {
        let seed = step.get("seed");
        return faults::power_cut(
            run,
            &Values(vec![("host", host as u64), ("seconds", step.get("seconds")), ("kill", seed % 2), ("seed", seed)]),
        )
        .await;
    }

    // A stalled request may still store its shard.
    if is_requested && matches!(fault, ParityFault::StallsBefore(_)) {
        sleep(stall).await;
    }
    Ok(())
}
