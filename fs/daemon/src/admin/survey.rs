//! The call with which `holdfast bench ceiling` asks a mount about the hardware behind it.
//!
//! The mount asks the nodes, so a machine with only a client token gets their stored figures too. The fields have the names of `results.json`.

use super::methods::Process;
use crate::api::{Codec, Result, rpc};
use crate::frontends::mount::Mount;
use crate::node::call::{Need, call};
use crate::node::hardware::{self, NodeHardware};
use futures::future::{OptionFuture, join_all};
use holdfast_fs_node::Client;
use holdfast_objstore_client::Upkeep;
use holdfast_objstore_proto::cluster::{NodeEntry, NodeId, NodeState};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SurveyHardware {
    /// The mount point.
    pub mount: String,
    pub measures_round_trips: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Survey {
    pub hosts: Vec<Host>,
    /// The code and the device class of the mount's bucket.
    code: String,
    class: Option<String>,
    has_store: bool,
    is_remote: bool,
    /// `None` if the mount is part of a node.
    mount_cpu_us: Option<u64>,
    cache_hit_bytes: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Host {
    name: String,
    /// `None` for a standalone process.
    pub address: Option<String>,
    is_leader: bool,
    is_voter: bool,
    round_trip_us: Option<f64>,
    /// Why the node has not described itself.
    error: Option<String>,
    #[serde(flatten)]
    hardware: NodeHardware,
}

rpc!("/holdfast.cluster.v1.Hardware/Survey", json SurveyHardware => json Survey);
call!(SurveyHardware, Process, survey, |_| Need::OWN_MACHINE.reading());
async fn survey(r: SurveyHardware, process: &Process) -> Result<Survey> {
    let mount = process.control.mounts().into_iter().map(Mount::located).rfind(|mount| mount.view.point == r.mount);
    let mount = mount.ok_or_else(|| format!("this process does not serve {}", r.mount))?;
    let (backend, bucket) = (process.control.parts().backend, mount.vfs.bucket());

    let hosts = match &backend.cluster {
        Some(client) => {
            let map = client.map();
            join_all(map.nodes.iter().map(|(id, entry)| ask_node(client, *id, entry, r.measures_round_trips))).await
        }
        None => {
            let (name, hardware) = (crate::hostname().unwrap_or_default(), NodeHardware::of(&process.cluster()?.node));
            vec![Host { name, is_leader: true, is_voter: true, hardware, ..Host::default() }]
        }
    };

    let is_remote = process.control.node().is_none();
    Ok(Survey {
        hosts,
        code: mount.vfs.code().to_string(),
        class: backend.objects.topology().buckets.get(&bucket.id).map(ToString::to_string),
        has_store: backend.store.is_some(),
        is_remote,
        mount_cpu_us: is_remote.then(hardware::cpu_us),
        cache_hit_bytes: backend.objects.metrics().cache_hit_bytes(),
    })
}

async fn ask_node(client: &Client, id: NodeId, entry: &NodeEntry, measures_round_trip: bool) -> Host {
    let (name, address) = (entry.host.clone(), Some(entry.address.clone()));
    let host = Host { name, address, is_leader: client.leader() == Some(id), is_voter: entry.voter, ..Host::default() };
    if entry.state != NodeState::Up {
        return Host { error: Some("it is down".into()), ..host };
    }

    let described = async { (Codec::<NodeHardware>::json().decode)(&client.hardware(id).await?) };
    let hardware = match described.await {
        Ok(hardware) => hardware,
        Err(error) => return Host { error: Some(error.to_string()), ..host },
    };

    let osd = client.map().osds.iter().find(|(_, osd)| osd.node == id && measures_round_trip).map(|(osd, _)| *osd);
    let round_trip = OptionFuture::from(osd.map(|osd| client.remote_osds().measure_round_trip(osd))).await.flatten();
    Host { round_trip_us: round_trip.map(hardware::microseconds), hardware, ..host }
}
