//! Finds out when a calling thread has processed a reply. FUSE does not acknowledge replies, so this reads the thread's state.
//!
//! Writing a reply makes its thread runnable. The thread has processed it once it sleeps again, exits or has used some CPU time.

use std::time::Duration;
use tokio::time::sleep;

/// The time allowed for the binding to write a reply.
const WRITE: Duration = Duration::from_millis(5);
/// The time allowed for a thread that cannot be observed.
const UNOBSERVED: Duration = Duration::from_millis(50);
const POLL: Duration = Duration::from_millis(2);
/// One tick can be charged to a thread that has barely run.
const TICKS_MIN: u64 = 2;

/// Waits until `thread` has processed a reply that was made `age` ago. Thread 0 is unknown, or in another PID namespace.
pub async fn reply_stored(thread: u32, age: Duration) {
    if let Some(left) = (if thread == 0 { UNOBSERVED } else { WRITE }).checked_sub(age) {
        sleep(left).await;
    }
    let mut first = None;
    // Reading /proc blocks while the thread executes a program.
    while let Ok(Some(ticks)) = tokio::task::spawn_blocking(move || ticks_if_runnable(thread)).await
        && ticks < *first.get_or_insert(ticks) + TICKS_MIN
    {
        sleep(POLL).await;
    }
}

/// The fields are numbered as in proc_pid_stat(5).
fn ticks_if_runnable(thread: u32) -> Option<u64> {
    let stat = std::fs::read(format!("/proc/{thread}/task/{thread}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let after_state = stat.rsplit_once(") ")?.1.strip_prefix("R ")?;
    let field = |number: usize| after_state.split(' ').nth(number - 4)?.parse::<u64>().ok();
    Some(field(14)? + field(15)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_thread_is_observed_until_it_has_used_cpu_time() {
        let path = std::fs::read_link("/proc/thread-self").unwrap();
        let me: u32 = path.file_name().unwrap().to_str().unwrap().parse().unwrap();
        let first = ticks_if_runnable(me).unwrap();
        while ticks_if_runnable(me).unwrap() < first + TICKS_MIN {}
        assert_eq!(ticks_if_runnable(0), None);
    }
}
