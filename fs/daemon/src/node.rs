//! The services that run on the local storage: the metadata, the object client and the background work.
//!
//! Startup chooses the [`Mode`] once: a single process (`single`) or a member of a networked cluster (`member`).

mod bucket_group;
mod bucket_rules;
pub(crate) mod buckets;
mod busiest;
pub mod call;
mod classes;
mod compression;
pub(crate) mod data;
pub(crate) mod debt;
mod directories;
mod disks;
mod events;
pub(crate) mod failover;
pub mod forward;
pub mod hardware;
pub(crate) mod health;
mod hold_guard;
pub(crate) mod images;
mod info;
pub(crate) mod join;
pub mod keys;
mod limits;
pub mod member;
pub(crate) mod osds;
mod owner_names;
mod owner_quotas;
mod protection;
pub mod quota;
pub(crate) mod rates;
mod repacking;
pub(crate) mod replicas;
pub(crate) mod s3_settings;
mod sessions;
pub(crate) mod setting;
pub(crate) mod single;
mod sizes;
pub(crate) mod status;
pub(crate) mod topology;
pub mod transfer;
pub(crate) mod unmounted;
mod upkeep;
mod versions;
pub(crate) mod webhooks;

use crate::api;
use crate::sign_in::SignIn;
use crate::storage::Storage;
use crate::storage::osds::{OsdAuthority, OsdManager, OsdSet};
use crate::storage::sealing::SealingKeys;
use anyhow::{Context, anyhow};
use holdfast_fs_node::Background;
use holdfast_fs_node::osds::{growth, offline};
use holdfast_meta_client::{MetaError, MetaService, NoEvents};
use holdfast_meta_server::Service;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::{BoxFuture, real};
use holdfast_objstore_client::Cluster;
use holdfast_objstore_host::opening::Late;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::meta::Command;
use images::Images;
pub use join::{PIPED_TOKEN, read_any_token};
use member::Member;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
pub use repacking::Repacking;
use status::Reporter;
pub use status::causes::{Audience, causes};
pub use status::document::{Osd, RawSpace, Session, Status};
use std::sync::{Arc, OnceLock};
use tokio::runtime::Handle;

/// What differs between a single process and a member.
pub(crate) trait Mode: OsdAuthority + Reporter {
    fn objects(&self) -> Arc<Cluster>;
    /// The metadata as the frontends reach it.
    fn meta(&self) -> Arc<dyn MetaService>;
    /// The code of new buckets.
    fn code(&self) -> Code;
    /// The code of new buckets and the number of OSDs, both up to date.
    fn current_layout(&self) -> BoxFuture<'_, Result<(Code, usize), api::Error>>;
    /// The services that run only in a single process or on the leader.
    fn leading(&self) -> Result<Arc<Background>, api::Error>;
    /// Raises the cluster to the newest level and returns the previous level. Call it on the data thread.
    fn upgrade<'a>(&'a self, osds: &'a Arc<OsdSet>) -> BoxFuture<'a, anyhow::Result<FormatLevel>>;
    /// Why the process needs a restart, if it does.
    fn failure(&self) -> Option<String>;
    /// For the features that only a networked cluster has.
    fn member(&self) -> Option<&Member>;
    /// Who decides about offline disks, and keeps the disk records.
    fn cluster(&self) -> offline::Cluster<'_>;

    fn pool(&self) -> growth::Pool {
        let (sites, _) = self.sites();
        growth::Pool { default: self.code(), osds: sites.len(), sites }
    }
    /// Adjusts the codes that nobody chose. In a networked cluster, the leader's manager does that.
    fn follow_disks<'a>(&'a self, _: &'a OsdManager) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async { Ok(()) })
    }

    /// Called once, before any request.
    fn start(&self, node: &Arc<LocalNode>);
    /// The mode's work on the data thread. It is dropped before [`Mode::stop`].
    fn run<'a>(&'a self, osds: &'a OsdManager) -> BoxFuture<'a, ()>;
    /// Stops the background work and closes the metadata.
    fn stop(&self) -> BoxFuture<'_, anyhow::Result<()>>;
}

/// What other threads may use while the data thread runs.
pub(crate) struct LocalNode {
    pub storage: Storage,
    pub mode: Arc<dyn Mode>,
    pub registry: Mutex<Registry>,
    /// The data thread's runtime.
    pub data: Handle,
    /// How the data thread makes concurrent disk calls.
    io_engine: &'static str,
    osds: Arc<OsdManager>,
    pub images: Arc<Images>,
    pub rates: rates::History,
    pub root: keys::root::Root,
    pub withheld_keys: keys::withheld::WithheldKeys,
    rotated: Option<status::rotation::Rotated>,
    /// Set on a node with a gateway. It holds `None` without `--oidc-file`.
    pub sign_in: OnceLock<Option<Arc<SignIn>>>,
    /// Once the metadata's state has failed: what is to be done.
    way_out: OnceLock<String>,
}

