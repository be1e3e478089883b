//! `--store`: the checks at startup, the settings that suit a distant store, and its part of `status`.

use crate::settings::{Limits, Options, Shares, StoreOptions};
use anyhow::{Context, anyhow, bail, ensure};
use holdfast_fs_node::{Condition, Verdict};
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_external::{Config, KeySource, Keys, Location, Refusal, S3Store, WrappingKey};
use holdfast_objstore_host::credentials;
use holdfast_objstore_host::layout::Layout;
use holdfast_objstore_proto::Code;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Enough for 64 parallel transfers of full objects.
const WINDOW_BYTES_MAX: u64 = 256 << 20;
const CREDENTIALS_BYTES_MAX: u64 = 1 << 20;
const KEY_FILE_BYTES_MAX: u64 = 4096;

/// What a node tells a mount about the store. Credentials are never passed on.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Address {
    location: String,
    endpoint: Option<String>,
    region: Option<String>,
}

impl Address {
    pub fn of(store: &S3Store) -> Address {
        let Config { location, endpoint, region, .. } = store.config();
        Address { location: location.to_string(), endpoint: endpoint.clone(), region: region.clone() }
    }
}

/// A store that has answered.
pub struct Plan {
    pub store: Arc<S3Store>,
    /// The cluster id in the prefix. `None` if the prefix is empty.
    pub owner: Option<u128>,
}

/// Refuses flags that contradict `--store` or lack it.
pub(crate) fn check_flags(args: &Options) -> anyhow::Result<()> {
    if args.store.location.is_none() {
        ensure!(args.store.key_file.is_none() && args.store.old_key_file.is_none(), "key files need --store; use LUKS to encrypt OSDs");
        ensure!(args.store == StoreOptions::default(), "--store-endpoint, --store-credentials and --store-timeout need --store");
        return Ok(());
    }
    let conflicts = [
        ("--osds", args.osds.is_some()),
        ("--code", args.code.is_some_and(|code| code != Code::new(1, 0))),
        ("--capacity", args.capacity.is_some()),
        ("--meta", !args.meta.is_empty()),
        ("a second data directory", args.dirs.len() > 1),
        ("the osd role", args.network.as_ref().and_then(|network| network.roles).is_some_and(|roles| roles.osd)),
    ];
    match conflicts.into_iter().find(|(_, given)| *given) {
        Some((what, _)) => bail!("--store takes the place of OSDs and cannot be used with {what}; nothing was changed"),
        None => Ok(()),
    }
}

impl Plan {
    /// `None` without `--store`. Writes nothing. Blocks.
    pub(crate) fn open(options: &StoreOptions, region: Option<String>, memory: u64, limits: Limits) -> anyhow::Result<Option<Plan>> {
        let Some(location) = options.location.clone() else { return Ok(None) };
        let (endpoint, timeout) = (options.endpoint.clone(), options.timeout.unwrap_or(limits.for_requests()));
        ensure!(options.key_file.is_some() || options.old_key_file.is_none(), "--store-old-key-file needs --store-key-file");
        let wrapping_key = options.key_file.as_deref().map(read_key).transpose()?;
        let old_wrapping_key = options.old_key_file.as_deref().map(read_key).transpose()?;
        // This memory lies outside the `Shares`. A process with OSDs spends it on them.
        let upload_bytes = WINDOW_BYTES_MAX.min(memory / 8);
        let mut config = Config { location, endpoint, region, keys: None, timeout, upload_bytes, wrapping_key, old_wrapping_key };
        if let Some(path) = &options.credentials {
            let (first, region) = read_credentials(path)?;
            credentials::warn_if_shared(path);
            let path = std::path::absolute(path)?;
            let read_again = Arc::new(move || read_credentials(&path).map(|(keys, _)| keys).map_err(|error| format!("{error:#}")));
            (config.keys, config.region) = (Some(KeySource { first, read_again }), region.or(config.region));
        }
        let (store, owner) = S3Store::open(config.clone()).map_err(|why| refusal(&config, why))?;
        Ok(Some(Plan { store: Arc::new(store), owner }))
    }

