//! Copies runs of files into one new stripe and remaps them. Chunk compaction and the low-space pass share this step.
//!
//! The new stripe is durable before the commit. The commit is a compare-and-swap per run, so a concurrent write always wins.

use super::super::core::Core;
use super::packs::{Fault, PackStore, PackWrite};
use super::writer::Writer;
use bytes::Bytes;
use holdfast_meta_core::read::WornRun;
use holdfast_objstore_proto::gather::gather;
use holdfast_objstore_proto::meta::{Command, Relocate, Reply, Run};
use holdfast_objstore_proto::{BucketId, Code};
use std::sync::atomic::{AtomicU64, Ordering};

/// Reads in flight. Most are one block, so the device's latency sets the speed.
const READ_DEPTH: usize = 64;

/// Runs with their bytes, in the order that they will have in the new stripe.
pub(super) struct Relocation {
    pub runs: Vec<(Run, Vec<Bytes>)>,
    /// Requests sent to the store to read them.
    pub reads: u64,
}

impl Relocation {
    /// Reads `runs`. An unreadable run is left out: it was overwritten meanwhile, or it needs repair.
    pub async fn read(store: &dyn PackStore, runs: &[WornRun]) -> Relocation {
        let wanted: Vec<_> = runs.iter().map(|WornRun { run, read: (stripe, at) }| (stripe, *at..at + run.len)).collect();
        let reads = AtomicU64::new(0);
        let results = gather(&wanted, READ_DEPTH, |stripe, range| {
            reads.fetch_add(1, Ordering::Relaxed);
            store.read(stripe, range)
        });
        let results = results.await;
        let mut readable = Vec::with_capacity(runs.len());
        for (WornRun { run, .. }, result) in runs.iter().zip(results) {
            match result {
                Ok(data) => readable.push((*run, data)),
                Err(error) => tracing::debug!(stripe = %run.from, error, "skipping an unreadable extent"),
            }
        }
        Relocation { runs: readable, reads: reads.into_inner() }
    }

    pub fn bytes(&self) -> u64 {
        self.runs.iter().map(|(run, _)| u64::from(run.len)).sum()
    }

    /// Writes the stripe and commits it. Returns the number of runs that moved. There must be at least one run.
    pub async fn commit(
        self,
        core: &Core,
        store: &dyn PackStore,
        writer: &mut Writer,
        bucket: BucketId,
        code: Option<Code>,
    ) -> Result<u32, Fault> {
        let (mut runs, mut data, mut at) = (Vec::with_capacity(self.runs.len()), Vec::with_capacity(self.runs.len()), 0);
        for (run, bytes) in self.runs {
            runs.push(Run { at, ..run });
            data.extend(bytes);
            at += run.len;
        }
        let id = writer.stripe(core).await?;
        let write = PackWrite { id, bucket, code, data, session: writer.id, epoch: writer.epoch, frees: true };
        let stripe = store.write(write).await.map_err(Fault::Later)?;
        match writer.run(core, Command::Relocate(Relocate { bucket, stripe, runs })).await? {
            Reply::Packed { moved } => Ok(moved),
            other => Err(Fault::Later(format!("unexpected reply to Relocate: {other:?}"))),
        }
    }
}
