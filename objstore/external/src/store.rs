//! The store as the rest of the process sees it. Calls from any thread run their requests on the store's runtime.

use crate::bucket::{Bucket, Failure, PutMode};
use crate::connect::Connection;
use crate::format::{Decoder, Format};
use crate::identity::{self, MARKER_BYTES_MAX, Marker};
use crate::retry::{Health, UNAVAILABLE};
use crate::uploads::Uploads;
use crate::{Config, Metrics, Outage, Refusal, history, recovery};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_client::disk_cache::Ciphers;
use holdfast_objstore_client::external::{Contents, External, Listing, Locator, ObjectId};
use holdfast_objstore_client::{Error, Result, StripeWrite};
use holdfast_objstore_proto::{StripeId, StripeMeta};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

const THREADS_MAX: usize = 8;
/// Each read in progress holds a connection.
const READS_MAX: usize = 128;
/// `status` waits this long for its probe.
const PROBE_WAIT: Duration = Duration::from_secs(1);

pub struct S3Store {
    config: Config,
    requests: Arc<Requests>,
    uploads: Arc<Uploads>,
    used: AtomicU64,
    threads: Threads,
}

struct Requests {
    bucket: Arc<Bucket>,
    format: Format,
    reads: Health,
    lists: Health,
    deletes: Health,
    read_slots: Semaphore,
    probe_slot: Semaphore,
}

/// A runtime that may be dropped inside another one.
struct Threads {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl S3Store {
    /// Connects, and returns the cluster that owns the prefix, or `None` for an empty prefix. Writes nothing. Blocks.
    pub fn open(mut config: Config) -> std::result::Result<(S3Store, Option<u128>), Refusal> {
        let count = std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).clamp(2, THREADS_MAX));
        let runtime = Builder::new_multi_thread().worker_threads(count).thread_name("store").enable_all().build();
        let runtime = runtime.map_err(|e| Refusal::Other(format!("cannot start its threads: {e}")))?;
        let threads = Threads { handle: runtime.handle().clone(), runtime: Some(runtime) };

        let examine = |config: &mut Config| {
            let bucket = Bucket::new(threads.handle.block_on(Connection::new(config)), config.location.clone());
            threads.handle.block_on(identity::read(&bucket)).map(|marker| (Arc::new(bucket), marker))
        };
        let (bucket, marker) = match examine(&mut config) {
            Err(Refusal::Region(region)) => {
                config.region = Some(region);
                examine(&mut config)?
            }
            result => result?,
        };

        let (format, owner) = (identity::format(marker.as_ref(), &config)?, marker.map(|marker| marker.cluster));

