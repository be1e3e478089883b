//! Checks for `status` that read files, which may be on a hanging disk. Each check occupies at most one thread.

use holdfast_fs_node::Condition;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// A check that takes longer reports its previous result. The leader waits twice as long for a node.
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub struct Watch {
    checks: Mutex<Vec<Arc<Check>>>,
}

struct Check {
    run: Box<dyn Fn() -> Option<Condition> + Send + Sync>,
    turn: Arc<tokio::sync::Mutex<()>>,
    found: Mutex<Option<Condition>>,
}

impl Watch {
    pub fn add(&self, run: impl Fn() -> Option<Condition> + Send + Sync + 'static) {
        self.checks.lock().push(Arc::new(Check { run: Box::new(run), turn: Arc::default(), found: Mutex::default() }));
    }

    pub async fn conditions(&self) -> Vec<Condition> {
        let checks = self.checks.lock().clone();
        let repeated = futures::future::join_all(checks.iter().cloned().map(Check::repeat));
        let _ = tokio::time::timeout(CHECK_TIMEOUT, repeated).await;

        checks.iter().filter_map(|check| check.found.lock().clone()).collect()
    }
}

impl Check {
    async fn repeat(self: Arc<Self>) {
        let turn = self.turn.clone().lock_owned().await;
        let (done, ended) = tokio::sync::oneshot::channel::<()>();
        let work = move || {
            let found = (self.run)();
            let former = std::mem::replace(&mut *self.found.lock(), found.clone());
            if let Some(warning) = found.filter(|found| Some(found) != former.as_ref()) {
                tracing::warn!("{warning}");
            }
            drop((turn, done));
        };

        if std::thread::Builder::new().name("look".into()).spawn(work).is_ok() {
            let _ = ended.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test]
    async fn a_hanging_check_is_started_once_and_reports_when_it_returns() {
        let watch = Watch::default();
        let starts = Arc::new(AtomicUsize::new(0));
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (counted, released) = (starts.clone(), Mutex::new(released));
        watch.add(move || {
            counted.fetch_add(1, Ordering::SeqCst);
            let _ = released.lock().recv();
            Some(Condition::DiskKeyAtRisk("found".into()))
        });

        while starts.load(Ordering::SeqCst) == 0 {
            assert_eq!(watch.conditions().await, []);
        }
        assert_eq!(watch.conditions().await, []);
        assert_eq!(starts.load(Ordering::SeqCst), 1);

        drop(release);
        while watch.conditions().await.is_empty() {}
    }
}
