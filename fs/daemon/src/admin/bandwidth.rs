//! The call with which `holdfast bench ceiling` has a remote mount measure its link to the nodes.

use super::methods::Process;
use crate::api::{Result, rpc};
use crate::node::call::{Need, call};
use holdfast_objstore_client::remote::Bandwidth;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct MeasureBandwidth {}

rpc!("/holdfast.cluster.v1.Link/Measure", json MeasureBandwidth => json Bandwidth);
call!(MeasureBandwidth, Process, measure, |_| Need::OWN_MACHINE.reading());
async fn measure(_: MeasureBandwidth, process: &Process) -> Result<Bandwidth> {
    let backend = process.control.parts().backend;
    if backend.store.is_some() {
        return Err("the data is in an S3 store, and does not go to the nodes".into());
    }

    let client = backend.cluster.clone().ok_or("a standalone process has no link")?;
    Ok(client.remote_osds().measure_bandwidth().await?)
}