    /// Refuses a prefix that is not this cluster's. Only a new cluster may start on an empty one.
    pub(crate) fn check(&self, layout: &Layout, joins: bool) -> anyhow::Result<()> {
        match self.owner {
            None if layout.fresh && !joins => Ok(()),
            // The cluster id of a joining node is not known yet.
            Some(_) if layout.fresh && joins => Ok(()),
            Some(owner) if layout.fresh && owner != layout.cluster => bail!(
                "{} belongs to another cluster ({owner:032x}), whose metadata is not in {}; use that cluster's data directory, --join it, \
                 or choose an empty prefix. If it held replicas and is lost, add --recover; nothing was changed",
                name(self.store.config()),
                layout.home().display()
            ),
            _ => self.require(layout.cluster),
        }
    }

    /// Writes the cluster id to an empty prefix. Blocks.
    pub(crate) fn claim(&mut self, cluster: u128) -> anyhow::Result<()> {
        if self.owner.is_none() {
            self.owner = self.store.claim(cluster).map_err(|why| refusal(self.store.config(), why))?;
        }
        self.require(cluster)
    }

    /// Applies `--store-old-key-file`, and saves a copy of an encrypted store's marker. Blocks.
    pub(crate) fn settle_key(&self, layout: &Layout, disk: &dyn Disk) -> anyhow::Result<()> {
        let name = name(self.store.config());
        if self.store.change_key().with_context(|| format!("cannot change the key of {name}; keep both key files and start again"))? {
            tracing::warn!(
                "{name} has the new key; every node and mount needs it at its next startup; back it up, and save store-marker.json again, \
                 because a saved one needs the old key"
            );
        }
        let Some(marker) = self.owner.and_then(|cluster| self.store.encrypted_marker(cluster)) else { return Ok(()) };
        super::marker::save_verified(disk, layout.home(), &marker)
    }

    pub(crate) fn require(&self, cluster: u128) -> anyhow::Result<()> {
        let name = name(self.store.config());
        match self.owner {
            Some(owner) if owner == cluster => Ok(()),
            Some(owner) => bail!("{name} belongs to another cluster ({owner:032x}); nothing was changed"),
            None => bail!("{name} is empty, but should hold this cluster's data; check --store and --store-endpoint; nothing was changed"),
        }
    }
}

/// Opens the store that a node has named to `holdfast mount`. Blocks.
pub(crate) fn open_for_mount(
    mut options: StoreOptions,
    address: Option<Address>,
    cluster: u128,
    memory: u64,
    limits: Limits,
) -> anyhow::Result<Option<Arc<S3Store>>> {
    let Some(Address { location, endpoint, region }) = address else {
        ensure!(options == StoreOptions::default(), "this cluster keeps its data on OSDs; remove the --store flags");
        return Ok(None);
    };
    let location: Location = location.parse().map_err(anyhow::Error::msg)?;
    ensure!(*options.location.get_or_insert(location.clone()) == location, "this cluster was created with --store {location}");
    options.endpoint = options.endpoint.or(endpoint);
    Plan::open(&options, region, memory, limits)?.map(|plan| plan.require(cluster).map(|()| plan.store)).transpose()
}

/// Reads the files that the flags name.
pub(crate) fn check_files(options: &StoreOptions) -> anyhow::Result<()> {
    options.key_file.iter().chain(&options.old_key_file).try_for_each(|path| read_key(path).map(drop))?;
    options.credentials.iter().try_for_each(|path| read_credentials(path).map(drop))
}

/// The error never shows the file's content.
pub(super) fn read_key(path: &Path) -> anyhow::Result<WrappingKey> {
    credentials::warn_if_shared(path);
    read_key_quietly(path)
}

/// Like [`read_key`], without the warning about the file's mode.
pub(super) fn read_key_quietly(path: &Path) -> anyhow::Result<WrappingKey> {
    let (mut bytes, context) = (Vec::new(), || format!("cannot use the key file {}", path.display()));
    std::fs::File::open(path).and_then(|file| file.take(KEY_FILE_BYTES_MAX).read_to_end(&mut bytes)).with_context(context)?;
    WrappingKey::parse(&credentials::decode(&bytes))
        .context("it must hold 64 hex digits, as from `openssl rand -hex 32`")
        .with_context(context)
}

