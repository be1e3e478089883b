//! The loop, with a worker whose rounds the test decides.

use super::{Fault, Next, Report, Task, Worker};
use crate::Service;
use crate::service::effects::Effect;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const ROUND: Duration = Duration::from_secs(1);

/// What has ended, and after how many milliseconds.
type Trace = Arc<Mutex<Vec<(&'static str, u128)>>>;

struct Scripted<const IS_CANCEL_SAFE: bool> {
    outcomes: std::vec::IntoIter<Result<Next, Fault>>,
    started: Instant,
    trace: Trace,
}

impl<const IS_CANCEL_SAFE: bool> Worker for Scripted<IS_CANCEL_SAFE> {
    const NAME: &str = "scripted";
    const UNIT: &str = "steps";
    const WAKES_ON: &[Effect] = &[Effect::ReplicaChanged];
    const IS_CANCEL_SAFE: bool = IS_CANCEL_SAFE;

    fn report(&self) -> Report {
        Box::new(|task| task.progress.status())
    }

    async fn run_round(&mut self, _: &Task) -> Result<Next, Fault> {
        sleep(ROUND).await;
        self.trace.lock().push(("round", self.started.elapsed().as_millis()));
        self.outcomes.next().unwrap()
    }

    async fn close(&mut self) {
        self.trace.lock().push(("close", self.started.elapsed().as_millis()));
    }
}

fn spawn<const IS_CANCEL_SAFE: bool>(service: &Service, outcomes: Vec<Result<Next, Fault>>) -> Trace {
    let trace = Trace::default();
    service.work.runner.spawn(Scripted::<IS_CANCEL_SAFE> { outcomes: outcomes.into_iter(), started: Instant::now(), trace: trace.clone() });
    trace
}

#[tokio::test(start_paused = true)]
async fn a_worker_backs_off_and_then_sleeps_until_its_deadline_or_its_effect() {
    let service = Service::in_memory();
    let outcomes =
        vec![Err(Fault::Later("no OSD".into())), Err(Fault::NoLease), Ok(Next::After(5 * ROUND)), Ok(Next::WhenWoken), Err(Fault::Over)];
    let trace = spawn::<true>(&service, outcomes);
    for effect in [Effect::StripesRetired, Effect::ReplicaChanged] {
        sleep(30 * ROUND).await;
        service.ctx.publish(effect);
    }
    sleep(30 * ROUND).await;
    assert_eq!(*trace.lock(), [("round", 1000), ("round", 2100), ("round", 3300), ("round", 9300), ("round", 61_000), ("close", 61_000)]);
    let status = service.workers().pop().unwrap();
    assert_eq!((&*status.state, status.last_error.as_deref()), ("stopped", Some("no OSD")));
}

#[tokio::test(start_paused = true)]
async fn a_stop_drops_only_the_rounds_that_are_cancel_safe() {
    let service = Service::in_memory();
    let dropped = spawn::<true>(&service, vec![Ok(Next::Now)]);
    let completed = spawn::<false>(&service, vec![Ok(Next::Now)]);
    sleep(ROUND / 2).await;
    service.stop_work().await;
    assert_eq!(*dropped.lock(), [("close", 500)]);
    assert_eq!(*completed.lock(), [("round", 1000), ("close", 1000)]);
    assert!(service.workers().iter().all(|worker| worker.state == "stopped"));
}
