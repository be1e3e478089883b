//! Completes the requests of an emulated device on time, on a thread of its own. tokio's timers are too coarse for that.
//!
//! A device that seeks keeps the file `counters` beside its data: seeks, flushes, bytes and busy microseconds, each a little-endian u64.

use crate::limits::{Access, Counters, Limits, Pacer};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Instant;

const COUNTERS: &str = "counters";

/// The time is the request's arrival if the device reorders, and otherwise its end.
type Request<T> = (Access, Instant, T);

/// It completes a request by dropping its `T`.
pub struct Emulator<T> {
    reorders: bool,
    pacer: Arc<Mutex<Pacer>>,
    timer: mpsc::Sender<Request<T>>,
}

impl<T: Send + 'static> Emulator<T> {
    pub fn start(limits: Limits, backing: &Path) -> io::Result<Self> {
        let file = limits.seeks().then(|| File::create(backing.join(COUNTERS))).transpose()?;
        file.iter().try_for_each(|file| store(file, Counters::default()))?;
        let (pacer, (timer, requests)) = (Arc::new(Mutex::new(Pacer::new(limits, Instant::now()))), mpsc::channel());
        let emulator = Emulator { reorders: limits.reorders(), pacer: pacer.clone(), timer };

        std::thread::Builder::new().name("emulator".into()).spawn(move || {
            let mut waiting = VecDeque::new();
            loop {
                if waiting.is_empty() {
                    waiting.extend(requests.recv());
                }
                waiting.extend(requests.try_iter());
                let next = if limits.reorders() {
                    pacer.lock().serve_nearest(&mut waiting)
                } else {
                    waiting.pop_front().map(|(_, end, waiter)| (end, waiter))
                };
                let Some((end, _waiter)) = next else { return };

                if let Some(file) = &file {
                    let counters = pacer.lock().counters;
                    // The page is allocated and in memory.
                    let _ = store(file, counters);
                }
                std::thread::sleep(end.saturating_duration_since(Instant::now()));
            }
        })?;

        Ok(emulator)
    }

    pub fn submit(&self, access: Access, waiter: T) {
        let now = Instant::now();
        let time = if self.reorders { now } else { self.pacer.lock().serve(access, now) };
        if self.reorders || time > now {
            let _ = self.timer.send((access, time, waiter));
        }
    }
}

fn store(file: &File, Counters { seeks, flushes, bytes, busy_us }: Counters) -> io::Result<()> {
    file.write_all_at([seeks, flushes, bytes, busy_us].map(u64::to_le_bytes).as_flattened(), 0)
}

/// The seeks and flushes of the devices in these directories. `None` without devices.
pub fn seeks(backing: &[PathBuf]) -> Option<u64> {
    let of_device = |dir: &PathBuf| {
        let stored = std::fs::read(dir.join(COUNTERS)).ok()?;
        Some(stored.as_chunks().0.iter().take(2).copied().map(u64::from_le_bytes).sum::<u64>())
    };
    backing.iter().map(of_device).sum::<Option<u64>>().filter(|_| !backing.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_completed_request_is_in_the_counters() {
        for limits in ["hdd", "hdd,queue=32"] {
            let dir = tempfile::tempdir().unwrap();
            let emulator = Emulator::start(limits.parse().unwrap(), dir.path()).unwrap();
            let accesses = [Access::Write { offset: 0, bytes: 4096 }, Access::Flush, Access::Read { offset: 1 << 30, bytes: 4096 }];
            let counted = accesses.map(|access| {
                let (waiter, done) = mpsc::channel::<()>();
                emulator.submit(access, waiter);
                done.recv().unwrap_err();
                seeks(&[dir.path().into()])
            });
            assert_eq!(counted, [0, 1, 2].map(Some), "{limits}");
        }
    }
}
