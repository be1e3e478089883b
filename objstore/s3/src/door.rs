//! What all operations share: the session with the metadata service, the object cluster, budgets.

use crate::access::Caller;
use crate::access::rules::RulesCache;
use crate::error::meta as meta_error;
use crate::etag::Hashers;
use crate::events::readers::Readers;
use crate::metrics::Metrics;
use crate::operator::OperatorSettings;
use crate::service::Operations;
use crate::transfers::Transfers;
use bytes::Bytes;
use holdfast_meta_client::ids::IdPool;
use holdfast_meta_client::{Meta, MetaError, MetaResult, MetaService, Recall, SessionEvents};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::level::CurrentLevel;
use holdfast_objstore_client::Objects;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::caller::Actors;
use holdfast_objstore_proto::meta::{Bucket, Command, Owner, QuotaChange, Reply};
use parking_lot::Mutex;
use s3s::{S3, S3Request, S3Result};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

#[derive(Debug, Clone)]
pub struct Config {
    /// The region that bucket locations name.
    pub region: String,
    /// Code of buckets made over S3.
    pub code: Code,
    /// Owner of files that PUTs make.
    pub owner: Owner,
    /// Open connections, at most.
    pub connections_max: usize,
    /// How long a write waits while too few OSDs are in service for any code.
    pub unavailable_wait: Duration,
    /// Every part of an upload but the last has at least this many bytes.
    pub part_bytes_min: u64,
    pub level: CurrentLevel,
}

/// The S3 door of one cluster. Cheap to clone.
#[derive(Clone)]
pub struct Door(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    service: Arc<dyn MetaService>,
    session: Mutex<Arc<Session>>,
    pub objects: Arc<dyn Objects>,
    pub budget: Budget,
    pub transfers: Transfers,
    pub rules: RulesCache,
    pub readers: Readers,
    pub hashers: OnceLock<Hashers>,
    pub config: Config,
    pub default_code: OnceLock<Box<dyn Fn() -> Code + Send + Sync>>,
    pub operator: OnceLock<Arc<dyn OperatorSettings>>,
    pub on_expiry: OnceLock<Box<dyn Fn(Result<usize, String>) + Send + Sync>>,
    pub metrics: Metrics,
    /// The door is on its way out: nobody waits any more for what may not come.
    pub closing: AtomicBool,
}

/// A session with the metadata service and the ids it was granted.
pub(crate) struct Session {
    pub meta: Arc<dyn Meta>,
    pub ids: IdPool,
    over: Arc<AtomicBool>,
    /// See [`Inner::announce_user`].
    has_announced_user: AtomicBool,
}

struct Events(Arc<AtomicBool>, Metrics);

impl SessionEvents for Events {
    fn recall(&self, _: Recall) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(())) // a gateway is granted nothing
    }
    fn evicted(&self) {
        self.0.store(true, Ordering::Release);
    }
    fn traffic(&self) -> holdfast_meta_client::Traffic {
        holdfast_meta_client::Traffic { read: self.1.bytes_out.get(), written: self.1.bytes_in.get() }
    }
    fn loads(&self) -> holdfast_meta_client::Loads {
        self.1.callers.totals()
    }
}

/// A request with full access and without headers, for [`Door::operations`].
pub fn request<T>(input: T) -> S3Request<T> {
    let mut extensions = hyper::http::Extensions::new();
    extensions.insert(Caller::root(String::new(), String::new()));
    S3Request {
        input,
        method: hyper::Method::PUT,
        uri: Default::default(),
        headers: Default::default(),
        extensions,
        credentials: None,
        region: None,
        service: None,
        trailing_headers: None,
    }
}

async fn connect(service: &dyn MetaService, objects: &dyn Objects, metrics: &Metrics) -> MetaResult<Arc<Session>> {
    let over = Arc::new(AtomicBool::new(false));
    let meta = service.connect("s3", false, Arc::new(Events(over.clone(), metrics.clone()))).await?;
    objects.admission().add_session(meta.session().0, meta.space_lease());
    Ok(Arc::new(Session { ids: IdPool::new(meta.clone()), meta, over, has_announced_user: AtomicBool::new(false) }))
}

