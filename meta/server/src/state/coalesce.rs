//! Merges the page writes of a checkpoint into fewer, larger device writes.
//!
//! redb writes its dirty pages one by one, in hash order. The database file uses direct I/O, so nothing below would merge them, and
//! a checkpoint would take most of an IOPS-limited volume. This backend holds pages until redb syncs, then writes them in file
//! order. redb assumes nothing about the order or durability of writes between two syncs.

use super::pace::PIECE_BYTES;
use bytes::Bytes;
use holdfast_objstore_base::units::BLOCK;
use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};
use std::collections::BTreeMap;

pub(super) struct Coalescing<B> {
    inner: B,
    /// Unwritten blocks by offset. A block stays here until the file has it. Never locked during I/O, so reads do not wait for writes.
    held: Mutex<BTreeMap<u64, Bytes>>,
    /// Serialises everything that changes the file.
    writer: Mutex<()>,
    blocks_max: usize,
}

impl<B: std::fmt::Debug> std::fmt::Debug for Coalescing<B> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.inner.fmt(f)
    }
}

impl<B: StorageBackend> Coalescing<B> {
    pub fn new(inner: B, bytes_max: usize) -> Self {
        Self { inner, held: Mutex::default(), writer: Mutex::default(), blocks_max: bytes_max / BLOCK }
    }

    /// Writes out all held blocks. The caller holds `writer`.
    fn drain(&self) -> Result<(), BackendError> {
        let blocks: Vec<(u64, Bytes)> = self.held.lock().iter().map(|(offset, block)| (*offset, block.clone())).collect();
        let adjacent = blocks.chunk_by(|a, b| a.0 + BLOCK as u64 == b.0);
        for run in adjacent.flat_map(|run| run.chunks(PIECE_BYTES / BLOCK)) {
            let data: Vec<&[u8]> = run.iter().map(|(_, block)| &block[..]).collect();
            self.inner.write(run[0].0, &data.concat())?;
        }
        self.held.lock().clear();
        Ok(())
    }

    fn after_drain(&self, change: impl FnOnce(&B) -> Result<(), BackendError>) -> Result<(), BackendError> {
        let _writer = self.writer.lock();
        self.drain()?;
        change(&self.inner)
    }
}

impl<B: StorageBackend> StorageBackend for Coalescing<B> {
    fn len(&self) -> Result<u64, BackendError> {
        self.inner.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let (first, end) = (offset - offset % BLOCK as u64, offset + out.len() as u64);
        let held: Vec<(u64, Bytes)> = self.held.lock().range(first..end).map(|(at, block)| (*at, block.clone())).collect();
        if ((held.len() * BLOCK) as u64) < end - first {
            self.inner.read(offset, out)?;
        }
        for (at, block) in held {
            let (from, to) = (at.max(offset), end.min(at + BLOCK as u64));
            out[(from - offset) as usize..(to - offset) as usize].copy_from_slice(&block[(from - at) as usize..(to - at) as usize]);
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.after_drain(|inner| inner.set_len(len))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.after_drain(B::sync_data)
    }

    fn close(&self) -> Result<(), BackendError> {
        // Blocks that are still held belong to no commit.
        self.inner.close()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let _writer = self.writer.lock();
        if !offset.is_multiple_of(BLOCK as u64) || !data.len().is_multiple_of(BLOCK) {
            let overlaps = self.held.lock().range(offset - offset % BLOCK as u64..offset + data.len() as u64).next().is_some();
            if overlaps {
                self.drain()?;
            }
            return self.inner.write(offset, data);
        }
        let full = {
            let mut held = self.held.lock();
            held.extend((offset..).step_by(BLOCK).zip(data.chunks(BLOCK).map(Bytes::copy_from_slice)));
            held.len() >= self.blocks_max
        };
        if full { self.drain() } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_base::sim::Rng;
    use redb::backends::InMemoryBackend;

    #[test]
    fn reads_see_every_write_and_a_sync_leaves_nothing_behind() {
        let (mut rng, mut model) = (Rng::new(1), vec![0; 32 * BLOCK]);
        let file = Coalescing::new(InMemoryBackend::new(), 16 * BLOCK);
        file.set_len(model.len() as u64).unwrap();
        let mut range = || {
            let unit = if rng.below(4) == 0 { 1000 } else { BLOCK };
            let start = rng.below(28) as usize * unit;
            start..start + (1 + rng.below(4) as usize) * unit
        };
        for round in 0..500 {
            let (written, read) = (range(), range());
            model[written.clone()].fill(round as u8);
            file.write(written.start as u64, &model[written]).unwrap();
            let mut got = vec![0; read.len()];
            file.read(read.start as u64, &mut got).unwrap();
            assert!(got == model[read], "round {round}");
        }
        file.sync_data().unwrap();
        let mut stored = vec![0; model.len()];
        file.inner.read(0, &mut stored).unwrap();
        assert!(stored == model);
    }
}
