//! A process's view of the cluster: the newest map that it has seen, and the leader.
//!
//! The link watches the leader with a long poll, and probes every metadata node while it knows no leader. Each response carries a newer
//! map if there is one, so maps also spread without a leader.
//!
//! While its leader answers, a link ignores nodes with a later incarnation. A restore on one node then cannot take over a running cluster.
//! A node's link also ignores a restore after which its own cluster went on, so that an outage does not bring an abandoned restore back.

use crate::wire::{
    Call, LONG_WATCH_WAIT, Reply, Request, Response, Testimony, WATCH_WAIT, decode_level, decode_topology, encode_known_topology,
};
use crate::{History, Witness};
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_meta_client::retry::jitter;
use holdfast_meta_log::raft::generation;
use holdfast_meta_manager::{Error, MapObserver, Result};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::rng::Rng;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_client::{Cluster, Objects, Upkeep};
use holdfast_objstore_proto::cluster::{ClusterMap, MapVersion, NodeId, Term};
use holdfast_objstore_proto::sentences;
use holdfast_objstore_rpc::{self as rpc, Channel, Network, Protocol, Release, Service, Target};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
const SEARCH_EVERY: Duration = Duration::from_millis(200);
/// A client slows down to this during a long search, because a cluster can have thousands.
const CLIENT_SEARCH_MAX: Duration = Duration::from_secs(1);
/// The other nodes are still probed this often, in case the known leader belongs to a group from before a recovery.
const RECHECK_EVERY: Duration = Duration::from_secs(10);
/// How long a request waits for a leader.
pub(crate) const LEADER_WAIT: Duration = Duration::from_secs(30);
/// How long after its leader's last answer a link still ignores a later incarnation. An election takes less.
const LEADER_TRUSTED: Duration = Duration::from_secs(5);
pub(crate) const OTHER_HISTORY: &str = "one of the two nodes was restored or recovered while the cluster kept running";
const OUTLIVED: &str = "another node was restored or recovered, but this cluster made changes after that, so this node ignores it. \
    To discard those changes, stop all other voters and run `holdfast cluster recover` on that node. If this data directory was copied or a \
    clock was wrong, stop this node and delete its file `history`";

#[derive(Clone, Default)]
pub(crate) struct Leading {
    /// The highest term that any node has claimed.
    pub term: Term,
    /// That leader's address, while it answers.
    pub address: Option<String>,
}

pub(crate) struct Link {
    pub network: Arc<dyn Network>,
    seeds: Vec<String>,
    /// Addresses of nodes that the map may not have yet. They are probed only while no leader is known.
    announced: Mutex<BTreeMap<NodeId, String>>,
    observer: MapObserver,
    /// Holds the newest topology that the link has received.
    objects: Option<Arc<Cluster>>,
    channels: Mutex<BTreeMap<Target, Arc<dyn Channel>>>,
    /// Keeps the observer's calls in order.
    adopting: Mutex<()>,
    pub map: Told<Arc<ClusterMap>>,
    pub leader: Told<Leading>,
    /// When a leader last answered, and the incarnation of the map at that time.
    heard: Mutex<Option<(Instant, u32)>>,
    witness: Option<Arc<Witness>>,
    /// The newest incarnation about which [`OUTLIVED`] was logged.
    outlived: AtomicU32,
    /// A node that still leads in a generation before that of `leader`.
    pub rival: Told<Option<NodeId>>,
    /// The last error from each seed.
    pub seed_errors: Told<BTreeMap<String, rpc::Error>>,
    /// The addresses that have refused their last probe, with the reason.
    pub refusals: Mutex<BTreeMap<String, String>>,
    pub expelled: Told<Option<&'static str>>,
}

impl Link {
    pub fn new(network: Arc<dyn Network>, seeds: Vec<String>, map: Arc<ClusterMap>, observer: MapObserver) -> Link {
        observer(map.clone());
        Link {
            network,
            seeds,
            announced: Mutex::default(),
            observer,
            objects: None,
            channels: Mutex::default(),
            adopting: Mutex::default(),
            map: Told::new(map),
            leader: Told::default(),
            heard: Mutex::default(),
            witness: None,
            outlived: AtomicU32::new(0),
            rival: Told::default(),
            seed_errors: Told::default(),
            refusals: Mutex::default(),
            expelled: Told::default(),
        }
    }