impl LocalNode {
    /// Starts the background work on the calling data thread.
    pub fn start(
        storage: Storage,
        mode: Arc<dyn Mode>,
        late: Late,
        mut registry: Registry,
        sealing: Option<SealingKeys>,
    ) -> Arc<LocalNode> {
        mode.objects().metrics().register(registry.sub_registry_with_prefix("holdfast"));
        storage.store.iter().for_each(|store| store.metrics().register(registry.sub_registry_with_prefix("holdfast")));
        if let Some(service) = mode.metadata() {
            service.metrics().register(registry.sub_registry_with_prefix("holdfast_meta"));
        }

        let osds = OsdManager::new(&storage.layout, storage.osds.clone(), storage.roots.clone(), mode.clone());
        let (registry, data, io_engine) = (Mutex::new(registry), Handle::current(), real::runtime::io_engine());
        let (images, rates, sign_in, way_out) = Default::default();
        let node = Arc::new(LocalNode {
            storage,
            mode,
            registry,
            data,
            io_engine,
            osds,
            images,
            rates,
            root: Default::default(),
            withheld_keys: Default::default(),
            rotated: status::rotation::Rotated::of(sealing),
            sign_in,
            way_out,
        });

        node.mode.start(&node);
        node.osds.start(late);
        node
    }

    /// Closes the metadata, then the OSDs. Every step runs even if an earlier one failed.
    async fn close(&self) -> anyhow::Result<()> {
        disks::store_errors(self).await;
        let closed = self.mode.stop().await;
        // The damage may have been found only now.
        upkeep::look_at_state(self);
        let trouble = self.storage.osds.close(self.mode.log_reached()).await.into_iter().map(|why| Err(anyhow!(why)));
        crate::all_of([closed.context("closing the metadata")].into_iter().chain(trouble))
    }

    /// Runs one command for an administrator, in a session of its own, on the data thread.
    pub async fn run(&self, command: Command) -> Result<(), MetaError> {
        let service = self.mode.meta();
        let ran = self.data.spawn(async move {
            let meta = service.connect("admin", false, Arc::new(NoEvents)).await?;
            let reply = meta.submit(command).await;
            meta.close_session().await;
            reply.map(drop)
        });
        ran.await.unwrap_or_else(|e| Err(MetaError::Failed(format!("the data thread ended: {e}"))))
    }

    /// Runs `work` with the leading metadata service, on the data thread. It goes on if the caller is dropped.
    pub async fn with_service<Work>(&self, work: impl FnOnce(Arc<Service>) -> Work) -> Result<Work::Output, api::Error>
    where
        Work: Future<Output: Send + 'static> + Send + 'static,
    {
        // The box spares each caller its own copy of the runtime's task code.
        let work: holdfast_objstore_base::BoxFuture<'static, Work::Output> = Box::pin(work(self.mode.leading()?.service.clone()));
        Ok(self.data.spawn(work).await?)
    }

    /// The rules of `--oidc-file`.
    pub fn roles(&self) -> Option<&Arc<SignIn>> {
        self.sign_in.get()?.as_ref()
    }

    /// For the calls that only a networked cluster has.
    pub fn member(&self) -> Result<&Member, &'static str> {
        self.mode
            .member()
            .ok_or("this cluster is a standalone process; restart it with --listen ADDRESS:PORT to make it a networked cluster")
    }
}

/// A name that S3 clients can say too.
pub(crate) fn check_name(name: &str) -> Result<(), api::Error> {
    let edge = |b: Option<u8>| b.is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
    let inner = name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'.' || b == b'-');
    let bytes = name.as_bytes();
    if (3..=63).contains(&name.len()) && inner && edge(bytes.first().copied()) && edge(bytes.last().copied()) && !name.contains("..") {
        return Ok(());
    }
    Err(api::Kind::Invalid.because(format!(
        "'{name}' is not a valid bucket name: use 3 to 63 lower-case letters, digits, dots and hyphens, with a letter or digit at \
         both ends"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_names_are_those_that_s3_takes() {
        assert!(["abc", "a.b-c", "0xyz"].iter().all(|n| check_name(n).is_ok()));
        assert!(["ab", "Abc", "-abc", "abc.", "a..b", "a_b", "a/b", &"x".repeat(64)].iter().all(|n| check_name(n).is_err()));
    }
}
