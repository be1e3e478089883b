//! Turns the facts of a disk into its state, its condition and its remedy. A single process and a leader both decide here.

#[cfg(test)]
mod tests;

use crate::condition::Condition;
use crate::remedy::{NextStep, Remedy};
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::disks::Observation;

#[derive(Debug, Clone)]
pub struct DiskFacts<'a> {
    pub osd: OsdId,
    /// `None` in a single process. It selects the released words and codes of each mode, and changes no decision.
    pub host: Option<&'a str>,
    pub contact: Contact<'a>,
    pub drain: Drain,
    /// Stored data may have shards on it.
    pub is_needed: bool,
}

/// What is known from the disk's host.
#[derive(Debug, Clone, Copy)]
pub enum Contact<'a> {
    /// `why` is the host's sentence for a fault. `answers_leader` is always true in a single process.
    Observed {
        observation: Observation,
        why: Option<&'a str>,
        answers_leader: bool,
    },
    Unreported,
    /// `is_out`: the disk's shards are rebuilt elsewhere.
    NodeDown {
        is_out: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Drain {
    No,
    Moving,
    /// No stripe needs the disk any more.
    Done,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskState {
    Up,
    Slow,
    Rebuilding,
    Damaged,
    Draining,
    Drained,
    Offline,
    Failed,
    Lost,
    Down,
    Out,
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Diagnosis {
    pub state: DiskState,
    /// The sentence below the disk's row.
    pub why: Option<String>,
    /// A node that is down has one condition for all its disks.
    pub condition: Option<Condition>,
}

impl DiskState {
    /// The released word of the JSON.
    pub fn word(self, is_networked: bool) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Slow => "slow",
            Self::Rebuilding if !is_networked => "rebuilding",
            Self::Rebuilding | Self::Damaged => "damaged",
            Self::Draining => "draining",
            Self::Drained => "drained",
            Self::Offline => "offline",
            Self::Failed => "failed",
            Self::Lost => "lost",
            Self::Down => "down",
            Self::Out => "out",
            Self::Unknown => "unknown",
        }
    }
}

impl Diagnosis {
    /// The row of the disk and the line of its condition both show this one.
    pub fn remedy(&self) -> Option<Remedy> {
        self.condition.as_ref()?.about().remedy
    }

    fn of(state: DiskState, why: &str, condition: Option<Condition>) -> Self {
        Diagnosis { state, why: Some(why.into()), condition }
    }
}

pub fn diagnose(facts: &DiskFacts<'_>) -> Diagnosis {
    let (osd, host) = (facts.osd, || facts.host.unwrap_or_default().to_string());
    let (observation, why, answers_leader) = match facts.contact {
        Contact::Observed { observation, why, answers_leader } => (observation, why.unwrap_or_default(), answers_leader),
        Contact::NodeDown { is_out: false } => return Diagnosis::of(DiskState::Down, "its node is down", None),
        Contact::NodeDown { is_out: true } => {
            return Diagnosis::of(DiskState::Out, "its node is down, and its shards are rebuilt elsewhere", None);
        }
        Contact::Unreported => {
            return Diagnosis::of(DiskState::Unknown, "its node has not reported it", Some(Condition::OsdUnreported(osd, host())));
        }
    };

    let loss = |state, remedy| Diagnosis::of(state, why, Some(out_of_service(facts, why, remedy)));
    let replacement = if facts.is_needed { Remedy::ReconnectOrReplace } else { Remedy::ReplaceOrRemove };
    match observation {
        Observation::Offline => Diagnosis::of(DiskState::Offline, why, Some(Condition::OsdOffline(osd))),
        Observation::Locked => Diagnosis::of(DiskState::Lost, why, Some(Condition::OsdLocked(osd))),
        Observation::Late => loss(DiskState::Lost, Remedy::AwaitDisk),
        Observation::AwaitsSpace => loss(DiskState::Lost, Remedy::FreeSpace),
        Observation::Absent => loss(DiskState::Lost, Remedy::ConnectOrReplace),
        Observation::Missing => loss(DiskState::Lost, replacement),
        Observation::Hung => loss(DiskState::Failed, Remedy::AwaitDisk),
        Observation::Failed => loss(DiskState::Failed, replacement),

        _ if facts.drain == Drain::Done => Diagnosis::of(DiskState::Drained, "no stripe needs it: it may be removed", None),
        _ if !answers_leader && facts.drain == Drain::No => {
            Diagnosis::of(DiskState::Down, "it does not answer the leader", Some(Condition::OsdUnreachable(osd, host())))
        }
        Observation::Filling => Diagnosis::of(DiskState::Rebuilding, why, Some(Condition::OsdRebuilding(osd, why.into()))),
        Observation::Damaged => Diagnosis::of(DiskState::Damaged, why, Some(Condition::OsdDamaged(osd, why.into()))),
        _ if facts.drain == Drain::Moving => Diagnosis::of(DiskState::Draining, "its shards are being moved to the others", None),
        Observation::Slow { seconds } => Diagnosis::of(DiskState::Slow, &format!("a call has taken {seconds} s and is not answered"), None),
        Observation::Serving => Diagnosis { state: DiskState::Up, why: None, condition: None },
    }
}

/// Each mode has released its own codes for this.
fn out_of_service(facts: &DiskFacts<'_>, why: &str, remedy: Remedy) -> Condition {
    let (osd, step) = (facts.osd, NextStep { remedy, osd: facts.osd, names_host: facts.host.is_some() });
    match facts.host {
        Some(host) => Condition::OsdOutOfService(osd, host.into(), why.into(), step),
        None if facts.is_needed => Condition::OsdLost(osd, why.into(), step),
        None => Condition::UnusedOsdLost(osd, why.into(), step),
    }
}