    /// For a node, whose witness knows when the cluster last committed.
    pub fn with_witness(self, witness: Option<Arc<Witness>>) -> Link {
        Link { witness, ..self }
    }

    pub fn with_objects(self, objects: Arc<Cluster>) -> Link {
        Link { objects: Some(objects), ..self }
    }

    /// Takes `map` if it is newer. The observer sees it before anyone else does.
    pub fn adopt(&self, map: Arc<ClusterMap>) {
        let _adopting = self.adopting.lock();
        if map.version > self.map.get().version && map.validate().is_ok() {
            (self.observer)(map.clone());
            let in_use = |address: &String| self.seeds.contains(address) || map.nodes.values().any(|node| node.address == *address);
            self.channels.lock().retain(|target, _| in_use(&target.address) && !target.node.is_some_and(|id| map.is_removed(id)));
            self.refusals.lock().retain(|address, _| in_use(address));
            self.map.tell(|current| *current = map);
        }
    }

    pub fn announced(&self, node: NodeId) -> Option<String> {
        self.announced.lock().get(&node).cloned()
    }

    pub fn set_announced(&self, node: NodeId, address: String) {
        self.announced.lock().insert(node, address);
    }

    /// The seeds and the announced addresses.
    pub fn other_addresses(&self) -> Vec<String> {
        self.seeds.iter().chain(self.announced.lock().values()).cloned().collect()
    }

    /// Follows the map and the leader until dropped. `seed` spreads the probes of clients.
    pub async fn follow(&self, seed: u64) {
        let mut rng = Rng::new(seed);
        let (mut probes, mut probing) = (FuturesUnordered::new(), BTreeSet::new());
        let (mut search_at, mut recheck_at) = (Instant::now(), Instant::now());
        let (mut leader_heard, mut watch_wait, mut searches) = (Instant::now(), WATCH_WAIT, 0usize);

        loop {
            let (leader, now) = (self.leader.get().address, Instant::now());
            let mut due: Vec<String> = leader.iter().cloned().collect();

            if now >= search_at {
                let client_pause = (now.saturating_duration_since(leader_heard) / 10).clamp(SEARCH_EVERY, CLIENT_SEARCH_MAX);
                search_at = now + if self.witness.is_some() { SEARCH_EVERY } else { jitter(&mut rng, client_pause) };
                // A late watch starts the search, long before it times out.
                if leader.is_none() || now >= recheck_at || now > leader_heard + watch_wait + SEARCH_EVERY {
                    recheck_at = now + RECHECK_EVERY;
                    due.extend(self.map.get().nodes.values().filter(|node| node.roles.meta).map(|node| node.address.clone()));
                    due.extend_from_slice(&self.seeds);
                }
                if leader.is_none() {
                    due.extend(self.announced.lock().values().cloned());
                    // If every metadata node has moved, another node has the new map. Asking one at a time bounds the connections.
                    let map = self.map.get();
                    let others: Vec<_> = map.nodes.values().filter(|node| !node.roles.meta).collect();
                    due.extend(others.get(searches % others.len().max(1)).map(|node| node.address.clone()));
                    searches += 1;
                }
            }

            for address in due.into_iter().filter(|address| probing.insert(address.clone())) {
                let mut call = Call::Probe;
                if leader.as_ref() == Some(&address) {
                    call = if self.rest().is_some() { Call::LongWatch } else { Call::Watch };
                    watch_wait = call.wait();
                }
                probes.push(self.probe(address, call));
            }

            tokio::select! {
                biased;
                Some(address) = probes.next() => {
                    probing.remove(&address);
                    if self.leader.get().address == Some(address) {
                        leader_heard = Instant::now();
                    }
                }
                () = sleep_until(search_at) => {}
            }
        }
    }

