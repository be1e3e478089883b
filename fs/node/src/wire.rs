//! The messages of `Service::Cluster`, in postcard encoding. Variants are only appended.
//!
//! From format level 3 on, the body of a response is the level as a little-endian u32.
//! From level 5 on, the topology follows it, if that is newer than the version in the body of the request.
//!
//! From release 0.7.0 on, [`HeartbeatFacts`] follow a request with a heartbeat, and a list of [`Observation`]s follows `Reply::Reports`.
//! Older nodes ignore those bytes.

use crate::{History, LevelStep};
use bytes::Bytes;
use holdfast_meta_manager::{self as manager, Heartbeat, HeartbeatFacts, OsdReport};
use holdfast_objstore_base::level::{Feature, FormatLevel};
use holdfast_objstore_proto::cluster::{ClusterMap, MapVersion, Term, TokenId, TokenKind};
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
            heartbeat.complete(message.value::<(Request, HeartbeatFacts)>().ok().map(|(_, facts)| facts));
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
    /// The first protocol version that has the call.
    pub fn protocol(&self) -> Protocol {
        match self {
            Call::Upgrade { .. } | Call::LevelStep { .. } | Call::Manager(manager::Request::CheckStop(_)) => Protocol::V2,
            Call::History(_) | Call::Permit { .. } | Call::Manager(manager::Request::CreateScopedToken(_)) => Protocol::V2,
            Call::Manager(manager::Request::AddLostMembers(_)) => Protocol::V2,
            Call::Manager(manager::Request::CheckAdminToken { .. }) => Protocol::V3,
            Call::Manager(manager::Request::CreateToken { kind: TokenKind::Admin(_), .. }) => Protocol::V3,
            Call::Manager(manager::Request::CreateRootSquashToken(_)) => Protocol::V8,
            Call::Health => Protocol::V3,
            Call::StoreMap | Call::Manager(manager::Request::ReplaceReplica) => Protocol::V4,
            Call::ReserveStop | Call::StopClaim => Protocol::V4,
            Call::Manager(manager::Request::CreateToken { kind: TokenKind::MountsOnly(_) | TokenKind::Replica(_), .. }) => Protocol::V4,
            Call::Manager(manager::Request::Change(manager::Change::ReleaseMountToken(_))) => Protocol::V4,
            Call::ProbeDisks => Protocol::V5,
            Call::Manager(manager::Request::CheckOffline(_) | manager::Request::ReportDisks { .. }) => Protocol::V5,
            Call::LongWatch => Protocol::V7,
            Call::Hardware => Protocol::V9,
            _ => Protocol::V1,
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
    if level >= FormatLevel::V3 { Bytes::copy_from_slice(&level.0.to_le_bytes()) } else { Bytes::new() }
}

/// The body of a request. It is empty until the sender has received a topology.
pub(crate) fn encode_known_topology(version: MapVersion) -> Bytes {
    if version == MapVersion::default() { Bytes::new() } else { encode(&version) }
}

pub(crate) fn response_body(level: FormatLevel, topology: &Topology, request_body: &[u8]) -> Bytes {
    if !level.has(Feature::Topology) || topology.version <= decode::<MapVersion>(request_body).unwrap_or_default() {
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
            Ok(Reply::Reports(reports)) => Message::new(&(self, Vec::from_iter(reports.iter().map(OsdReport::observation))), body),
            _ => Message::new(self, body),
        }
    }

    pub fn decode(message: &Message) -> Result<Response, rpc::Error> {
        let mut response: Response = message.value()?;
        if let Ok(Reply::Reports(reports)) = &mut response.reply
            && let Ok((_, observations)) = message.value::<(Response, Vec<Observation>)>()
        {
            OsdReport::complete(reports, observations);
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
    use holdfast_objstore_proto::sentences::OSD_LOCKED;

    /// Its sentence contradicts its observation, which shows which of the two a receiver has used.
    fn report() -> OsdReport {
        OsdReport { path: "/d/osd.0".into(), failure: Some(OSD_LOCKED.into()), observed: Some(Observation::Late), ..OsdReport::default() }
    }

    #[test]
    fn a_heartbeat_is_typed_between_new_nodes_and_parsed_from_an_older_one() {
        let (replica_failure, failed_replica_dir) = (Some("the disk of /d has failed".into()), Some("/e".into()));
        let heartbeat = Heartbeat { osds: vec![report()], replica_failure, failed_replica_dir, ..Heartbeat::default() };
        let request = Request { known: MapVersion::default(), call: Call::Heartbeat(heartbeat) };
        let (new, released) = (request.encode(Bytes::new()).unwrap(), Message::new(&request, Bytes::new()).unwrap());
        assert!(new.head.starts_with(&released.head));

        for (message, observation, dir) in [(new, Observation::Late, "/e"), (released, Observation::Locked, "/d")] {
            let Call::Heartbeat(heard) = Request::decode(&message).unwrap().call else { panic!("another call") };
            assert_eq!((heard.osds[0].observation(), heard.failed_replica_dir.as_deref()), (observation, Some(dir)));
        }
    }

    #[test]
    fn reports_are_typed_between_new_nodes_and_parsed_from_an_older_one() {
        let response = Response { leads: None, map: None, reply: Ok(Reply::Reports(vec![report()])) };
        let (new, released) = (response.encode(Bytes::new()).unwrap(), Message::new(&response, Bytes::new()).unwrap());

        for (message, observation) in [(new, Observation::Late), (released, Observation::Locked)] {
            let Ok(Reply::Reports(reports)) = Response::decode(&message).unwrap().reply else { panic!("another reply") };
            assert_eq!(reports[0].observation(), observation);
        }
    }
}
