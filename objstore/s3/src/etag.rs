//! The MD5 of an upload, which is its ETag and its largest CPU cost.
//!
//! A hashing thread works on a stripe while the connection's thread stores it and receives the next one. One MD5 is a serial chain,
//! but with AVX2 a thread advances up to eight uploads at once. A stripe never waits for others to fill those lanes.

#[cfg(target_arch = "x86_64")]
mod avx2;

use bytes::{Buf, Bytes};
use md5::block_api::compress;
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::oneshot;

const BLOCK: usize = 64;
/// Less than this is hashed in place, because waking another thread would cost much of the gain.
const OFFLOAD_BYTES_MIN: usize = 256 << 10;
/// A hashing thread looks for further stripes after this many bytes per lane.
const SLICE_BYTES: usize = 64 << 10;

/// The MD5 of one body.
#[derive(Default)]
pub struct BodyHash {
    md5: Md5,
    /// The state, while a hashing thread has it.
    away: Option<oneshot::Receiver<Md5>>,
}

impl BodyHash {
    /// Waits for the previous piece only.
    pub async fn update(&mut self, data: Bytes, hashers: Option<&Hashers>) {
        self.settle().await;
        match hashers.filter(|_| data.len() >= OFFLOAD_BYTES_MIN) {
            Some(hashers) => self.away = Some(hashers.submit(std::mem::take(&mut self.md5), data)),
            None => self.md5.update(&data),
        }
    }

    /// Waits until no hashing thread holds a piece. Returns whether one did.
    pub async fn settle(&mut self) -> bool {
        let Some(away) = &mut self.away else { return false };
        self.md5 = away.await.expect("a hashing thread finishes every job");
        self.away = None;
        true
    }

    pub async fn finish(mut self) -> [u8; 16] {
        self.settle().await;
        self.md5.finish()
    }
}

/// The framing of RFC 1321 around the library's block function. The library's own hasher hides the state that the lanes need.
struct Md5 {
    state: [u32; 4],
    length: u64,
    partial: [u8; BLOCK],
}

impl Default for Md5 {
    fn default() -> Self {
        Self { state: [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476], length: 0, partial: [0; BLOCK] }
    }
}

impl Md5 {
    /// The bytes up to the next block boundary.
    fn gap(&self) -> usize {
        (self.length.next_multiple_of(BLOCK as u64) - self.length) as usize
    }

    fn update(&mut self, data: &[u8]) {
        let gap = self.gap();
        let (first, rest) = data.split_at(gap.min(data.len()));
        self.partial[BLOCK - gap..][..first.len()].copy_from_slice(first);
        if gap > 0 && first.len() == gap {
            compress(&mut self.state, &[self.partial]);
        }
        let (blocks, last) = rest.as_chunks();
        compress(&mut self.state, blocks);
        self.partial[..last.len()].copy_from_slice(last);
        self.length += data.len() as u64;
    }

    fn finish(mut self) -> [u8; 16] {
        let bits = (self.length * 8).to_le_bytes();
        self.update(&[0x80]);
        self.update(&[0; BLOCK][..(self.gap() + BLOCK - bits.len()) % BLOCK]);
        self.update(&bits);
        std::array::from_fn(|i| self.state[i / 4].to_le_bytes()[i % 4])
    }
}

/// The hashing threads. They end when this is dropped and their jobs are done.
pub struct Hashers(Arc<Pool>);

#[derive(Default)]
struct Pool {
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    idle_threads: usize,
    closed: bool,
}

struct Job {
    /// Always at a block boundary.
    md5: Md5,
    data: Bytes,
    done: oneshot::Sender<Md5>,
}

impl Hashers {
    pub fn start(cores: usize) -> std::io::Result<Self> {
        let hashers = Self(Arc::default());
        // Lanes fill only when every thread is busy, so fewer threads leave more CPU for the connections.
        for _ in 0..cores.div_ceil(lanes_max().min(2)).max(1) {
            let pool = hashers.0.clone();
            std::thread::Builder::new().name("s3-md5".into()).spawn(move || pool.work())?;
        }
        Ok(hashers)
    }

