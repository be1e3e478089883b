//! What is still to be done before space is what it looks like, and how full the cluster is: for `status`.
//!
//! What it leaves out: slowing writers by it. OSDs and the object cluster do that, each by what it sees itself.

use super::data::Running;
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
    pub fn of(running: &Running, meta: &Status) -> Self {
        let service = running.leading().ok().map(|leading| leading.service);
        Self {
            cleaning_bytes: running.osds.list().iter().map(|o| o.space().debt).sum(),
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
    pub fn measure(&self, running: &Running) {
        let meta = running.metadata_status();
        let debt = Debt::of(running, &meta);
        let shown = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
        self.cleaning.set(shown(debt.cleaning_bytes));
        self.worn.set(shown(debt.worn_bytes));
        self.deleting.set(shown(debt.deleting));
        self.compaction.set(shown(debt.compaction_chunks));
        self.packs_dead.set(shown(meta.stats.pack_bytes.saturating_sub(meta.stats.packed_bytes)));
        self.small_stripes.set(shown(meta.stats.small));
    }
}

/// How much room is left.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Fullness {
    Ok,
    /// Past the warning mark: less than a tenth of the usable room is free.
    NearlyFull,
    /// Writes answer ENOSPC, or 507; reads and deletes go on.
    Full,
    /// The device of the metadata is full, whoever filled it: new names answer ENOSPC.
    MetadataFull,
}

impl Fullness {
    pub fn of(free: u64, total: u64, metadata_tight: bool) -> Self {
        match free {
            _ if metadata_tight => Self::MetadataFull,
            // Less than the largest stripe.
            f if total > 0 && f < 4 << 20 => Self::Full,
            f if f < total / 10 => Self::NearlyFull,
            _ => Self::Ok,
        }
    }

    /// One sentence for the operator.
    pub fn warning(self, free: u64) -> Option<String> {
        let mib = free >> 20;
        match self {
            Self::Ok => None,
            Self::NearlyFull => Some(format!(
                "nearly full: {mib} MiB are free for data; delete something, or add OSDs (what is stored stays where it is: new data needs as many with room as its code is wide)"
            )),
            Self::Full => Some(format!("full: {mib} MiB are free for data, writes are refused; deletes and reads go on")),
            Self::MetadataFull => Some("the filesystem of the metadata is full: new files are refused until it has room".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_comes_before_full() {
        let gib = 1u64 << 30;
        assert_eq!(Fullness::of(gib / 2, gib, false), Fullness::Ok);
        assert_eq!(Fullness::of(gib / 11, gib, false), Fullness::NearlyFull);
        assert_eq!(Fullness::of(1 << 20, gib, false), Fullness::Full);
        assert_eq!(Fullness::of(gib, gib, true), Fullness::MetadataFull);
        assert!(Fullness::Ok.warning(0).is_none() && Fullness::NearlyFull.warning(90 << 20).is_some_and(|w| w.contains("90 MiB")));
    }
}
