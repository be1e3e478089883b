//! Detects a task that yields for ever. Such a task stops virtual time, so no timeout of a plan can end it.

use crate::{Broken, stuck};
use futures::channel::oneshot;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// A whole plan usually takes a few seconds.
pub const CPU_TIME_MAX: Duration = Duration::from_secs(60);

/// Fails if this thread uses `cpu_time_max` at one virtual instant. It wakes nothing before that, so a run stays deterministic.
pub async fn guard<T>(cpu_time_max: Duration, work: impl Future<Output = Result<T, Broken>>) -> Result<T, Broken> {
    let (runtime, thread) = (Handle::current(), Path::new("/proc/thread-self").canonicalize().map_err(stuck)?);
    let (alarm, alarmed) = oneshot::channel();
    let (_running, ended) = mpsc::channel::<()>();
    std::thread::spawn(move || {
        let _virtual_clock = runtime.enter();
        let mut since = (Instant::now(), cpu_time(&thread)?);
        while ended.recv_timeout(cpu_time_max / 10) == Err(RecvTimeoutError::Timeout) {
            let (now, used) = (Instant::now(), cpu_time(&thread)?);
            if now != since.0 {
                since = (now, used);
            } else if used >= since.1 + cpu_time_max {
                return alarm.send(()).ok();
            }
        }
        None
    });
    tokio::select! {
        biased;
        result = work => result,
        Ok(()) = alarmed => Err(stuck("a task spins, and virtual time has stopped")),
    }
}

fn cpu_time(thread: &Path) -> Option<Duration> {
    std::fs::read_to_string(thread.join("schedstat")).ok()?.split(' ').next()?.parse().ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_spinning_task_fails_the_run() {
        let sleep = async || {
            tokio::time::sleep(Duration::from_secs(3600)).await;
            Ok(())
        };
        assert_eq!(guard(CPU_TIME_MAX, sleep()).await, Ok(()));
        tokio::spawn(async {
            loop {
                tokio::task::yield_now().await;
            }
        });
        assert_eq!(guard(Duration::from_millis(20), sleep()).await.map_err(|broken| broken.0), Err("Live"));
    }
}
