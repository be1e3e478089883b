//! What is still to be done before space is what it looks like: for `status`.
//!
//! What it leaves out: slowing writers by it. OSDs and the object cluster do that, each by what it sees itself.

use super::LocalNode;
use holdfast_meta_server::Status;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use serde::Serialize;

/// Work that writers have caused and that is not done. Whoever has such work adds a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Debt {
    /// Bytes that cleaning has to move on all OSDs before enough room is free there.
    pub cleaning_bytes: u64,
    /// Data bytes that are dead in stripes which are partly alive: rewritten when room is short, or half of all is dead.
    pub worn_bytes: u64,
    /// Stripes and inodes that nobody can reach any more and that are not deleted yet.
    pub deleting: u64,
    /// Chunks that compaction has yet to examine or rewrite.
    pub compaction_chunks: u64,
}

impl Debt {
    pub fn of(node: &LocalNode, meta: &Status) -> Self {
        let service = node.mode.leading().ok().map(|leading| leading.service);
        Self {
            cleaning_bytes: node.storage.osds.list().iter().map(|o| o.space().debt).sum(),
            worn_bytes: meta.stats.dead_bytes(),
            deleting: service.as_ref().map_or(0, |service| service.returning()),
            compaction_chunks: service.as_ref().map_or(0, |service| service.compaction_backlog()),
        }
    }
}

/// The same among the metrics, and what packing owes (beside `meta_staged_bytes`): true as of the last [`Gauges::measure`].
#[derive(Default)]
pub struct Gauges {
    cleaning: Gauge,
    worn: Gauge,
    deleting: Gauge,
    compaction: Gauge,
    packs_dead: Gauge,
    small_stripes: Gauge,
}

impl Gauges {
    /// Makes them visible as `debt_*`.
    pub fn register(&self, registry: &mut Registry) {
        let r = registry.sub_registry_with_prefix("debt");
        r.register("cleaning_bytes", "Bytes that cleaning must move on all OSDs to free enough space", self.cleaning.clone());
        r.register("worn_bytes", "Dead bytes in partly overwritten stripes", self.worn.clone());
        r.register("deleting", "Unreachable stripes and inodes that await deletion", self.deleting.clone());
        r.register("compaction_chunks", "Chunks that compaction has yet to examine or rewrite", self.compaction.clone());
        r.register("packs_dead_bytes", "Bytes that are dead in packs of small files", self.packs_dead.clone());
        r.register("small_stripes", "Small stripes that will be gathered into packs", self.small_stripes.clone());
    }

    /// Brings them up to date: to be called whenever metrics are read.
    pub fn measure(&self, node: &LocalNode) {
        let meta = node.mode.metadata_status();
        let debt = Debt::of(node, &meta);
        let shown = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
        self.cleaning.set(shown(debt.cleaning_bytes));
        self.worn.set(shown(debt.worn_bytes));
        self.deleting.set(shown(debt.deleting));
        self.compaction.set(shown(debt.compaction_chunks));
        self.packs_dead.set(shown(meta.stats.pack_bytes.saturating_sub(meta.stats.packed_bytes)));
        self.small_stripes.set(shown(meta.stats.small));
    }
}