    /// For an idle mount: completes when it is used again.
    fn rest(&self) -> Option<impl Future<Output = ()> + Send + '_> {
        self.objects.as_ref()?.admission().rest()
    }

    /// Gives way to a probe when the mount is used again, because only a response brings the current topology.
    async fn watch_at_rest(&self, target: Target) -> Result<Result<Reply>, rpc::Error> {
        if let Some(awake) = self.rest() {
            tokio::select! {
                biased;
                reply = self.call(target.clone(), Call::LongWatch, LONG_WATCH_WAIT + PROBE_TIMEOUT) => return reply,
                () = awake => {}
            }
        }

        self.call(target, Call::Probe, PROBE_TIMEOUT).await
    }

    async fn probe(&self, address: String, call: Call) -> String {
        // A starting client has no other node to turn to, and busy nodes are slow to accept its connections.
        let timeout = if self.map.get().nodes.is_empty() { LEADER_WAIT / 3 } else { PROBE_TIMEOUT };
        let target = Target { address: address.clone(), node: None };
        let outcome = match call {
            Call::LongWatch => self.watch_at_rest(target).await,
            call => self.call(target, call, timeout).await,
        };
        match &outcome {
            Err(rpc::Error::Refused(why)) => self.refusals.lock().insert(address.clone(), why.clone()),
            _ => self.refusals.lock().remove(&address),
        };
        if let Err(e) = outcome {
            self.note_leadership(&address, None);
            if self.seeds.contains(&address) {
                self.seed_errors.tell(|errors| errors.insert(address.clone(), e));
            }
        }
        address
    }

    /// Whether a node whose map has this version must be ignored. The only voter cannot run beside its own restore.
    pub fn ignores(&self, version: MapVersion, is_sender: impl Fn(NodeId, &str) -> bool) -> bool {
        let map = self.map.get();
        let has_leader = || self.heard.lock().is_some_and(|(at, of)| of == map.version.incarnation && at.elapsed() < LEADER_TRUSTED);
        let has_other_voter = || map.nodes.iter().any(|(id, node)| node.voter && !is_sender(*id, &node.address));
        version.incarnation > map.version.incarnation && has_other_voter() && (self.has_outlived(version.incarnation) || has_leader())
    }

    fn has_outlived(&self, incarnation: u32) -> bool {
        let has_outlived = self.witness.as_ref().is_some_and(|witness| witness.has_outlived(incarnation));
        if has_outlived && self.outlived.fetch_max(incarnation, Ordering::Relaxed) < incarnation {
            tracing::warn!("{OUTLIVED}");
        }
        has_outlived
    }

    fn note_leadership(&self, address: &str, leads: Option<Term>) {
        match (leads, self.leader.get().term) {
            (Some(term), known) if term >= known => *self.heard.lock() = Some((Instant::now(), self.map.get().version.incarnation)),
            (Some(term), known) if generation(term) < generation(known) => self.rival.tell(|rival| *rival = Some(NodeId(term.leader))),
            _ => {}
        }
        self.leader.tell(|known| match leads {
            Some(term) if term > known.term || (term == known.term && known.address.is_none()) => {
                *known = Leading { term, address: Some(address.into()) };
            }
            None if known.address.as_deref() == Some(address) => known.address = None,
            _ => {}
        });
    }

    fn channel(&self, target: &Target) -> Arc<dyn Channel> {
        self.channels.lock().entry(target.clone()).or_insert_with(|| self.network.channel(target.clone(), Service::Cluster)).clone()
    }

    pub async fn release_of(&self, target: Target, timeout: Duration) -> Result<Release, rpc::Error> {
        self.channel(&target).release(timeout).await
    }

    /// Returns the node's history.
    pub async fn testify(&self, target: Target, testimony: Testimony, timeout: Duration) -> Result<History, rpc::Error> {
        match self.call(target, Call::History(testimony), timeout).await? {
            Ok(Reply::History(history)) => Ok(history),
            _ => Err(rpc::Error::Unreachable("the node did not show its history".into())),
        }
    }

    /// Makes one attempt. A call is not sent to a release that lacks it.
    pub async fn call(&self, target: Target, call: Call, timeout: Duration) -> Result<Result<Reply>, rpc::Error> {
        let channel = self.channel(&target);
        if call.protocol() > Protocol::V8 {
            let release = channel.release(timeout).await?;
            if release.protocol() < call.protocol() {
                return Err(rpc::Error::Refused(format!(
                    "{} runs release {}, which lacks this request",
                    target.address,
                    release.version()
                )));
            }
        }

        let body = self.objects.as_ref().map_or_else(Bytes::new, |objects| encode_known_topology(objects.topology().version));
        let request = Request { known: self.map.get().version, call }.encode(body)?;
        let response = channel.call(request, timeout).await;

        if let Err(rpc::Error::Refused(why)) = &response
            && let Some(reason) = sentences::expulsion(why)
        {
            self.expelled.tell(|expelled| *expelled = Some(reason));
        }
        let response = response?;
        if !crate::wire::is_served_level(&response.body) {
            let needed = FormatLevel::OLDEST_SERVED;
            let why =
                format!("the cluster is below format level {needed}, which this release needs; run `holdfast admin upgrade` on a node");
            return Err(rpc::Error::Refused(why));
        }
        let Response { leads, map, reply } = Response::decode(&response)?;

        if map.as_ref().is_some_and(|map| self.ignores(map.version, |_, address| address == target.address)) {
            return Err(rpc::Error::Unreachable(OTHER_HISTORY.into()));
        }
        if let Some(level) = decode_level(&response.body) {
            self.network.level().raise(level);
        }
        // Before the map, whose arrival lets a new client write.
        let incarnation = map.as_ref().map_or_else(|| self.map.get().version, |map| map.version).incarnation;
        if let Some(objects) = &self.objects
            && let Some(topology) = decode_topology(&response.body).filter(|topology| topology.version.incarnation == incarnation)
        {
            objects.set_topology(Arc::new(topology));
        }

        if let Some(map) = map {
            self.adopt(map);
        }
        self.note_leadership(&target.address, leads);
        Ok(reply)
    }

    /// Calls the leader, and follows it through elections. `timeout` limits each attempt.
    pub async fn call_leader(&self, call: Call, timeout: Duration) -> Result<Reply> {
        let deadline = Instant::now() + LEADER_WAIT;
        loop {
            if let Some(reason) = self.expelled.get() {
                return Err(Error::Refused(reason.into()));
            }

            let known = self.leader.until(|leader| Some((leader.term, leader.address.clone()?)));
            let Ok((term, address)) = timeout_at(deadline, known).await else {
                return Err(Error::Unavailable("the cluster has no leader; holdfast status shows which voters are reachable".into()));
            };

            let attempt = tokio::select! {
                biased;
                attempt = self.call(Target { address, node: None }, call.clone(), timeout) => attempt,
                () = self.leader.until(|leader| (leader.term > term).then_some(())) => Err(rpc::Error::OutcomeUnknown("the leader changed".into())),
            };
            let error = match attempt {
                Ok(Err(Error::NotLeader)) => Error::NotLeader,
                Ok(reply) => return reply,
                Err(e @ rpc::Error::Refused(_)) => return Err(from_rpc(e)),
                Err(e @ rpc::Error::OutcomeUnknown(_)) if matches!(call, Call::Admin { .. }) => return Err(from_rpc(e)),
                Err(e) => from_rpc(e),
            };

            if Instant::now() >= deadline {
                return Err(error);
            }
            sleep(SEARCH_EVERY).await;
        }
    }
}

pub(crate) fn from_rpc(e: rpc::Error) -> Error {
    match e {
        rpc::Error::Refused(why) => Error::Refused(why),
        rpc::Error::Unreachable(why) => Error::Unavailable(why),
        rpc::Error::OutcomeUnknown(why) => Error::Unavailable(format!("{why}; the request may still take effect")),
    }
}