        let health = |kind| Health::new(kind, config.timeout, bucket.metrics.failures.clone(), bucket.connection.clone());
        let uploads = Arc::new(Uploads::new(
            bucket.clone(),
            format.clone(),
            health("uploads"),
            Budget::new(config.upload_bytes),
            threads.handle.clone(),
        ));
        let [reads, lists, deletes] = ["reads", "listings", "deletes"].map(health);
        let requests =
            Requests { bucket, format, reads, lists, deletes, read_slots: Semaphore::new(READS_MAX), probe_slot: Semaphore::new(1) };
        Ok((S3Store { config, requests: Arc::new(requests), uploads, used: AtomicU64::new(0), threads }, owner))
    }

    /// Marks an empty prefix as `cluster`'s, and returns the owner afterwards. Blocks.
    pub fn claim(&self, cluster: u128) -> std::result::Result<Option<u128>, Refusal> {
        let Requests { bucket, format, .. } = &*self.requests;
        let found =
            self.threads.handle.block_on(identity::write(bucket, &Marker::new(cluster, format, &self.config), PutMode::IfAbsent))?;
        match found {
            Some(found) if found.cluster == cluster && identity::format(Some(&found), &self.config)? != *format => {
                Err(Refusal::Other("another process has just given it another data key".into()))
            }
            found => Ok(found.map(|marker| marker.cluster)),
        }
    }

    /// A valid marker for the current key file, if the store is encrypted.
    pub fn encrypted_marker(&self, cluster: u128) -> Option<Bytes> {
        let format = &self.requests.format;
        format.is_encrypted().then(|| Marker::new(cluster, format, &self.config).encode())
    }

    /// If only the old key opens the marker, wraps the data key with the new one. Returns whether it did. Blocks.
    pub fn change_key(&self) -> std::result::Result<bool, Refusal> {
        let Requests { bucket, format, .. } = &*self.requests;
        let (Some(key), Some(_)) = (&self.config.wrapping_key, &self.config.old_wrapping_key) else { return Ok(false) };
        let changed = || Refusal::Other("its marker changed during startup".into());
        let found = self.threads.handle.block_on(identity::read(bucket))?.ok_or_else(changed)?;
        if identity::format(Some(&found), &self.config)? != *format {
            return Err(changed());
        }
        if found.wrapped_key.is_some_and(|wrapped| key.open(&wrapped, found.cluster).is_some()) {
            return Ok(false);
        }
        let marker = Marker::new(found.cluster, format, &self.config);
        let stored = self.threads.handle.block_on(identity::write(bucket, &marker, PutMode::Always))?;
        if stored == Some(marker) { Ok(true) } else { Err(changed()) }
    }

    /// The stored marker of `cluster`, if its data key is now wrapped with a key that this process lacks.
    pub async fn marker_for_other_key(&self, cluster: u128) -> std::result::Result<Option<Bytes>, String> {
        let Some(key) = &self.config.wrapping_key else { return Ok(None) };
        let bucket = self.requests.bucket.clone();
        let found = self.run_briefly(async move { identity::read(&bucket).await }).await?;
        let is_closed = |marker: &Marker| marker.wrapped_key.as_ref().is_some_and(|wrapped| key.open(wrapped, cluster).is_none());
        Ok(found.filter(|marker| marker.cluster == cluster && is_closed(marker)).map(|marker| marker.encode()))
    }

    /// What a disk cache encrypts its blocks with, if the store is encrypted.
    pub fn cache_ciphers(&self) -> Option<Ciphers> {
        let Format::Encrypted(key) = self.requests.format.clone() else { return None };
        Some(Arc::new(move |stripe| Box::new(key.cache_cipher(stripe))))
    }

    /// The settings in effect.
    pub fn config(&self) -> &Config {
        &self.config
    }

    pub fn metrics(&self) -> &Metrics {
        &self.requests.bucket.metrics
    }

    pub fn buffered_bytes(&self) -> u64 {
        self.uploads.budget.bytes_used()
    }

    /// The oldest current outage. An idle store sends no requests, so this reads the marker first.
    pub async fn probe(&self) -> Option<Outage> {
        let requests = self.requests.clone();
        let probe = self.threads.handle.spawn(async move {
            let Ok(_slot) = requests.probe_slot.try_acquire() else { return };
            let key = requests.bucket.location.marker();
            requests.reads.probe(|progress| requests.bucket.get_start(&key, MARKER_BYTES_MAX, progress)).await;
        });
        let _ = tokio::time::timeout(PROBE_WAIT, probe).await;
        self.outage()
    }

    /// The oldest outage that a recent request has met.
    pub fn outage(&self) -> Option<Outage> {
        let Requests { reads, lists, deletes, .. } = &*self.requests;
        [&self.uploads.health, reads, lists, deletes].into_iter().filter_map(Health::outage).min_by_key(|outage| outage.since)
    }

    async fn run_briefly<T: Send + 'static>(
        &self,
        work: impl Future<Output = std::result::Result<T, Refusal>> + Send + 'static,
    ) -> std::result::Result<T, String> {
        let result = self.run(async { Ok(work.await) }).await.map_err(|e| e.to_string())?;
        result.map_err(|why| format!("cannot use the store {self:?}: {why}"))
    }

    /// Dropping the result cancels the work.
    fn run<T: Send + 'static>(&self, work: impl Future<Output = Result<T>> + Send + 'static) -> BoxFuture<'static, Result<T>> {
        let mut task = JoinSet::new();
        task.spawn_on(work, &self.threads.handle);
        Box::pin(async move { task.join_next().await.and_then(|joined| joined.ok()).unwrap_or(Err(UNAVAILABLE)) })
    }
}