impl Door {
    /// `budget` bounds the bytes of all bodies in flight.
    pub async fn open(
        service: Arc<dyn MetaService>,
        objects: Arc<dyn Objects>,
        budget: Budget,
        config: Config,
        metrics: Metrics,
    ) -> MetaResult<Door> {
        let session = Mutex::new(connect(&*service, &*objects, &metrics).await?);
        let transfers = Transfers::new(budget.clone());
        Ok(Door(Arc::new(Inner {
            service,
            session,
            objects,
            budget,
            transfers,
            rules: RulesCache::default(),
            readers: Readers::default(),
            hashers: OnceLock::new(),
            config,
            default_code: OnceLock::new(),
            operator: OnceLock::new(),
            on_expiry: OnceLock::new(),
            metrics,
            closing: AtomicBool::new(false),
        })))
    }

    /// Takes the code of new buckets from `current` instead of [`Config::code`]. Only the first call has an effect.
    pub fn track_default_code(&self, current: impl Fn() -> Code + Send + Sync + 'static) {
        self.0.default_code.get_or_init(|| Box::new(current));
    }

    /// Without this call, new buckets are flat. Only the first call has an effect.
    pub fn track_operator_settings(&self, settings: Arc<dyn OperatorSettings>) {
        self.0.operator.get_or_init(|| settings);
    }

    /// Reports how many expired uploads each sweep aborted, or why it failed. Only the first call has an effect.
    pub fn report_expiry(&self, report: impl Fn(Result<usize, String>) + Send + Sync + 'static) {
        self.0.on_expiry.get_or_init(|| Box::new(report));
    }

    /// Moves the MD5 of large uploads off the connections' threads. The simulation, which has one thread, does not call this.
    pub fn start_hashing_threads(&self, cores: usize) -> std::io::Result<()> {
        let hashers = Hashers::start(cores)?;
        self.0.hashers.get_or_init(|| hashers);
        Ok(())
    }

    /// The operations behind HTTP. They trust the `Caller` in a request's extensions.
    pub fn operations(&self) -> impl S3 + use<> {
        Operations(self.0.clone())
    }

    /// Ends the session in order. Call when no request is in flight.
    pub async fn close(&self) {
        let session = self.0.session.lock().clone();
        session.meta.close_session().await;
    }
}

impl Inner {
    /// The session, a new one after an eviction.
    pub async fn session(&self) -> S3Result<Arc<Session>> {
        let now = self.session.lock().clone();
        // After a pause or a partition, learn of an eviction before the request depends on the session.
        match now.meta.lease_renewed().await {
            Ok(()) | Err(MetaError::Evicted) => {}
            Err(e) => return Err(meta_error(e)),
        }
        if !now.over.load(Ordering::Acquire) {
            return Ok(now);
        }
        let fresh = connect(&*self.service, &*self.objects, &self.metrics).await.map_err(meta_error)?;
        let mut held = self.session.lock();
        if held.over.load(Ordering::Acquire) {
            *held = fresh.clone();
            return Ok(fresh);
        }
        let kept = held.clone();
        drop(held);
        tokio::spawn(async move { fresh.meta.close_session().await });
        Ok(kept)
    }

    pub async fn bucket(&self, session: &Session, name: &str) -> S3Result<Bucket> {
        session.meta.bucket(Bytes::copy_from_slice(name.as_bytes())).await.map_err(meta_error)
    }

    /// Exempts the gateway's own user from the default limit. After a failure, the next write tries again.
    pub async fn announce_user(&self, session: &Session) {
        let uid = self.config.owner.uid;
        if uid != 0 && !session.has_announced_user.load(Ordering::Acquire) {
            let noted = session.meta.submit(Command::Quota(QuotaChange::NoteGatewayUser { uid })).await;
            session.has_announced_user.fetch_or(noted.is_ok(), Ordering::AcqRel);
        }
    }

    /// Runs a command, counted as a commit.
    pub async fn commit(&self, session: &Session, command: Command) -> MetaResult<Reply> {
        self.commit_for(None, session, command).await
    }

    /// The same for a change of an object, whose event and version name the caller.
    pub async fn commit_for(&self, caller: Option<&Caller>, session: &Session, command: Command) -> MetaResult<Reply> {
        if command.may_exceed_quota() {
            self.announce_user(session).await;
        }

        self.metrics.commits.inc();
        let reply = session.meta.submit_for(command, Actors::of(caller.map(Caller::actor))).await;
        if matches!(reply, Err(MetaError::Evicted)) {
            session.over.store(true, Ordering::Release);
        }
        reply
    }
}
