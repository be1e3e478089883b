//! Keeps stale metadata away from newer data. There is one guard for each run; see docs/design/metadata.md.
//!
//! The guard compares the run with each witness: this process, the other nodes and the store. Nothing is deleted at a witness before
//! it has agreed. The guard then tells the witnesses how far the run has come. It is never on the path of a write.

mod nodes;

pub(crate) use nodes::{GuardedNetwork, Peers};

use crate::history::{Finding, Run};
use crate::{History, Refusal, Witness};
use holdfast_meta_server::Service;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_base::worker::{Running, Worker};
use holdfast_objstore_client::external::External;
use holdfast_objstore_proto::StripeId;
use holdfast_objstore_proto::meta::{Command, MetaResult};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after an update of the nodes. Each update costs them a small file.
const NODE_PAUSE: Duration = Duration::from_secs(1);
/// The pause after an update of the store, which charges for requests.
const STORE_PAUSE: Duration = Duration::from_secs(5);
/// How long a leader's startup or a shutdown waits for one witness.
const WITNESS_WAIT: Duration = Duration::from_secs(2);

pub struct Guard {
    service: Arc<Service>,
    witness: Arc<Witness>,
    store: Option<Arc<dyn External>>,
    peers: Option<Peers>,
    run: Run,
    /// All lower ids were granted before this guard existed.
    first_stripe: StripeId,
    /// The histories of the witnesses that have agreed.
    known: Mutex<History>,
    state: Told<State>,
    /// The last command that this process's file and the store know.
    recorded: AtomicU64,
    uploaded: AtomicU64,
    pub(crate) worker: Running,
}

#[derive(Clone, Default)]
struct State {
    /// Every witness has been asked once.
    settled: bool,
    store_agrees: bool,
    verdict: Option<Verdict>,
}

#[derive(Clone)]
struct Verdict {
    found: String,
    recovered: bool,
}

impl Guard {
    /// Guards a single process. Fails with the explanation if its metadata is stale. `seed` is random.
    pub async fn single(
        service: Arc<Service>,
        witness: Arc<Witness>,
        store: Option<Arc<dyn External>>,
        seed: u64,
    ) -> Result<Arc<Guard>, String> {
        let guard = Guard::new(service, witness, store, None, seed).await.map_err(|e| e.to_string())?;
        let checked = guard.check_store().await;
        guard.settle();
        match guard.state.get().verdict {
            Some(verdict) => Err(guard.refuse(verdict).await),
            None => checked.map(|()| guard),
        }
    }

    /// Compares the run with this process's own history.
    pub(crate) async fn new(
        service: Arc<Service>,
        witness: Arc<Witness>,
        store: Option<Arc<dyn External>>,
        peers: Option<Peers>,
        seed: u64,
    ) -> MetaResult<Arc<Guard>> {
        let (first, first_stripe) = (service.first_command(), service.next_stripe()?);
        let run = Run { incarnation: first_stripe.incarnation, first, id: seed, last: first };
        let (known, state, recorded, uploaded) = Default::default();
        let worker = Worker::new("guard", "updates").enter();
        let guard = Arc::new(Guard { service, witness, store, peers, run, first_stripe, known, state, recorded, uploaded, worker });
        guard.compare("this data directory", &guard.witness.history()).await?;
        Ok(guard)
    }

    /// Updates the witnesses until dropped. Makes the process exit if one of them contradicts the run.
    pub async fn run(&self) {
        let updates = async {
            if !self.state.get().settled {
                let _ = futures::join!(self.check_nodes(), timeout(WITNESS_WAIT, self.check_store()));
                self.settle();
            }
            futures::join!(repeat(NODE_PAUSE, || self.update_own()), self.track_nodes(), repeat(STORE_PAUSE, || self.update_store()))
        };
        tokio::select! {
            biased;
            verdict = self.state.until(|state| state.verdict.clone().filter(|_| state.settled)) => {
                let _ = timeout(WITNESS_WAIT, self.contradict_twin()).await;
                self.refuse(verdict).await;
            }
            _ = updates => {}
        }
        std::future::pending().await
    }

    /// A single process that is contradicted after its startup has a running copy, and both may have acknowledged changes.
    /// Adding this run to the store's history stops the copy too, before it deletes what this process wrote.
    async fn contradict_twin(&self) -> Option<()> {
        let store = self.store.as_ref().filter(|_| self.peers.is_none())?;
        let mut history = History::of(Run { last: self.service.stamp().ok()?.index, ..self.run });
        history.merge(&store.history().await.ok()?.and_then(|bytes| History::decode(&bytes)).unwrap_or_default());
        store.store_history(history.encode()).await.ok()
    }

    /// Tells the witnesses where the run ends. Call it after the last session has closed.
    pub async fn finish(&self) {
        let _ = timeout(WITNESS_WAIT, async { futures::join!(self.update_own(), self.update_nodes(), self.update_store()) }).await;
    }

    /// Completes once every reachable witness has agreed.
    pub(crate) async fn settled(&self) {
        self.state.until(|state| (state.settled && state.verdict.is_none()).then_some(())).await;
    }

    /// Completes while objects may be deleted from the store.
    pub(crate) async fn store_agrees(&self) {
        self.state.until(|state| (state.settled && state.store_agrees && state.verdict.is_none()).then_some(())).await;
    }

    /// Whether an earlier run may have published the stripe just before it crashed, too late for any witness to learn of it.
    pub(crate) fn is_inherited(&self, stripe: StripeId) -> bool {
        stripe.incarnation == self.run.incarnation && stripe < self.first_stripe
    }