    fn submit(&self, mut md5: Md5, mut data: Bytes) -> oneshot::Receiver<Md5> {
        md5.update(&data.split_to(md5.gap()));
        let (done, result) = oneshot::channel();
        self.0.queue.lock().jobs.push_back(Job { md5, data, done });
        self.0.changed.notify_one();
        result
    }
}

impl Drop for Hashers {
    fn drop(&mut self) {
        self.0.queue.lock().closed = true;
        self.0.changed.notify_all();
    }
}

impl Pool {
    fn work(&self) {
        let mut lanes = Vec::new();
        while self.refill(&mut lanes) {
            advance(&mut lanes);
            for Job { mut md5, data, done } in lanes.extract_if(.., |job| job.data.len() < BLOCK) {
                md5.update(&data);
                // The upload may be waiting for this memory.
                drop(data);
                let _ = done.send(md5);
            }
        }
    }

    /// Takes the jobs that no idle thread will take. Returns false when the thread should end.
    fn refill(&self, lanes: &mut Vec<Job>) -> bool {
        let mut queue = self.queue.lock();
        while lanes.is_empty() && queue.jobs.is_empty() {
            if queue.closed {
                return false;
            }
            queue.idle_threads += 1;
            self.changed.wait(&mut queue);
            queue.idle_threads -= 1;
        }
        while lanes.is_empty() || lanes.len() < lanes_max() && queue.jobs.len() > queue.idle_threads {
            lanes.extend(queue.jobs.pop_front());
        }
        true
    }
}

fn lanes_max() -> usize {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        return avx2::LANES;
    }
    1
}

/// Hashes the same number of whole blocks in every lane.
fn advance(lanes: &mut [Job]) {
    let bytes = lanes.iter().map(|job| job.data.len()).fold(SLICE_BYTES, usize::min) / BLOCK * BLOCK;
    match &mut *lanes {
        #[cfg(target_arch = "x86_64")]
        several @ [_, _, ..] if is_x86_feature_detected!("avx2") => {
            // Unused lanes repeat a job.
            let jobs: [&Job; avx2::LANES] = std::array::from_fn(|lane| &several[lane % several.len()]);
            // SAFETY: the CPU has AVX2.
            let states = unsafe { avx2::compress(jobs.map(|job| job.md5.state), jobs.map(|job| &job.data[..bytes])) };
            several.iter_mut().zip(states).for_each(|(job, state)| job.md5.state = state);
        }
        jobs => jobs.iter_mut().for_each(|job| compress(&mut job.md5.state, job.data[..bytes].as_chunks().0)),
    }
    for job in lanes {
        job.data.advance(bytes);
        job.md5.length += bytes as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use md5::Digest;

    fn noise(bytes: usize) -> Bytes {
        (0..bytes as u32).map(|i| (i.wrapping_mul(i).wrapping_mul(0x9e37_79b9) >> 24) as u8).collect()
    }

    #[test]
    fn every_length_and_split_matches_the_library() {
        for data in (0..200).map(noise) {
            for piece in [1, 7, 63, 64, 65, 200] {
                let mut md5 = Md5::default();
                data.chunks(piece).for_each(|piece| md5.update(piece));
                assert_eq!(md5.finish(), md5::Md5::digest(&data)[..]);
            }
        }
    }

    #[tokio::test]
    async fn uploads_that_share_a_thread_keep_their_own_hashes() {
        let noise = noise(2 * OFFLOAD_BYTES_MIN);
        for count in [1, 2, 11] {
            // No thread runs until all jobs are queued, so the lanes are certain to fill.
            let (hashers, mut uploads) = (Hashers(Arc::default()), Vec::new());
            for n in 0..count {
                let (mut hash, data) = (BodyHash::default(), noise.slice(n..OFFLOAD_BYTES_MIN + 9973 * n));
                hash.update(data.slice(..13 * n), Some(&hashers)).await;
                hash.update(data.slice(13 * n..), Some(&hashers)).await;
                uploads.push((hash, data));
            }
            let pool = hashers.0.clone();
            assert_eq!(pool.queue.lock().jobs.len(), count);
            drop(hashers);
            pool.work();
            for (hash, data) in uploads {
                assert_eq!(hash.finish().await, md5::Md5::digest(&data)[..]);
            }
        }
    }
}
