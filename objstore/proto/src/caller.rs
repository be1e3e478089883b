//! Who has made a change. Clients name the actor, and the leader adds where the session runs.
//!
//! Callers travel beside a command, so no command has a field for them. They need format level 10.

use crate::cluster::TokenId;
use serde::{Deserialize, Deserializer, Serialize};
use std::fmt;

/// The longest key id, and the longest name of a user who has signed in.
pub const ACTOR_NAME_BYTES_MAX: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Actor {
    /// A uid, as a mount reports it.
    User(u32),
    /// The id of an S3 key. A temporary key counts as its parent.
    Key(String),
    /// A user of an identity provider, with the key of that user's role.
    SignedIn {
        key: String,
        user: String,
    },
    /// An S3 request without a signature.
    Anonymous,
    Administrator,
    Lifecycle,
}

/// Where a session runs. Only administrators may see it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// Empty in the leader's own process.
    pub host: String,
    /// The id and the name of a remote mount's token.
    pub token: Option<(TokenId, String)>,
}

/// What an event or a version stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    pub actor: Actor,
    pub origin: Origin,
}

/// The actor of each step of a command. An entry has the index of the step from which it holds, so one user's batch has one entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Actors(Vec<(usize, Option<Actor>)>);

/// What the log carries beside a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Callers {
    pub actors: Actors,
    pub origin: Origin,
}

impl Actor {
    fn is_bounded(&self) -> bool {
        match self {
            Self::Key(key) => key.len() <= ACTOR_NAME_BYTES_MAX,
            Self::SignedIn { key, user } => key.len().max(user.len()) <= ACTOR_NAME_BYTES_MAX,
            Self::User(_) | Self::Anonymous | Self::Administrator | Self::Lifecycle => true,
        }
    }
}

/// The `principalId` of an S3 event record.
impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(uid) => write!(f, "uid:{uid}"),
            Self::Key(key) => f.write_str(key),
            Self::SignedIn { key, user } => write!(f, "{key}:{user}"),
            Self::Anonymous => f.write_str("holdfast:anonymous"),
            Self::Administrator => f.write_str("holdfast:administrator"),
            Self::Lifecycle => f.write_str("holdfast:lifecycle"),
        }
    }
}

/// For a caller whose origin is not to be shown.
impl From<Actor> for Caller {
    fn from(actor: Actor) -> Self {
        Self { actor, origin: Origin::default() }
    }
}

impl Actors {
    /// For a command that is no batch.
    pub fn of(actor: Option<Actor>) -> Self {
        Self::from_iter([actor])
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn has_only_users(&self) -> bool {
        self.0.iter().all(|(_, actor)| matches!(actor, None | Some(Actor::User(_))))
    }

    /// Whether a client may send them with a command of this many steps.
    pub fn is_valid(&self, steps: usize) -> bool {
        self.0.is_sorted_by(|earlier, later| earlier.0 < later.0)
            && self.0.iter().all(|(from, actor)| *from < steps.max(1) && actor.as_ref().is_none_or(Actor::is_bounded))
    }

    fn at(&self, step: usize) -> Option<&Actor> {
        let begun = self.0.partition_point(|(from, _)| *from <= step);
        self.0[..begun].last()?.1.as_ref()
    }
}

/// From the actor of each step.
impl FromIterator<Option<Actor>> for Actors {
    fn from_iter<I: IntoIterator<Item = Option<Actor>>>(steps: I) -> Self {
        let mut runs: Vec<(usize, Option<Actor>)> = Vec::new();
        for (step, actor) in steps.into_iter().enumerate() {
            if runs.last().and_then(|(_, last)| last.as_ref()) != actor.as_ref() {
                runs.push((step, actor));
            }
        }
        Self(runs)
    }
}

impl Callers {
    /// A command that is no batch has the one step 0.
    pub fn at(&self, step: usize) -> Option<Caller> {
        Some(Caller { actor: self.actors.at(step)?.clone(), origin: self.origin.clone() })
    }
}

/// Decodes the last field of a record, which ends before that field if it has no caller.
pub fn if_present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    Ok(Option::<T>::deserialize(deserializer).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_keeps_its_actor_and_a_run_costs_one_entry() {
        let steps = [None, Some(7), Some(7), Some(7), None, Some(0), Some(7)].map(|uid| uid.map(Actor::User));
        let actors = Actors::from_iter(steps.clone());

        assert_eq!(Vec::from_iter((0..steps.len()).map(|step| actors.at(step).cloned())), steps);
        assert_eq!(actors.0.len(), 4);
        assert!(Actors::from_iter([None, None]).is_empty());
    }

    #[test]
    fn actors_beyond_the_command_out_of_order_or_with_long_names_are_invalid() {
        let user = |step| (step, Some(Actor::User(1)));

        assert!(Actors(vec![user(0)]).is_valid(0) && Actors(vec![user(0), user(1)]).is_valid(2));
        assert!(!Actors(vec![user(0), user(1)]).is_valid(1));
        assert!(!Actors(vec![user(1), user(1)]).is_valid(2));
        assert!(!Actors::of(Some(Actor::Key("k".repeat(ACTOR_NAME_BYTES_MAX + 1)))).is_valid(0));
    }
}
