//! Fills the unused part of the page cache with large reads.
//!
//! After a startup, redb would read each 4 KiB page on first use, so random lookups in a large database would wait for the device for
//! minutes. This backend reads the whole extent around a missing page, and keeps the other pages until redb asks for them.
//!
//! It keeps only pages that redb has neither read nor written since the file was opened. A kept page is therefore never stale, and never
//! in redb's cache as well. Kept and touched pages together stay within the cache's size, so reading ahead ends when the cache is full.

use holdfast_objstore_base::units::BLOCK;
use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};
use std::collections::BTreeMap;
use std::ops::Range;

/// One bit of a `u32` for each page. A read of 128 KiB costs an SSD or a hard disk little more than one of 4 KiB.
const EXTENT_PAGES: u64 = u32::BITS as u64;
/// Device reads before reading ahead begins. A startup and a few requests need fewer, and use no extra memory.
const MISSES_MIN: u32 = 256;
const PAGE: u64 = BLOCK as u64;

pub(super) struct ReadAhead<B> {
    inner: B,
    /// Never locked during I/O.
    pages: Mutex<Pages>,
}

#[derive(Default)]
struct Pages {
    /// The size of redb's cache.
    capacity: usize,
    /// By extent: the pages that redb has read or written. No more are recorded once they fill the cache.
    touched: BTreeMap<u64, u32>,
    touched_count: usize,
    kept: BTreeMap<u64, Box<[u8]>>,
    misses: u32,
}

impl Pages {
    fn is_touched(&self, page: u64) -> bool {
        self.touched.get(&(page / EXTENT_PAGES)).is_some_and(|bits| bits & (1 << (page % EXTENT_PAGES)) != 0)
    }

    fn free(&self) -> usize {
        self.capacity.saturating_sub(self.touched_count + self.kept.len())
    }

    fn touch(&mut self, pages: Range<u64>) {
        for page in pages {
            self.kept.remove(&page);
            if self.touched_count < self.capacity && !self.is_touched(page) {
                *self.touched.entry(page / EXTENT_PAGES).or_default() |= 1 << (page % EXTENT_PAGES);
                self.touched_count += 1;
            }
        }
        while self.touched_count + self.kept.len() > self.capacity {
            self.kept.pop_last();
        }
    }

    /// Counts a miss, and returns whether the device should read its whole extent.
    fn wants_extent(&mut self, extent: Range<u64>) -> bool {
        self.misses = self.misses.saturating_add(1);
        let unknown = extent.filter(|page| !self.is_touched(*page) && !self.kept.contains_key(page));
        self.misses > MISSES_MIN && (2..=self.free()).contains(&unknown.count())
    }

    fn keep(&mut self, first: u64, bytes: &[u8]) {
        for (page, bytes) in (first..).zip(bytes.chunks(BLOCK)) {
            // No page of redb's begins with a zero byte, but the unused space of the file does.
            if self.free() > 0 && !self.is_touched(page) && bytes[0] != 0 {
                self.kept.insert(page, bytes.into());
            }
        }
    }
}

fn pages_of(offset: u64, len: usize) -> Range<u64> {
    offset / PAGE..(offset + len as u64).div_ceil(PAGE)
}

impl<B: std::fmt::Debug> std::fmt::Debug for ReadAhead<B> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.inner.fmt(f)
    }
}

impl<B: StorageBackend> ReadAhead<B> {
    pub fn new(inner: B, cache_bytes: usize) -> Self {
        Self { inner, pages: Mutex::new(Pages { capacity: cache_bytes / BLOCK, ..Pages::default() }) }
    }

    /// Serves a read of one page from memory or with its extent. Returns false if it needs a read of its own.
    fn read_page(&self, page: u64, out: &mut [u8]) -> bool {
        let first = page - page % EXTENT_PAGES;
        {
            let mut pages = self.pages.lock();
            if let Some(kept) = pages.kept.remove(&page) {
                out.copy_from_slice(&kept);
                return true;
            }
            if super::cold::is_cached_only() || !pages.wants_extent(first..first + EXTENT_PAGES) {
                return false;
            }
        }
        let end = self.inner.len().map_or(0, |len| len / PAGE).min(first + EXTENT_PAGES);
        let mut extent = vec![0; end.saturating_sub(first) as usize * BLOCK];
        // A bad sector elsewhere in the extent must not fail this read.
        if page >= end || self.inner.read(first * PAGE, &mut extent).is_err() {
            return false;
        }
        out.copy_from_slice(&extent[(page - first) as usize * BLOCK..][..BLOCK]);
        self.pages.lock().keep(first, &extent);
        true
    }
}