/// The objects of [`recovery`]. During an outage these calls wait up to the store's timeout.
impl S3Store {
    pub async fn put_recovery_object(&self, name: String, bytes: Vec<u8>) -> std::result::Result<(), String> {
        let (requests, uploads) = (self.requests.clone(), self.uploads.clone());
        let put = self.run(async move {
            let Requests { bucket, format, .. } = &*requests;
            let (key, bytes) = (recovery::key(&bucket.location, &name), Bytes::from(recovery::seal(format, &name, bytes)));
            uploads.health.call(bytes.len() as u64, |progress| bucket.put(&key, vec![bytes.clone()], PutMode::Always, progress)).await
        });
        put.await.map_err(|error| self.explain(error))
    }

    pub async fn recovery_object(&self, name: String) -> std::result::Result<Vec<u8>, String> {
        let requests = self.requests.clone();
        let get = self.run(async move {
            let Requests { bucket, format, reads, .. } = &*requests;
            let key = recovery::key(&bucket.location, &name);
            // The second request tells damage in transit from a damaged object.
            for _ in 0..2 {
                let sealed = reads.call(0, |progress| bucket.get_start(&key, recovery::BYTES_MAX, progress)).await?;
                if let Some(bytes) = sealed.and_then(|sealed| recovery::open(format, &name, sealed)) {
                    return Ok(Ok(bytes));
                }
            }
            Ok(Err(format!("the object {key} is missing or damaged")))
        });
        get.await.map_err(|error| self.explain(error))?
    }

    pub async fn recovery_objects(&self) -> std::result::Result<Vec<String>, String> {
        let requests = self.requests.clone();
        let list = self.run(async move {
            let Requests { bucket, lists, .. } = &*requests;
            let (prefix, mut names, mut token) = (recovery::key(&bucket.location, ""), Vec::new(), None::<String>);
            loop {
                let (keys, next) = lists.call(0, |progress| bucket.list(&prefix, None, token.clone(), progress)).await?;
                names.extend(keys.iter().filter_map(|key| key.strip_prefix(&prefix)).map(String::from));
                token = next;
                if token.is_none() {
                    return Ok(names);
                }
            }
        });
        list.await.map_err(|error| self.explain(error))
    }

    /// Gives up after a few seconds, because nothing waits for it.
    pub async fn delete_recovery_object(&self, name: String) -> std::result::Result<(), String> {
        let (bucket, key) = (self.requests.bucket.clone(), recovery::key(&self.config.location, &name));
        self.run_briefly(async move { identity::brief(&bucket, |progress| bucket.delete(&key, progress)).await }).await
    }

    fn explain(&self, error: Error) -> String {
        self.outage().map_or_else(|| error.to_string(), |outage| outage.why)
    }
}

impl Requests {
    async fn read(self: Arc<Self>, stripe: Arc<StripeMeta>, range: Range<u32>) -> Result<Vec<Bytes>> {
        let _slot = self.read_slots.acquire().await;
        let (bucket, key) = (&self.bucket, &self.bucket.location.key(Locator::of(&stripe).object));
        let request = |progress| {
            let mut decoder = Decoder::new(&self.format, &stripe, range.clone());
            async move {
                let exists = bucket.get(key, decoder.object_range(), progress, |chunk| decoder.push(chunk)).await?;
                Ok(exists.then_some(decoder))
            }
        };
        // The second request tells damage in transit from a damaged object.
        for _ in 0..2 {
            if let Some(data) = self.reads.call(range.len() as u64, &request).await?.ok_or(Error::Gone { stripe: stripe.id })?.finish() {
                return Ok(vec![data]);
            }
        }
        Err(damaged(stripe.id, key))
    }

