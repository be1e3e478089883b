//! The messages of `Service::Cluster`, in postcard encoding. Variants are only appended.
//!
//! The body of a response is the level as a little-endian u32.
//! The topology follows it, if that is newer than the version in the body of the request.
//!
//! [`HeartbeatFacts`] follow a request with a heartbeat, and a list of [`Observation`]s follows `Reply::Reports`.

use crate::{History, LevelStep};
use bytes::Bytes;
use holdfast_meta_manager::{self as manager, Heartbeat, HeartbeatFacts, OsdReport};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::cluster::{ClusterMap, MapVersion, Term, TokenId};
use holdfast_objstore_proto::disks::Observation;
use holdfast_objstore_proto::scope::{Permit, Question};
use holdfast_objstore_proto::topology::Topology;
use holdfast_objstore_rpc::{self as rpc, Message, Protocol};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// How long a leader holds a `Call::Watch` while the map does not change.
pub(crate) const WATCH_WAIT: Duration = Duration::from_secs(1);
/// The same for `Call::LongWatch`. It is shorter than the time for which a link trusts its leader.
pub(crate) const LONG_WATCH_WAIT: Duration = Duration::from_secs(4);

#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    /// The version of the sender's map.
    pub known: MapVersion,
    pub call: Call,
}

impl Request {
    pub fn encode(&self, body: Bytes) -> Result<Message, rpc::Error> {
        match &self.call {
            Call::Heartbeat(heartbeat) | Call::Manager(manager::Request::Report(heartbeat)) => {
                Message::new(&(self, heartbeat.facts()), body)
            }
            _ => Message::new(self, body),
        }
    }

    pub fn decode(message: &Message) -> Result<Request, rpc::Error> {
        let mut request: Request = message.value()?;
        if let Call::Heartbeat(heartbeat) | Call::Manager(manager::Request::Report(heartbeat)) = &mut request.call {
            heartbeat.complete(message.value::<(Request, HeartbeatFacts)>()?.1);
        }
        Ok(request)
    }
}

/// A client may send only `Probe`, `Watch`, `LongWatch`, `Health` and `Hardware`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Call {
    Probe,
    /// Like `Probe`, but a leader first waits for a newer map.
    Watch,
    /// Asks for the receiver's OSD reports.
    Reports,
    Heartbeat(Heartbeat),
    Manager(manager::Request),
    /// An opaque request for `Machine::admin`.
    Admin {
        leader_only: bool,
        request: Bytes,
    },
    /// Asks the leader to raise the format level.
    Upgrade {
        level: u32,
    },
    /// The leader's request during an upgrade.
    LevelStep {
        step: LevelStep,
        level: u32,
    },
    /// Answers with the receiver's history of the metadata.
    History(Testimony),
    /// Asks the leader about a shard request of a scoped token.
    Permit {
        token: TokenId,
        question: Question,
    },
    /// Asks the leader for the health of the nodes, the OSDs and the stored data. The reasons stay with the operator.
    Health,
    /// Asks the receiver to obtain the permission to stop. Answers with `Obstacles`.
    ReserveStop,
    /// Asks whether the receiver has that permission.
    StopClaim,
    /// Answers `Done` once the receiver has stored a map that is as new as the sender's.
    StoreMap,
    /// Has the receiver read from each of its disks. Answers with `Obstacles`, one for each disk in service that fails.
    ProbeDisks,
    /// An idle mount's `Watch`.
    LongWatch,
    /// Answers with `Admin`, which holds the bytes of `Machine::hardware`.
    Hardware,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StopClaim {
    None,
    Asking,
    Held,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Testimony {
    /// A starting node's history, for the leader to compare.
    Show(History),
    Ask,
    /// The leader's history, for a node that has agreed with it.
    Store(History),
}

impl Call {
    /// The protocol version that the receiver must speak. Every peer speaks version 8.
    pub fn protocol(&self) -> Protocol {
        match self {
            Call::Hardware => Protocol::V9,
            Call::Manager(manager::Request::Change(manager::Change::SetTokenBuckets { .. })) => Protocol::V9,
            _ => Protocol::V8,
        }
    }

    /// How long a leader holds the call while the map does not change.
    pub fn wait(&self) -> Duration {
        match self {
            Call::Watch => WATCH_WAIT,
            Call::LongWatch => LONG_WATCH_WAIT,
            _ => Duration::ZERO,
        }
    }
}

pub(crate) fn encode_level(level: FormatLevel) -> Bytes {
    Bytes::copy_from_slice(&level.0.to_le_bytes())
}

/// The body of a request. It is empty until the sender has received a topology.
pub(crate) fn encode_known_topology(version: MapVersion) -> Bytes {
    if version == MapVersion::default() { Bytes::new() } else { encode(&version) }
}

pub(crate) fn response_body(level: FormatLevel, topology: &Topology, request_body: &[u8]) -> Bytes {
    if topology.version <= decode::<MapVersion>(request_body).unwrap_or_default() {
        return encode_level(level);
    }
    [encode_level(level), encode(topology)].concat().into()
}

pub(crate) fn decode_topology(body: &[u8]) -> Option<Topology> {
    decode(body.get(size_of::<u32>()..)?)
}

fn encode(value: &impl Serialize) -> Bytes {
    Message::new(value, Bytes::new()).map(|message| message.head).unwrap_or_default()
}

fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    Message::from_parts(Bytes::copy_from_slice(bytes), Bytes::new()).value().ok()
}

