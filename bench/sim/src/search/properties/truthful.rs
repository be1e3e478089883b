//! Truthful: within a minute, each host's `status` and `ok-to-stop` match the simulator's facts.

use super::facts::{self, Facts};
use crate::Broken;
use crate::search::plan::Values;
use crate::search::run::Run;
use crate::search::site::{Shown, Site};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const DELAY_MAX: Duration = Duration::from_secs(60);

/// Repeats `check` until it finds nothing wrong. Returns its last complaint after `time`.
pub async fn eventually(time: Duration, check: impl AsyncFn() -> Option<String>) -> Result<(), String> {
    let deadline = Instant::now() + time;
    while let Some(complaint) = check().await {
        if Instant::now() >= deadline {
            return Err(complaint);
        }
        sleep(Duration::from_secs(2)).await;
    }
    Ok(())
}

/// A promise that the facts do not keep.
fn exaggeration(site: &Site, facts: &Facts, shown: &Shown) -> Option<String> {
    let working = facts::working_disks(site);
    if let Some(dead) =
        site.disks().iter().find(|disk| shown.up.contains(&disk.osd.to_string()) && working.iter().all(|other| other.osd != disk.osd))
    {
        return Some(format!("{} is shown as up, and does not work", dead.osd));
    }
    let claim = shown.tolerance.data;
    facts.stripes.iter().find_map(|stripe| {
        let real = facts.tolerance(stripe, None).unwrap_or_default();
        (real.hosts < claim.hosts || real.disks < claim.disks).then(|| format!("status claims {claim:?}, but {stripe:?} has {real:?}"))
    })
}

/// The leader's verdict reaches every host, so one host that agrees with the facts ends the wait only for itself.
pub async fn inspect(run: &Run, _: &Values) -> Result<(), Broken> {
    for (_, site) in run.sites() {
        for host in 0..site.hosts() {
            let check = async || exaggeration(site, &Facts::gather(site).await?, &site.status(host).await?);
            eventually(DELAY_MAX, check).await.map_err(|why| ("Truthful", format!("on h{host}: {why}")))?;
            eventually(DELAY_MAX, async || reckless_stop(site, host).await).await.map_err(|why| ("Truthful", why))?;
        }
    }
    Ok(())
}

async fn reckless_stop(site: &Site, host: usize) -> Option<String> {
    site.world()?;
    let facts = Facts::gather(site).await?;
    let needed =
        facts.stripes.iter().find(|stripe| facts.tolerance(stripe, None).is_some() && facts.tolerance(stripe, Some(host)).is_none())?;
    site.may_stop(host).await.then(|| format!("ok-to-stop agrees to stop h{host}, which {needed:?} needs"))
}

/// After healing, the status is also not too modest, and every shard is where its record says.
pub async fn check_at_rest(run: &Run, site: &Site) -> Result<(), Broken> {
    for host in 0..site.hosts() {
        let check = async || {
            let (Some(facts), Some(shown)) = (Facts::gather(site).await, site.status(host).await) else {
                return Some("it gives no status".into());
            };
            // A disk may hide damage until a scrub or its replacement.
            if !site.hurt.borrow().is_empty() {
                return None;
            }

            let stored = facts.stripes.iter().filter_map(|stripe| facts.tolerance(stripe, None));
            let disks = stored.clone().map(|real| real.disks as usize).fold(site.parity(), usize::min);
            let hosts = stored.map(|real| real.hosts as usize).fold(site.protected_hosts(&site.codes.borrow()), usize::min);

            let is_draining = site.disks().iter().any(|disk| disk.state.as_ref().is_some_and(|state| state.draining()))
                || shown.up.len() < site.disks().len();
            let is_modest =
                !is_draining && ((shown.tolerance.data.disks as usize) < disks || (shown.tolerance.data.hosts as usize) < hosts);
            let modesty = is_modest.then(|| format!("it shows {shown:?}, but the data survives {hosts} hosts or {disks} disks"));
            exaggeration(site, &facts, &shown).or(facts.lacking()).or(modesty)
        };

        eventually(DELAY_MAX, check)
            .await
            .map_err(|why| ("Truthful", format!("at rest, on h{host} of site {}: {why}", run.number_of(site))))?;
    }
    Ok(())
}
