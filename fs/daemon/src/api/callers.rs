//! Turns the caller of an event or a version into its message.

use super::ChangeCaller;
use holdfast_objstore_proto::caller::{Actor, Caller, Origin};

impl From<Caller> for ChangeCaller {
    fn from(Caller { actor, origin: Origin { host, token } }: Caller) -> Self {
        let (token, token_name) = token.map(|(id, name)| (id.0, name)).unzip();
        let host = Some(host).filter(|host| !host.is_empty());
        let of_kind = |kind: &str| Self { kind: kind.into(), host, token, token_name, ..Self::default() };

        match actor {
            Actor::User(uid) => Self { uid: Some(uid), ..of_kind("user") },
            Actor::Key(key) => Self { key: Some(key), ..of_kind("key") },
            Actor::SignedIn { key, user } => Self { key: Some(key), signed_in: Some(user), ..of_kind("key") },
            Actor::Anonymous => of_kind("anonymous"),
            Actor::Administrator => of_kind("administrator"),
            Actor::Lifecycle => of_kind("lifecycle"),
        }
    }
}
