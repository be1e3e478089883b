//! The link between the sites. It passes each request of a replica to the source's leader, and notes what each new point must have.

use super::model::{Doubts, Place, Session, Tree, site_of};
use super::run::Run;
use crate::multinode::World;
use bytes::Bytes;
use futures::StreamExt;
use futures::channel::{mpsc, oneshot};
use holdfast_meta_server::{Service, Source};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::access::CopiedKeys;
use holdfast_objstore_proto::replication::{PointId, ReplicaConfig};
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const LATENCY: Duration = Duration::from_millis(40);
/// A source that has lost its power never answers.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

type Call = (Place, Vec<u8>, oneshot::Sender<Result<Bytes, String>>);

pub struct Sources {
    sender: mpsc::UnboundedSender<Call>,
    calls: RefCell<Option<mpsc::UnboundedReceiver<Call>>>,
    points: Arc<AtomicU64>,
    /// The number of calls that have failed.
    pub failures: Cell<u64>,
}

#[derive(Clone)]
struct Link {
    sender: mpsc::UnboundedSender<Call>,
    source: Place,
    points: Arc<AtomicU64>,
}

impl Default for Sources {
    fn default() -> Sources {
        let (sender, calls) = mpsc::unbounded();
        Sources { sender, calls: Some(calls).into(), points: Arc::default(), failures: Cell::default() }
    }
}

impl Sources {
    pub fn link(&self) -> Arc<dyn holdfast_meta_server::Sources> {
        Arc::new(Link { sender: self.sender.clone(), source: 0, points: self.points.clone() })
    }
}

impl holdfast_meta_server::Sources for Link {
    /// The source's place stands where its name would.
    fn connect<'a>(&'a self, config: &'a ReplicaConfig) -> BoxFuture<'a, Result<Arc<dyn Source>, String>> {
        let source = config.source_bucket.parse().map_err(|_| "no such source".to_string());
        Box::pin(async move { Ok(Arc::new(Link { source: source?, ..self.clone() }) as Arc<dyn Source>) })
    }

    fn new_point(&self) -> PointId {
        // A replica combines the halves of two ids, so each half is unique.
        let number = 2 * self.points.fetch_add(1, Ordering::Relaxed);
        PointId(number + 1, number + 2)
    }
}

impl Source for Link {
    fn call(&self, request: Vec<u8>) -> BoxFuture<'_, Result<Bytes, String>> {
        let (reply, replied) = oneshot::channel();
        let _ = self.sender.unbounded_send((self.source, request, reply));
        Box::pin(async { replied.await.unwrap_or_else(|_| Err("the run is over".into())) })
    }

    fn keys(&self, _: Option<CopiedKeys>) -> BoxFuture<'_, Result<Option<CopiedKeys>, String>> {
        Box::pin(async { Ok(Some(CopiedKeys::default())) })
    }
}

fn points(service: &Service, bucket: &Bytes) -> Vec<PointId> {
    let newest = |id| service.read(|kv| holdfast_meta_core::replication::newest_points(kv, id, 8));
    service.bucket(bucket).and_then(|bucket| newest(bucket.id)).unwrap_or_default().into_iter().map(|point| point.id).collect()
}

impl Run {
    /// Never returns.
    pub async fn serve_replicas(&self) {
        let calls = self.sources.calls.take().expect("it is called once");
        let serve = async |(source, request, reply): Call| {
            sleep(LATENCY).await;
            let answer = timeout(CALL_TIMEOUT, self.serve_replica(source, &request)).await.unwrap_or_else(|_| Err("no answer".into()));
            self.sources.failures.set(self.sources.failures.get() + u64::from(answer.is_err()));
            let _ = reply.send(answer);
        };
        calls.for_each_concurrent(None, serve).await;
    }

    async fn serve_replica(&self, source: Place, request: &[u8]) -> Result<Bytes, String> {
        let (site, name) = (self.site(site_of(source)), self.bucket_name(source).ok_or("there is no such bucket")?);
        let service = site.background().ok_or("the source has no leader")?.service.clone();
        let bucket = service.bucket(&name).map_err(|e| e.to_string())?;
        let (before, since) = (points(&service, &name), self.model.borrow_mut().tick());
        let is_steady = || self.gates[source].try_read().is_ok() && self.primary_name(source).is_some();
        let was_steady = is_steady();
        // A lingering session may be evicted while the point is taken.
        let absent = || service.status().sessions.into_iter().filter(|s| s.is_lingering || s.is_over).map(|session| session.id);
        let mut passed = Vec::from_iter(absent());

        let reply = service.serve_replica(World::CLIENT_TOKEN.0, &bucket, request).await;
        site.background().filter(|now| Arc::ptr_eq(&now.service, &service)).ok_or("the source has stopped")?;
        passed.extend(absent());

        for id in points(&service, &name).into_iter().filter(|id| !before.contains(id)) {
            let is_known = was_steady && is_steady();
            self.with(|model, doubts| {
                // A point has the committed state of a lingering mount, without its unsynced changes.
                let is_passed = |session: &Session| session.site == site_of(source) && passed.contains(&session.id);
                let authors = model.sessions.iter().enumerate().filter(|(_, session)| is_passed(session)).map(|(author, _)| author);
                let doubts = Doubts { lost: doubts.lost.iter().copied().chain(authors).collect(), now_ns: doubts.now_ns };

                let tree = if is_known { model.tree(source).frozen(since, &doubts) } else { Tree::unknown() };
                model.freezes += 1;
                model.points.entry((id.0, id.1)).or_insert(tree);
            });
        }
        reply.map(Bytes::from).map_err(|e| e.to_string())
    }
}
