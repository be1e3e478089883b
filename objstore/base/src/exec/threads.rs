//! A set of runtime threads that take work in turns.

use parking_lot::RwLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::runtime::Handle;

/// With fewer cores, another thread would only take the core of the calling program, so light work stays where it is.
pub const SPREAD_CORES_MIN: usize = 4;

#[derive(Default)]
pub struct ThreadSet {
    runtimes: RwLock<Vec<Handle>>,
    turn: AtomicUsize,
}

fn is_asleep(runtime: &Handle) -> bool {
    runtime.metrics().worker_park_unpark_count(0) % 2 == 1
}

impl ThreadSet {
    pub fn extend(&self, runtimes: impl IntoIterator<Item = Handle>) {
        self.runtimes.write().extend(runtimes);
    }

    pub fn count(&self) -> usize {
        self.runtimes.read().len()
    }

    /// The position of the next thread that sleeps. If all are busy, that of the next one.
    pub fn next_position(&self) -> Option<usize> {
        let (runtimes, turn) = (self.runtimes.read(), self.turn.fetch_add(1, Relaxed));
        let first = turn.checked_rem(runtimes.len())?;
        let skipped = runtimes[first..].iter().chain(&runtimes[..first]).position(is_asleep).unwrap_or(0);
        self.turn.fetch_add(skipped, Relaxed);
        Some((first + skipped) % runtimes.len())
    }

    /// See [`Self::next_position`].
    pub fn next(&self) -> Option<Handle> {
        self.next_position().map(|position| self.runtimes.read()[position].clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_busy_thread_is_passed_over() {
        let (set, (tell, told), (stop, stopped)) =
            (ThreadSet::default(), std::sync::mpsc::channel(), tokio::sync::oneshot::channel::<()>());
        assert_eq!(set.next_position(), None);
        let sleeper = async move || {
            tell.send(Handle::current()).unwrap();
            stopped.await.unwrap_err()
        };
        let thread = std::thread::spawn(move || tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(sleeper()));
        let other = told.recv().unwrap();
        while !is_asleep(&other) {
            std::thread::yield_now();
        }
        set.extend([Handle::current(), other]);
        assert_eq!([(); 3].map(|()| set.next_position()), [Some(1); 3]);
        drop(stop);
        thread.join().unwrap();
    }
}