    /// Compares the run with the store. The result is the verdict, if any; an error only means that the store did not answer.
    pub(crate) async fn check_store(&self) -> Result<(), String> {
        let Some(store) = &self.store else { return Ok(()) };
        let stored = store.history().await?.map(|bytes| History::decode(&bytes));
        if matches!(stored, Some(None)) {
            tracing::warn!("the history of the metadata in the store {store:?} is damaged, and is replaced");
        }
        let name = format!("the store {store:?}");
        self.compare(&name, &stored.flatten().unwrap_or_default()).await.map_err(|e| e.to_string())?;
        if !self.state.get().store_agrees {
            // This also finds what a release without histories has written.
            let next = || self.service.next_stripe().map_err(|e| e.to_string());
            let newest = store.list(next()?, None).await.map_err(|e| format!("cannot list {name}: {e}"))?.objects.pop();
            let granted = next()?;
            if newest.is_some_and(|object| object.first >= granted) {
                let found = format!("{name} holds newer data than this metadata knows");
                self.convict(Verdict { found, recovered: false }).await.map_err(|e| e.to_string())?;
            }
            self.state.tell(|state| state.store_agrees = true);
        }
        Ok(())
    }

    /// Records a verdict if the witness contradicts the run.
    async fn compare(&self, name: &str, history: &History) -> MetaResult<()> {
        let current = Run { last: self.service.stamp()?.index, ..self.run };
        let finding = {
            let mut known = self.known.lock();
            known.judge(current, history).or_else(|| {
                known.merge(history);
                None
            })
        };
        let found = match finding {
            None => return Ok(()),
            Some(Finding::Recovered) => format!("{name} has seen a later restore or recovery of the metadata"),
            Some(Finding::Lost { last }) => format!("{name} has seen changes up to command {last} that this metadata lacks"),
        };
        self.convict(Verdict { found, recovered: finding == Some(Finding::Recovered) }).await
    }

    async fn convict(&self, verdict: Verdict) -> MetaResult<()> {
        // A deposed leader also finds newer runs, but it cannot commit.
        self.service.propose(Command::ForgetStripes { stripes: Vec::new() }).await?;
        self.state.tell(|state| {
            if verdict.recovered || state.verdict.is_none() {
                state.verdict = Some(verdict);
            }
        });
        Ok(())
    }

    fn settle(&self) {
        let earlier = self.witness.earlier_refusal.clone().filter(|refusal| refusal.incarnation == self.run.incarnation);
        self.state.tell(|state| {
            state.settled = true;
            state.verdict = state.verdict.take().or(earlier.map(|refusal| Verdict { found: refusal.found, recovered: false }));
        });
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.state.get().verdict.is_some()
    }

    /// Returns the explanation.
    async fn refuse(&self, Verdict { found, recovered }: Verdict) -> String {
        self.worker.fail(found.clone());
        let has_other_voters = self.peers.as_ref().is_some_and(Peers::has_other_voters);
        if recovered && has_other_voters {
            // The node must keep running until the recovered leader replaces its log.
            tracing::error!("this node does not manage the cluster: {found}");
            return found;
        }
        let way = if has_other_voters {
            "Stop all voters and run `holdfast cluster recover` on the one with the newest metadata"
        } else {
            "Bring back the newest metadata. If it is lost, start once with --accept-stale, which gives up the later changes"
        };
        let mut why = format!("the metadata is a stale copy: {found}. {way}");
        if self.witness.earlier_refusal.is_some() {
            why += ". If you have copied the newest metadata over this directory, delete its file meta/stale, which repeats this refusal";
        }
        self.witness.remember(Refusal { incarnation: self.run.incarnation, found }).await;
        self.witness.refuse(why.clone());
        why
    }

    /// The history up to now and its last command, if a witness that knows command `since` should receive it.
    fn news(&self, since: u64) -> Option<(History, u64)> {
        let State { settled: true, verdict: None, .. } = self.state.get() else { return None };
        // The stamp is valid only if this node still leads after the index was read.
        let last = self.service.stamp().ok().map(|stamp| stamp.index).filter(|last| *last > since)?;
        let mut history = History::of(Run { last, ..self.run });
        history.merge(&self.known.lock());
        Some((history, last))
    }

    /// Returns whether there was anything to do.
    async fn update_own(&self) -> bool {
        let Some((history, last)) = self.news(self.recorded.load(Ordering::Relaxed)) else { return false };
        self.witness.record(&history).await;
        self.recorded.store(last, Ordering::Relaxed);
        self.worker.advance(1);
        true
    }

    /// Returns whether there was anything to do.
    async fn update_store(&self) -> bool {
        let uploaded = self.uploaded.load(Ordering::Relaxed);
        let Some(store) = self.store.as_ref().filter(|_| self.news(uploaded).is_some()) else { return false };
        let update = async {
            // A copy of this process may have written meanwhile.
            self.check_store().await?;
            let Some((history, last)) = self.news(uploaded) else { return Ok(()) };
            store.store_history(history.encode()).await.map(|()| self.uploaded.store(last, Ordering::Relaxed))
        };
        if let Err(why) = update.await {
            self.worker.warn(format!("cannot update the history of the metadata: {why}"));
        }
        true
    }
}

/// Runs `step` promptly after an idle time, and at most once per `pause` while it finds work.
async fn repeat<F: Future<Output = bool>>(pause: Duration, step: impl Fn() -> F) {
    loop {
        sleep(if step().await { pause } else { POLL_INTERVAL }).await;
    }
}