impl<B: StorageBackend> StorageBackend for ReadAhead<B> {
    fn len(&self) -> Result<u64, BackendError> {
        self.inner.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let is_one_page = out.len() == BLOCK && offset.is_multiple_of(PAGE);
        if !(is_one_page && self.read_page(offset / PAGE, out)) {
            self.inner.read(offset, out)?;
        }
        self.pages.lock().touch(pages_of(offset, out.len()));
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.pages.lock().kept.split_off(&(len / PAGE));
        self.inner.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.inner.sync_data()
    }

    fn close(&self) -> Result<(), BackendError> {
        self.inner.close()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        // Before the write, so that an extent that is being read cannot keep the old bytes.
        self.pages.lock().touch(pages_of(offset, data.len()));
        self.inner.write(offset, data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_base::sim::Rng;
    use redb::backends::InMemoryBackend;
    use std::collections::BTreeSet;

    const PAGES: u64 = 16_384;

    /// Counts its reads and their pages.
    #[derive(Default)]
    struct Device {
        file: InMemoryBackend,
        reads: Mutex<(u64, u64)>,
        bad_page: Mutex<Option<u64>>,
    }

    impl std::fmt::Debug for Device {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("Device")
        }
    }

    impl StorageBackend for Device {
        fn len(&self) -> Result<u64, BackendError> {
            self.file.len()
        }
        fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
            let mut reads = self.reads.lock();
            *reads = (reads.0 + 1, reads.1 + (out.len() / BLOCK) as u64);
            match self.bad_page.lock().filter(|page| pages_of(offset, out.len()).contains(page)) {
                Some(_) => Err(std::io::Error::other("a bad sector").into()),
                None => self.file.read(offset, out),
            }
        }
        fn set_len(&self, len: u64) -> Result<(), BackendError> {
            self.file.set_len(len)
        }
        fn sync_data(&self) -> Result<(), BackendError> {
            Ok(())
        }
        fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
            self.file.write(offset, data)
        }
    }

    fn content(page: u64, version: u8) -> Vec<u8> {
        [&[version][..], &page.to_le_bytes(), &[0; BLOCK - 9]].concat()
    }

    fn open(cache_pages: u64) -> ReadAhead<Device> {
        let device = Device::default();
        device.set_len(PAGES * PAGE).unwrap();
        (0..PAGES).for_each(|page| device.write(page * PAGE, &content(page, 1)).unwrap());
        ReadAhead::new(device, cache_pages as usize * BLOCK)
    }

    fn read(file: &ReadAhead<Device>, page: u64) -> Result<Vec<u8>, BackendError> {
        let mut out = vec![0; BLOCK];
        file.read(page * PAGE, &mut out).map(|()| out)
    }

    #[test]
    fn a_second_sample_of_random_pages_needs_almost_no_device_read() {
        let (file, mut rng, mut cached) = (open(PAGES), Rng::new(1), BTreeSet::new());
        let mut sample = || {
            for page in (0..PAGES / 4).map(|_| rng.below(PAGES)).filter(|page| cached.insert(*page)) {
                assert!(read(&file, page).unwrap() == content(page, 1));
            }
            std::mem::take(&mut *file.inner.reads.lock()).0
        };
        let (first, second) = (sample(), sample());
        assert!(first <= u64::from(MISSES_MIN) + PAGES / EXTENT_PAGES && second <= 4, "{first} and {second} reads");
    }

    #[test]
    fn reads_see_every_write_and_a_small_cache_bounds_the_memory_and_the_extra_reads() {
        let (file, mut rng, mut versions, mut asked) = (open(2000), Rng::new(2), vec![1; PAGES as usize], 0);
        for _ in 0..6000 {
            let page = rng.below(PAGES);
            if rng.below(3) == 0 {
                versions[page as usize] += 1;
                file.write(page * PAGE, &content(page, versions[page as usize])).unwrap();
            } else {
                asked += 1;
                assert!(read(&file, page).unwrap() == content(page, versions[page as usize]));
            }
            let pages = file.pages.lock();
            assert!(pages.touched_count + pages.kept.len() <= 2000);
        }
        let extra = file.inner.reads.lock().1 - asked;
        assert!((1000..2000).contains(&extra), "{extra} pages");
    }

    #[test]
    fn an_extent_that_was_read_before_a_write_does_not_keep_that_page() {
        let file = open(PAGES);
        let stale = [content(0, 1), content(1, 1)].concat();
        file.write(PAGE, &content(1, 2)).unwrap();
        file.pages.lock().keep(0, &stale);
        assert!(read(&file, 0).unwrap() == content(0, 1) && read(&file, 1).unwrap() == content(1, 2));
    }

    #[test]
    fn a_bad_sector_fails_only_the_read_of_its_page() {
        let file = open(PAGES);
        file.pages.lock().misses = MISSES_MIN;
        *file.inner.bad_page.lock() = Some(5);
        assert!(read(&file, 4).unwrap() == content(4, 1) && read(&file, 5).is_err());
    }
}
