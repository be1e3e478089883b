//! Turns compression on or off. No promise changes, so every property applies as before.

use crate::Broken;
use crate::search::feature::Feature;
use crate::search::model::site_of;
use crate::search::plan::Values;
use crate::search::run::Run;
use holdfast_objstore_proto::topology::TopologyChange;
use std::time::Duration;

/// The OSDs learn the setting within this time, so the next step finds it in effect.
const SPREAD: Duration = Duration::from_secs(2);

pub async fn set(run: &Run, step: &Values) -> Result<(), Broken> {
    let (_operator, site) = (run.operator.lock().await, run.site(step.index("site")));
    let (number, change) = (run.number_of(site), TopologyChange::Compress(!step.is("off")));

    let commit = async |background: &holdfast_fs_node::Background| background.change_topology(change.clone()).await;
    if run.command(number, commit).await?.is_ok() && !step.is("off") {
        run.places().into_iter().filter(|place| site_of(*place) == number).for_each(|place| run.effect(place, Feature::Compression));
    }
    tokio::time::sleep(SPREAD).await;
    Ok(())
}
