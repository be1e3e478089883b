//! Decides which callers enter the log beside a command.
//!
//! A client names only its actors. The token and the host come from its session.

use crate::service::core::Core;
use crate::service::sessions::session::Session;
use holdfast_meta_core::{callers, cluster_map};
use holdfast_objstore_proto::caller::{Actor, Actors, Callers, Origin};
use holdfast_objstore_proto::meta::{Command, HistoryChange, MetaError, MetaResult, SessionOwner, VersionChange};

/// A mount knows only uids, so it cannot speak for a key or an administrator.
pub(crate) fn check_actors(session: &Session, command: &Command, actors: &Actors) -> MetaResult<()> {
    let is_mount = session.caching || session.scope().is_some();
    if actors.is_valid(command.steps().len()) && (!is_mount || actors.has_only_users()) {
        return Ok(());
    }
    Err(MetaError::Invalid("the callers do not fit the command or its session".into()))
}

/// The actor of a command that the leader makes itself.
fn implied_actor(command: &Command) -> Option<Actor> {
    match command {
        Command::Expire(_) => Some(Actor::Lifecycle),
        Command::ChangeVersion { change: VersionChange::RestoreAs { user, .. }, .. } => Some(Actor::User(user.uid)),
        Command::ChangeVersion { change: VersionChange::Restore { .. }, .. }
        | Command::Restore(_)
        | Command::History(HistoryChange::Purge { .. }) => Some(Actor::Administrator),
        _ => None,
    }
}

impl Core {
    /// `None` unless the command's bucket records callers. The service's own commands have no session.
    pub(crate) fn callers_of(&self, session: Option<&Session>, command: &Command, sent: Actors) -> MetaResult<Option<Box<Callers>>> {
        let actors = if sent.is_empty() { Actors::of(implied_actor(command)) } else { sent };
        if actors.is_empty() || !self.view_applied(|kv| callers::are_recorded(kv, command).map(Ok))? {
            return Ok(None);
        }

        let origin = session.map(|session| self.origin_of(session)).transpose()?.unwrap_or_default();
        Ok(Some(Box::new(Callers { actors, origin })))
    }

    pub(crate) fn origin_of(&self, session: &Session) -> MetaResult<Origin> {
        if let Some(origin) = session.origin.get() {
            return Ok(origin.clone());
        }
        let Some(lease) = &session.lease else { return Ok(Origin::default()) };
        let Some(map) = self.view_applied(|kv| cluster_map(kv).map(Ok))? else { return Ok(Origin::default()) };

        let (host, token) = match lease.owner() {
            SessionOwner::Node(node) => (map.nodes.get(&node).map(|entry| entry.host.clone()), None),
            SessionOwner::Client(token) | SessionOwner::Scoped(token) => {
                let name = map.tokens.get(&token).map(|entry| entry.name.clone()).unwrap_or_default();
                (lease.report().map(|report| report.host).filter(|host| !host.is_empty()), Some((token, name)))
            }
        };

        // A command can overtake a mount's first report to this leader.
        let Some(host) = host else {
            let address = lease.caller.lock().as_ref().and_then(|caller| caller.address.clone());
            return Ok(Origin { host: address.unwrap_or_default(), token });
        };
        Ok(session.origin.get_or_init(|| Origin { host, token }).clone())
    }
}