    async fn contents(self: Arc<Self>, object: ObjectId) -> Result<Contents> {
        let key = self.bucket.location.key(object);
        let get = |progress| self.unless_refused(object, &key, self.bucket.get_start(&key, self.format.header_bytes(), progress));
        let header = self.reads.call(0, get).await??;
        self.format.decode_header(object, &header.ok_or(Error::Gone { stripe: object.first })?).ok_or_else(|| damaged(object.first, &key))
    }

    async fn list(self: Arc<Self>, from: StripeId, token: Option<String>) -> Result<Listing> {
        let (location, prefix) = (&self.bucket.location, self.bucket.location.data());
        let (keys, next) =
            self.lists.call(0, |progress| self.bucket.list(&prefix, Some(location.before(from)), token.clone(), progress)).await?;
        Ok(Listing { objects: keys.iter().filter_map(|key| location.parse_key(key)).filter(|object| object.first >= from).collect(), next })
    }

    async fn delete(self: Arc<Self>, object: ObjectId) -> Result<()> {
        let key = self.bucket.location.key(object);
        self.deletes.call(0, |progress| self.unless_refused(object, &key, self.bucket.delete(&key, progress))).await?
    }

    /// Ends the retries when a working store refuses one object. That is no outage, and the collector returns to the object later.
    async fn unless_refused<T>(
        &self,
        object: ObjectId,
        key: &str,
        request: impl Future<Output = std::result::Result<T, Failure>>,
    ) -> std::result::Result<Result<T>, Failure> {
        match request.await {
            Err(failure) if failure.is_about_object => {
                self.bucket.metrics.failures.inc();
                self.bucket.connection.recover(&failure);
                Ok(Err(Error::Lost { stripe: object.first, why: format!("the store refuses a request for {key}: {failure}") }))
            }
            result => result.map(Ok),
        }
    }
}

fn damaged(stripe: StripeId, key: &str) -> Error {
    Error::Lost { stripe, why: format!("checksum mismatch in the object {key}") }
}

impl External for S3Store {
    fn write(&self, write: StripeWrite) -> BoxFuture<'_, Result<Arc<StripeMeta>>> {
        Box::pin(self.uploads.write(write))
    }

    fn flush<'a>(&'a self, stripes: &'a [Arc<StripeMeta>]) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.uploads.flush(stripes))
    }

    fn read<'a>(&'a self, stripe: &'a Arc<StripeMeta>, range: Range<u32>) -> BoxFuture<'a, Result<Vec<Bytes>>> {
        match self.uploads.read(stripe, range.clone()) {
            Some(data) => Box::pin(std::future::ready(Ok(data))),
            None => self.run(self.requests.clone().read(stripe.clone(), range)),
        }
    }

    fn contents(&self, object: ObjectId) -> BoxFuture<'_, Result<Contents>> {
        self.run(self.requests.clone().contents(object))
    }

    fn list(&self, from: StripeId, next: Option<String>) -> BoxFuture<'_, Result<Listing>> {
        self.run(self.requests.clone().list(from, next))
    }

    fn delete(&self, object: ObjectId) -> BoxFuture<'_, Result<()>> {
        self.run(self.requests.clone().delete(object))
    }

    fn history(&self) -> BoxFuture<'_, std::result::Result<Option<Vec<u8>>, String>> {
        let bucket = self.requests.bucket.clone();
        Box::pin(self.run_briefly(async move { history::read(&bucket).await }))
    }

    fn store_history(&self, history: Bytes) -> BoxFuture<'_, std::result::Result<(), String>> {
        let bucket = self.requests.bucket.clone();
        Box::pin(self.run_briefly(async move { history::write(&bucket, history).await }))
    }

    fn used(&self) -> &AtomicU64 {
        &self.used
    }
}

impl fmt::Debug for S3Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.config.location)
    }
}
