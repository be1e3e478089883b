//! The names that this host has for user and group ids. The cluster stores only the ids.

use super::LocalNode;
use super::call::{AnyNode, Need, call};
use crate::api::{self, Kind, Result};
use nix::unistd::{Group, User};
use std::time::Duration;
use tokio::sync::Semaphore;

const IDS_MAX: usize = 256;
const WAIT_MAX: Duration = Duration::from_secs(3);

/// A directory service that hangs then takes only one thread. The name service belongs to the process, and so does this.
static TURN: Semaphore = Semaphore::const_new(1);

call!(api::GetOwnerNamesRequest, AnyNode, get, |_| Need::ReadCluster.reading());
async fn get(r: api::GetOwnerNamesRequest, _: &LocalNode) -> Result<api::OwnerNames> {
    api::require(r.users.len() + r.groups.len() <= IDS_MAX, "a request names at most 256 ids")?;

    let names = async {
        let turn = TURN.acquire().await.ok()?;
        let look_up = move || {
            let _turn = turn;
            let user = |id: &u32| User::from_uid((*id).into()).ok().flatten().map_or(String::new(), |user| user.name);
            let group = |id: &u32| Group::from_gid((*id).into()).ok().flatten().map_or(String::new(), |group| group.name);
            api::OwnerNames { users: r.users.iter().map(user).collect(), groups: r.groups.iter().map(group).collect() }
        };
        tokio::task::spawn_blocking(look_up).await.ok()
    };
    let names = tokio::time::timeout(WAIT_MAX, names).await.ok().flatten();
    names.ok_or_else(|| Kind::Unavailable.because("the host's name service does not answer"))
}
