//! The trait of a worker, and the one loop that runs it: a round, then a wait for an effect or a deadline.
//!
//! The loop records failures and backs off. It ends with the term, or when the metadata has failed.

#[cfg(test)]
mod tests;

use crate::service::effects::{Effect, Subscription};
use crate::service::handles::Context;
use holdfast_objstore_base::exec;
use holdfast_objstore_base::worker::{Status, Worker as Progress};
use holdfast_objstore_proto::meta::MetaError;
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// One kind of background work. The value moves into its task, so nothing else can reach its state.
pub(super) trait Worker: Send + 'static {
    /// The status and the metrics show it, so it never changes after a release.
    const NAME: &str;
    const UNIT: &str;
    const WAKES_ON: &[Effect] = &[];
    /// False if a round must not be dropped halfway. It then watches for the end of the term itself.
    const IS_CANCEL_SAFE: bool = true;
    /// False if a good round says nothing about the last failure. The worker then records its successes itself.
    const ROUND_ENDS_FAILURE: bool = true;
    /// Work that copies file data must not delay the threads that serve requests.
    const USES_MAINTENANCE_THREAD: bool = false;
    /// Whether it runs under [`exec::background`].
    const NEVER_BLOCKS: bool = false;

    fn report(&self) -> Report;

    /// Waits until the first round may begin.
    fn wait_to_start(&mut self, _: &Task) -> impl Future<Output = ()> + Send {
        async {}
    }

    fn run_round(&mut self, task: &Task) -> impl Future<Output = Result<Next, Fault>> + Send;

    /// Waits after a good round. A worker overrides it to wait for more than its effects.
    fn wait(&mut self, task: &Task, pause: Option<Duration>) -> impl Future<Output = ()> + Send {
        task.sleep(pause)
    }

    /// Logs a failed round, and gives up what that has left behind. It is never cancelled.
    fn failed(&mut self, _: &Task, fault: &Fault) -> impl Future<Output = ()> + Send {
        if let Fault::Later(error) = fault {
            tracing::warn!(%error, "the worker `{}` failed; trying again later", Self::NAME);
        }
        async {}
    }

    fn wait_to_retry(&mut self, task: &Task, backoff: Duration) -> impl Future<Output = ()> + Send {
        task.sleep(Some(backoff))
    }

    /// Runs once at the end, and is never cancelled.
    fn close(&mut self) -> impl Future<Output = ()> + Send {
        async {}
    }
}

/// Makes a worker's line of the status, also while a round is running. `None` hides the worker.
pub(super) type Report = Box<dyn Fn(&Task) -> Option<Status> + Send + Sync>;

/// When the next round begins.
pub(super) enum Next {
    Now,
    /// An effect ends the pause early.
    After(Duration),
    WhenWoken,
}

impl From<Option<Duration>> for Next {
    fn from(pause: Option<Duration>) -> Self {
        pause.map_or(Next::WhenWoken, Next::After)
    }
}

/// Why work did not come about.
pub(super) enum Fault {
    /// The store, or the log, cannot do it now.
    Later(String),
    /// The read lease has lapsed. The round is repeated, and the status shows no failure.
    NoLease,
    /// The worker ends.
    Over,
}

impl From<MetaError> for Fault {
    fn from(error: MetaError) -> Self {
        match error {
            MetaError::Failed(_) => Fault::Over,
            MetaError::NotLeader => Fault::NoLease,
            error => Fault::Later(error.to_string()),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Later(why) => f.write_str(why),
            Fault::NoLease => MetaError::NotLeader.fmt(f),
            Fault::Over => f.write_str("the metadata service has failed"),
        }
    }
}

/// What the loop lends to one worker.
#[derive(Clone)]
pub(super) struct Task {
    pub ctx: Context,
    pub progress: Progress,
    /// It receives [`Worker::WAKES_ON`].
    pub effects: Subscription,
}

impl Task {
    /// Waits for one of the worker's effects, but no longer than `pause`.
    pub async fn sleep(&self, pause: Option<Duration>) {
        match pause {
            Some(pause) => drop(tokio::time::timeout(pause, self.effects.next()).await),
            None => self.effects.next().await,
        }
    }
}

struct Started {
    name: &'static str,
    task: Task,
    report: Report,
}

/// The started workers of one term.
pub(super) struct Runner {
    ctx: Context,
    started: Mutex<Vec<Arc<Started>>>,
}

impl Runner {
    pub fn new(ctx: Context) -> Self {
        Self { ctx, started: Mutex::default() }
    }

    pub fn spawn<W: Worker>(&self, worker: W) {
        let task =
            Task { ctx: self.ctx.clone(), progress: Progress::new(W::NAME, W::UNIT), effects: self.ctx.effects().subscribe(W::WAKES_ON) };
        let report = worker.report();
        let runtime = exec::maintenance_runtime().filter(|_| W::USES_MAINTENANCE_THREAD).unwrap_or_else(|| self.ctx.runtime().clone());
        // Boxed, so that the runtime's code for a task is compiled once for all workers.
        let mut rounds: holdfast_objstore_base::BoxFuture<'static, ()> = Box::pin(run(worker, task.clone()));
        if W::NEVER_BLOCKS {
            rounds = Box::pin(exec::background(rounds));
        }
        task.progress.spawn(&runtime, rounds);
        self.started.lock().push(Arc::new(Started { name: W::NAME, task, report }));
    }

    /// For an operator's command that counts as that worker's work. `None` before its start.
    pub fn task_of<W: Worker>(&self) -> Option<Task> {
        self.started.lock().iter().find(|started| started.name == W::NAME).map(|started| started.task.clone())
    }

    /// In the order of their starts.
    pub fn statuses(&self) -> Vec<Status> {
        let all = self.started.lock().clone();
        let status =
            |Started { task, report, .. }: &Started| report(task).or_else(|| task.progress.status().filter(|shown| shown.panicked));
        all.iter().filter_map(|started| status(started)).collect()
    }

    pub async fn join(&self) {
        let all = self.started.lock().clone();
        for started in all {
            started.task.progress.join().await;
        }
    }
}

async fn run<W: Worker>(mut worker: W, task: Task) {
    let ctx = &task.ctx;
    ctx.or_stop(worker.wait_to_start(&task)).await;

    while !ctx.is_stopping() {
        let outcome = {
            let round = std::pin::pin!(worker.run_round(&task));
            if W::IS_CANCEL_SAFE { ctx.or_stop(round).await.unwrap_or(Err(Fault::Over)) } else { round.await }
        };
        if outcome.is_ok() && W::ROUND_ENDS_FAILURE {
            task.progress.advance(0);
        }

        match outcome {
            Ok(Next::Now) => continue,
            Ok(Next::After(pause)) => ctx.or_stop(worker.wait(&task, Some(pause))).await,
            Ok(Next::WhenWoken) => ctx.or_stop(worker.wait(&task, None)).await,
            Err(Fault::Over) => break,
            Err(fault) => {
                if let Fault::Later(why) = &fault {
                    task.progress.fail(why);
                }
                worker.failed(&task, &fault).await;
                ctx.or_stop(worker.wait_to_retry(&task, task.progress.back_off())).await
            }
        };
    }

    worker.close().await;
}
