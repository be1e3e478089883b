//! Gives delegations and shares back: when the service asks, when they are idle, and when the mount's tables are full.

pub(crate) mod claims;
mod downgrade;
mod glimpse;
mod hint;
mod peek;
mod recall;
mod revocation;
mod sweep;
mod waiting;

use crate::commits::Commits;
use crate::delegations::Delegations;
use crate::garbage::Garbage;
use crate::kernel::Kernel;
use crate::tables::Tables;
use crate::tables::peers::Peers;
use holdfast_objstore_base::told::Told;
use std::sync::{Arc, Weak};

pub(crate) struct Recalls {
    me: Weak<Recalls>,
    tables: Arc<Tables>,
    garbage: Arc<Garbage>,
    kernel: Arc<Kernel>,
    delegations: Arc<Delegations>,
    commits: Arc<Commits>,
    recallers: Peers<Recalls>,
    /// Until the inherited delegations are in the table.
    pub is_taking_over: Told<bool>,
}

impl Recalls {
    pub fn new(
        tables: &Arc<Tables>,
        garbage: &Arc<Garbage>,
        kernel: &Arc<Kernel>,
        delegations: &Arc<Delegations>,
        commits: &Arc<Commits>,
        recallers: Peers<Recalls>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            tables: tables.clone(),
            garbage: garbage.clone(),
            kernel: kernel.clone(),
            delegations: delegations.clone(),
            commits: commits.clone(),
            recallers,
            is_taking_over: Told::new(tables.is_resumed),
        })
    }
}
