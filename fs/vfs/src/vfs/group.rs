//! The mounts of one process. They share one allowance for dirty data, the caches of extent maps and blocks, and one set of metrics.

use crate::budget::DirtyBudget;
use crate::data::Writer;
use crate::data::blocks::Blocks;
use crate::data::map::eviction::CachedMaps;
use crate::metrics::Metrics;
use crate::recalls::Recalls;
use crate::tables::Tables;
use crate::tables::peers::Peers;
use crate::vfs::Vfs;
use holdfast_objstore_base::budget::Budget;
use smallvec::SmallVec;
use std::fmt;
use std::sync::Arc;

pub struct MountGroup {
    pub(crate) budget: DirtyBudget,
    pub(crate) maps: Arc<CachedMaps>,
    pub(crate) blocks: Arc<Blocks>,
    pub metrics: Arc<Metrics>,
    pub(crate) mounts: Peers<Vfs>,
    pub(crate) tables: Peers<Tables>,
    pub(crate) writers: Peers<Writer>,
    pub(crate) recallers: Peers<Recalls>,
}

impl fmt::Debug for MountGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MountGroup").finish_non_exhaustive()
    }
}

impl MountGroup {
    pub fn new(budget: Budget) -> Arc<Self> {
        Arc::new(Self {
            blocks: Arc::new(Blocks::new(budget.clone())),
            budget: DirtyBudget::new(budget),
            maps: Arc::default(),
            metrics: Arc::default(),
            mounts: Peers::default(),
            tables: Peers::default(),
            writers: Peers::default(),
            recallers: Peers::default(),
        })
    }

    pub fn members(&self) -> SmallVec<Arc<Vfs>, 4> {
        self.mounts.members()
    }
}