/// Whether the body of a response comes from a cluster at a level that this release serves. The lowest levels send none.
pub(crate) fn is_served_level(body: &[u8]) -> bool {
    body.first_chunk().is_some_and(|level| FormatLevel(u32::from_le_bytes(*level)) >= FormatLevel::OLDEST_SERVED)
}

pub(crate) fn decode_level(body: &[u8]) -> Option<FormatLevel> {
    Some(FormatLevel(u32::from_le_bytes(*body.first_chunk()?))).filter(|level| *level <= FormatLevel::NEWEST)
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Response {
    /// The term that the responder leads.
    pub leads: Option<Term>,
    /// The responder's map, if it is newer than the sender's.
    pub map: Option<Arc<ClusterMap>>,
    pub reply: manager::Result<Reply>,
}

impl Response {
    pub fn encode(&self, body: Bytes) -> Result<Message, rpc::Error> {
        match &self.reply {
            Ok(Reply::Reports(reports)) => Message::new(&(self, Vec::from_iter(reports.iter().map(|report| report.observation))), body),
            _ => Message::new(self, body),
        }
    }

    pub fn decode(message: &Message) -> Result<Response, rpc::Error> {
        let mut response: Response = message.value()?;
        if let Ok(Reply::Reports(reports)) = &mut response.reply {
            OsdReport::complete(reports, message.value::<(Response, Vec<Observation>)>()?.1);
        }
        Ok(response)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    Reports(Vec<OsdReport>),
    Manager(manager::Answer),
    Admin(Bytes),
    History(History),
    Permit(Permit),
    /// The name of a [`manager::Health`].
    Health(String),
    StopClaim(StopClaim),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> OsdReport {
        OsdReport { observation: Observation::Late, ..OsdReport::default() }
    }

    #[test]
    fn a_heartbeat_arrives_with_its_facts() {
        let heartbeat = Heartbeat { osds: vec![report()], failed_replica_dir: Some("/e".into()), ..Heartbeat::default() };
        let request = Request { known: MapVersion::default(), call: Call::Heartbeat(heartbeat) };

        let Call::Heartbeat(heard) = Request::decode(&request.encode(Bytes::new()).unwrap()).unwrap().call else { panic!("another call") };
        assert_eq!((heard.osds[0].observation, heard.failed_replica_dir.as_deref()), (Observation::Late, Some("/e")));
        assert!(Request::decode(&Message::new(&request, Bytes::new()).unwrap()).is_err());
    }

    #[test]
    fn reports_arrive_with_their_observations() {
        let response = Response { leads: None, map: None, reply: Ok(Reply::Reports(vec![report()])) };

        let Ok(Reply::Reports(reports)) = Response::decode(&response.encode(Bytes::new()).unwrap()).unwrap().reply else {
            panic!("another reply")
        };
        assert_eq!(reports[0].observation, Observation::Late);
        assert!(Response::decode(&Message::new(&response, Bytes::new()).unwrap()).is_err());
    }
}