/// The keys and the region.
fn read_credentials(path: &Path) -> anyhow::Result<(Keys, Option<String>)> {
    let (mut bytes, context) = (Vec::new(), || format!("cannot use --store-credentials {}", path.display()));
    std::fs::File::open(path).and_then(|file| file.take(CREDENTIALS_BYTES_MAX).read_to_end(&mut bytes)).with_context(context)?;
    let text = credentials::decode(&bytes);
    let pair = credentials::parse_csv(&text).unwrap_or_else(|| credentials::parse(&text));
    let credentials::Credentials { access_key, secret_key } = pair.with_context(context)?;
    let keys = Keys { access_key, secret_key, session_token: credentials::setting(&text, "aws_session_token") };
    Ok((keys, credentials::setting(&text, "region")))
}

fn name(config: &Config) -> String {
    format!("the store {}{}", config.location, config.endpoint.as_ref().map_or(String::new(), |endpoint| format!(" at {endpoint}")))
}

fn refusal(config: &Config, why: Refusal) -> anyhow::Error {
    let hint = match why {
        Refusal::Credentials(_) if config.keys.is_none() => {
            "; if the AWS settings hold Holdfast's own key or none, pass --store-credentials FILE"
        }
        Refusal::Foreign(_) if config.wrapping_key.is_some() => {
            "; if this store has lost holdfast.json, upload a node's store-marker.json under that name"
        }
        _ => "",
    };
    anyhow!("cannot use {}: {}{hint}; nothing was changed", name(config), why.to_string().trim_end_matches('.'))
}

pub(crate) fn objects_config(
    base: holdfast_objstore_client::Config,
    store: Option<&Arc<S3Store>>,
    shares: Shares,
    limits: Limits,
) -> holdfast_objstore_client::Config {
    // Only remote OSDs are waited for at this level.
    let unavailable_wait = if base.unavailable_wait.is_zero() { Duration::ZERO } else { limits.for_requests() };
    let config = holdfast_objstore_client::Config { cache_bytes: shares.cache_bytes(), unavailable_wait, ..base };
    match store {
        Some(store) => config.with_external(store.clone()),
        None => config,
    }
}

pub(crate) fn vfs_config(store: Option<&Arc<S3Store>>, shares: Shares, limits: Limits) -> holdfast_fs_vfs::Config {
    let mut config = holdfast_fs_vfs::Config {
        unavailable_wait: limits.for_requests(),
        outage_timeout: limits.timeout,
        map_cache_bytes: shares.map_bytes() as usize,
        inline_cache_bytes_max: shares.map_bytes() as usize / 2,
        keeps_data_in_outage: !limits.store_drops_data,
        ..Default::default()
    };
    // A window is a rate times a latency. The defaults cover the rate of eight cores.
    let scale = holdfast_objstore_base::real::runtime::cores().div_ceil(8).min((shares.memory >> 28).max(1) as usize);
    config.stripes_in_flight_max *= scale;
    config.readahead_bytes_max *= scale as u64;
    if store.is_some() {
        config.batch_writeback = true;
        config.readahead_bytes_max = WINDOW_BYTES_MAX;
        // The store has already waited when it reports an outage.
        config.unavailable_wait = Duration::ZERO;
    }
    config.readahead_bytes_max = config.readahead_bytes_max.min(shares.cache_bytes() / 2);

    config
}

/// Adds this process's view of the store to a status document.
pub(crate) async fn add_status(document: &mut Value, verdict: &mut Verdict, store: Option<&Arc<S3Store>>) {
    let Some(store) = store else { return };
    let (outage, config, metrics) = (store.probe().await, store.config(), store.metrics());
    document["store"] = json!({
        "url": config.location.to_string(),
        "endpoint": config.endpoint,
        "region": config.region,
        "encrypted": config.wrapping_key.is_some(),
        "state": if outage.is_some() { "unavailable" } else { "up" },
        "why": outage.as_ref().map(|outage| &outage.why),
        "timeout_ms": config.timeout.as_millis() as u64,
        "buffered_bytes": store.buffered_bytes(),
        "requests": { "put": metrics.puts.get(), "get": metrics.gets.get(), "list": metrics.lists.get(), "delete": metrics.deletes.get(),
                      "failed": metrics.failures.get() },
    });
    let Some(outage) = outage else { return };
    let (lasted, timeout) = (outage.since.elapsed().as_secs(), config.timeout.as_secs());
    let text = format!("{} has been unavailable for {lasted} s, and S3 operations wait up to {timeout} s: {}", name(config), outage.why);
    verdict.add("", [if lasted >= timeout { Condition::BackendOverdue(text) } else { Condition::BackendUnavailable(text) }]);
}
