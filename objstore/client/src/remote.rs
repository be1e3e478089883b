//! The shard protocol over the network: [`ShardServer`] serves a node's OSDs, and [`RemoteCluster`] uses those of all nodes.
//!
//! Any request may be lost, repeated or delayed without losing data. docs/dev/formats/shards.md gives the reason for each operation.
//! A node reaches its own OSDs through the same handler, so the same fences apply to them.

mod activity;
mod bandwidth;
mod channels;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod gate;
mod get_memory;
mod link;
pub(crate) mod losses;
mod parity;
#[cfg(feature = "testing")]
pub mod planted;
mod put_memory;
mod ranges;
mod reports;
mod round_trip;
mod scope;
mod server;
mod stub;
mod transit;
pub mod wire;

pub(crate) use activity::Activity;
pub use bandwidth::Bandwidth;
pub(crate) use channels::BULK_BYTES_MIN;
pub(crate) use ranges::{RANGE_SHARDS_MAX, RANGE_SPAN_BYTES_MAX};
pub use scope::ScopeSource;
pub use server::ShardServer;

use crate::{Cluster, Config, Objects, RepairSink};
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::latency::Latencies;
use holdfast_objstore_proto::cluster::{HostId, Term};
use holdfast_objstore_proto::shard::{ShardService, Timed};
use holdfast_objstore_proto::{DeviceId, OsdId};
use holdfast_objstore_rpc::{Network, Target};
use link::Link;
use parking_lot::Mutex;
use reports::Reports;
use std::collections::BTreeMap;
use std::sync::Arc;
use stub::RemoteOsd;
use tokio::runtime::Handle;
use transit::Transit;

/// What a user of the OSDs may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A mount or a gateway. It reads, writes under its session, flushes and deletes.
    Client,
    /// The leader's background work. It may also fence, retire, drop and write as a task.
    Leader(Term),
}

impl Role {
    fn term(self) -> Option<Term> {
        match self {
            Role::Client => None,
            Role::Leader(term) => Some(term),
        }
    }
}

/// One OSD of the cluster map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OsdLocation {
    pub osd: OsdId,
    pub host: HostId,
    /// Unique only within the host.
    pub device: DeviceId,
    pub target: Target,
    /// The OSD is draining or marked out.
    pub leaving: bool,
}

/// A [`Cluster`] over remote OSDs that follows the cluster map.
pub struct RemoteCluster {
    network: Arc<dyn Network>,
    role: Role,
    runtime: Handle,
    objects: Arc<Cluster>,
    reports: Arc<Reports>,
    activity: Arc<Activity>,
    transit: Arc<Transit>,
    members: Mutex<Members>,
    /// The calls to all OSDs, with the network and with resending.
    pub latencies: Latencies<Timed>,
}

#[derive(Default)]
struct Members {
    links: BTreeMap<Target, Arc<Link>>,
    osds: BTreeMap<OsdId, Arc<RemoteOsd>>,
    closed: bool,
}

impl Members {
    fn services(&self) -> Vec<Arc<dyn ShardService>> {
        self.osds.values().map(|osd| osd.clone() as Arc<dyn ShardService>).collect()
    }
}

impl RemoteCluster {
    /// Starts without OSDs. Probes run on the calling runtime.
    pub fn new(network: Arc<dyn Network>, role: Role, budget: Budget, config: Config) -> Arc<Self> {
        let reports = Arc::new(Reports::default());
        let activity = Activity::new(config.may_idle && role == Role::Client);
        let objects = Cluster::with_role(Vec::new(), budget, config, reports.clone(), Some(role));
        objects.work_on(network.threads());
        objects.watch_link(&network);
        objects.admission().set_activity(activity.clone());
        Arc::new(Self {
            network,
            role,
            runtime: Handle::current(),
            objects,
            reports,
            activity,
            transit: Arc::default(),
            members: Mutex::default(),
            latencies: Latencies::default(),
        })
    }

    /// Replaces the set of OSDs. Unchanged OSDs keep their connections and their status.
    pub fn set_layout(&self, layout: Vec<OsdLocation>) {
        let mut members = self.members.lock();
        if members.closed {
            return;
        }

        let mut before = std::mem::take(&mut *members);
        for at in &layout {
            let start = || {
                Link::start(self.network.clone(), at.target.clone(), self.role, self.reports.clone(), self.activity.clone(), &self.runtime)
            };
            let link = members.links.entry(at.target.clone()).or_insert_with(|| before.links.remove(&at.target).unwrap_or_else(start));
            let osd = before
                .osds
                .remove(&at.osd)
                .filter(|osd| osd.is_at(at))
                .unwrap_or_else(|| RemoteOsd::new(at, link.clone(), self.transit.clone(), self.latencies.clone()));
            members.osds.insert(at.osd, osd);
        }

        for link in members.links.values() {
            link.expect(layout.iter().filter(|at| at.target == link.target).map(|at| at.osd).collect());
        }
        self.objects.set_osds(members.services());
        layout.iter().for_each(|at| self.objects.set_leaving(at.osd, at.leaving));

        before.links.values().for_each(|link| link.close());
    }

    /// Lets reads stop waiting for the OSDs that stay lost. Call it with each map, after [`Self::set_layout`].
    pub fn note_losses(&self, map: &holdfast_objstore_proto::cluster::ClusterMap) {
        let members = self.members.lock();
        self.objects.losses.update(map, |osd| members.osds.get(&osd).map(|osd| osd.link.clone()));
    }

    /// Waits until each node has replied or counts as unreachable.
    pub async fn ready(&self) {
        let links: Vec<_> = self.members.lock().links.values().cloned().collect();
        for link in links {
            link.probed().await;
        }
    }

    pub fn objects(&self) -> Arc<Cluster> {
        self.objects.clone()
    }

    pub fn services(&self) -> Vec<Arc<dyn ShardService>> {
        self.members.lock().services()
    }

    /// On the leader, passes the reports of all clients to `sink`. The reference is weak.
    pub fn attach_repair(&self, sink: &Arc<dyn RepairSink>) {
        self.reports.attach(sink);
    }

    /// Stops the probes, and fails current and later calls.
    pub fn close(&self) {
        let mut members = self.members.lock();
        members.closed = true;
        self.objects.stop_waiting();
        members.links.values().for_each(|link| link.close());
    }
}
