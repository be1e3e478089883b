//! The CSI Controller service: volumes as buckets.
//!
//! It touches only buckets whose names start with its prefix, even if its token allows more. It deletes on the server, never through
//! a mount, and never a directory of a shared bucket.

mod deletion;
mod snapshots;

use crate::capability::Access;
use crate::cluster::{Admin, without};
use crate::locks::Locks;
use crate::parse::{self, DELETED_SUFFIX, Parameters, VolumeId};
use crate::server::{self, Service, handle, required, waiting_for};
use crate::{Cluster, Plugin, Result, csi};
use bytes::Bytes;
use holdfast_fs_daemon::api;
use holdfast_objstore_base::BoxFuture;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Status};

/// Create and delete volumes, list them, create and delete snapshots, list them, clone, and expand.
const CAPABILITIES: [i32; 6] = [1, 3, 5, 6, 7, 9];
/// As for an `emptyDir`, any user of the pod may write.
const DEFAULT_MODE: u32 = 0o777;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A listing's token is this, followed by the id of the last entry.
const PAGE_TOKEN_PREFIX: &str = "after:";

pub struct Options {
    pub prefix: String,
    /// How long a deleted volume can be brought back.
    pub keep_deleted: Duration,
    /// Whether a mount accepts this value of `--outage-timeout`.
    pub check_outage_timeout: fn(&str) -> Result<(), String>,
}

struct Controller {
    plugin: Plugin,
    cluster: Cluster,
    options: Options,
    volumes: Locks,
    recent_snapshots: snapshots::Recent,
    deleted: deletion::Deleted,
}

/// Serves until it is dropped.
pub async fn serve(plugin: Plugin, cluster: Cluster, options: Options, ready: impl FnOnce()) -> anyhow::Result<()> {
    let listener = server::listen(&plugin.socket).await?;
    ready();
    let deleted = deletion::Deleted::new(options.keep_deleted);
    let controller =
        Arc::new(Controller { plugin, cluster, options, volumes: Locks::default(), recent_snapshots: Default::default(), deleted });
    tokio::select! {
        ended = server::serve(listener, controller.clone()) => ended,
        never = controller.purge_deleted_volumes() => match never {},
    }
}

impl Service for Controller {
    fn call(self: Arc<Self>, path: String, message: Bytes) -> BoxFuture<'static, Result<Vec<u8>>> {
        Box::pin(async move {
            match path.strip_prefix("/csi.v1.Controller/").unwrap_or_default() {
                "ControllerGetCapabilities" => Ok(server::capabilities(&CAPABILITIES).encode_to_vec()),
                "CreateVolume" => handle(&message, |request| self.create_volume(request)).await,
                "DeleteVolume" => handle(&message, |request| self.delete_volume(request)).await,
                "ControllerExpandVolume" => handle(&message, |request| self.expand_volume(request)).await,
                "ValidateVolumeCapabilities" => handle(&message, |request| self.validate(request)).await,
                "ListVolumes" => handle(&message, |request| self.list_volumes(request)).await,
                "CreateSnapshot" => handle(&message, |request| self.create_snapshot(request)).await,
                "DeleteSnapshot" => handle(&message, |request| self.delete_snapshot(request)).await,
                "ListSnapshots" => handle(&message, |request| self.list_snapshots(request)).await,
                _ => self.plugin.identify(&path),
            }
        })
    }
}

impl Controller {
    async fn create_volume(&self, request: csi::CreateVolume) -> Result<csi::OneVolume> {
        let name = parse::stored_name(&self.options.prefix, required("name", &request.name)?);
        let accesses = accesses_of(&request.volume_capabilities)?;
        if !request.mutable_parameters.is_empty() {
            return Err(Status::invalid_argument("the driver has no parameters for a VolumeAttributesClass"));
        }
        let mut parameters = Parameters::parse(&request.parameters).map_err(Status::invalid_argument)?;
        parameters.mode.get_or_insert(DEFAULT_MODE);
        if let Some(Err(why)) = parameters.outage_timeout.as_deref().map(self.options.check_outage_timeout) {
            return Err(Status::invalid_argument(format!("the parameter outageTimeout: {why}")));
        }
        let mut volume_context = parameters.attributes();
        if accesses.iter().any(|access| access.is_read_only) && accesses.iter().any(|access| !access.is_read_only) {
            volume_context.insert(parse::WRITABLE.into(), "true".into());
        }
        let (range, source) = (request.capacity_range.unwrap_or_default(), request.volume_content_source);
        let size = wanted_size(&range)?;

        let _volume = self.volumes.lock(&name).await;
        let mut admin = self.cluster.connect().await?;
        let existing = admin.find(api::GetBucketRequest { name: name.clone() }).await?;
        match (&existing, &source) {
            (Some(bucket), None) if parameters.code.is_some_and(|code| code.to_string() != bucket.code) => {
                return Err(Status::already_exists(format!("the bucket {name} exists with the code {}", bucket.code)));
            }
            (Some(_), None) => {}
            (Some(bucket), Some(source)) => self.check_cloned(&mut admin, source, bucket).await?,
            (None, Some(source)) => self.clone_volume(&mut admin, source, &name, size).await?,
            (None, None) => {
                let code = parameters.code.map(|code| code.to_string()).unwrap_or_default();
                without(Code::AlreadyExists, admin.call(api::CreateBucketRequest { name: name.clone(), code }).await)?;
            }
        }
        let volume = VolumeId { bucket: &name, path: "" };
        let capacity_bytes = match size_of(&mut admin, &volume).await? {
            Some(present) if present < range.required_bytes || (range.limit_bytes > 0 && present > range.limit_bytes) => {
                return Err(Status::already_exists(format!("the bucket {name} exists with a size of {present} bytes")));
            }
            Some(present) => present,
            None => set_size(&mut admin, &volume, size).await?,
        };
        tracing::info!("the volume {name} is ready");
        let volume = csi::Volume { capacity_bytes, volume_id: parse::created_id(&name), volume_context, content_source: source };
        Ok(csi::OneVolume { volume: Some(volume) })
    }

    /// The bucket, its snapshot, and the least size of a copy.
    async fn find_source(&self, admin: &mut Admin, source: &csi::ContentSource) -> Result<(String, Option<String>, i64)> {
        Ok(match (&source.snapshot, &source.volume) {
            (Some(csi::Id { id }), None) => {
                let found = self.find_snapshot(admin, id).await?;
                let (bucket, snapshot) = found.ok_or_else(|| Status::not_found(format!("there is no snapshot {id:?}")))?;
                let size_min = parse::sized_snapshot(&snapshot.name).1.unwrap_or(0);
                (bucket, Some(snapshot.name), size_min)
            }
            (None, Some(csi::Id { id })) => {
                let bucket = admin.call(api::GetBucketRequest { name: self.whole_bucket(id)?.into() }).await?;
                (bucket.name.clone(), None, size_as_source(&bucket))
            }
            _ => return Err(Status::invalid_argument("the source must be either a snapshot or a volume")),
        })
    }

    /// Refuses an existing bucket unless an earlier call has cloned it from `source`.
    async fn check_cloned(&self, admin: &mut Admin, source: &csi::ContentSource, existing: &api::Bucket) -> Result<()> {
        let (source, snapshot, _) = self.find_source(admin, source).await?;
        let name = &existing.name;
        if admin.call(api::CheckCloneRequest { source, name: name.clone(), snapshot }).await?.is_clone {
            return Ok(());
        }
        Err(Status::already_exists(format!("the bucket {name} exists, and is no copy of the requested source; rename or delete it")))
    }

    /// The cluster continues the clone when the call ends, and the next call waits for the same job.
    async fn clone_volume(&self, admin: &mut Admin, source: &csi::ContentSource, name: &str, size: i64) -> Result<()> {
        let (source, snapshot, size_min) = self.find_source(admin, source).await?;
        if (1..size_min).contains(&size) {
            return Err(Status::out_of_range(format!("the source has a size of {size_min} bytes, which is more than the requested size")));
        }
        let started = admin.call(api::CloneBucketRequest { source, name: name.into(), snapshot, allow_keys: false }).await?;
        loop {
            let reply = admin.call(api::GetBucketJobRequest { bucket: name.into(), id: started.id }).await?;
            match reply.job {
                None if reply.bucket_exists => return Ok(()),
                None => return Err(Status::aborted(format!("the clone {name} was deleted before it was complete"))),
                Some(api::BucketJob { failure: Some(why), .. }) => return Err(Status::unavailable(format!("the clone waits: {why}"))),
                Some(job) => waiting_for(format!("the clone, which has {} of about {} files", job.files, job.files_expected)),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// It never shrinks a quota, so a late retry cannot undo a later expansion.
    async fn expand_volume(&self, request: csi::ExpandVolume) -> Result<csi::Expanded> {
        required("volume id", &request.volume_id)?;
        let size = wanted_size(&request.capacity_range.unwrap_or_default())?;
        if size == 0 {
            return Err(Status::invalid_argument("the capacity range is missing"));
        }
        let volume = self.own_volume(&request.volume_id)?;
        let _volume = self.volumes.lock(volume.bucket).await;
        let mut admin = self.cluster.connect().await?;
        let capacity_bytes = match size_of(&mut admin, &volume).await? {
            Some(present) if present >= size => present,
            _ => set_size(&mut admin, &volume, size).await?,
        };
        Ok(csi::Expanded { capacity_bytes })
    }

    async fn validate(&self, request: csi::Validate) -> Result<csi::Validated> {
        let csi::Validate { volume_id, volume_context, volume_capabilities } = request;
        required("volume id", &volume_id)?;
        if volume_capabilities.is_empty() {
            return Err(Status::invalid_argument("the volume capabilities are missing"));
        }
        let name = self.own_volume(&volume_id)?.bucket.into();
        self.cluster.connect().await?.call(api::GetBucketRequest { name }).await?;
        Ok(match accesses_of(&volume_capabilities) {
            Ok(_) => csi::Validated { confirmed: Some(csi::Confirmed { volume_context, volume_capabilities }), message: String::new() },
            Err(refusal) => csi::Validated { confirmed: None, message: refusal.message().into() },
        })
    }

    async fn list_volumes(&self, request: csi::List) -> Result<csi::Volumes> {
        let page = Page::of(&request)?;
        let mut buckets = self.cluster.connect().await?.call(api::ListBucketsRequest {}).await?.buckets;
        buckets.retain(|bucket| self.own_volume(&bucket.name).is_ok());
        let (buckets, next_token) = page.select(buckets, |bucket| &bucket.name);
        let entry = |bucket: api::Bucket| {
            let capacity_bytes = bytes_limit(bucket.quota).unwrap_or(0);
            csi::OneVolume {
                volume: Some(csi::Volume { capacity_bytes, volume_id: parse::created_id(&bucket.name), ..Default::default() }),
            }
        };
        Ok(csi::Volumes { entries: buckets.into_iter().map(entry).collect(), next_token })
    }

    fn own_volume<'a>(&self, id: &'a str) -> Result<VolumeId<'a>> {
        let volume = VolumeId::parse(id).filter(|id| id.bucket.starts_with(&self.options.prefix) && !id.bucket.ends_with(DELETED_SUFFIX));
        volume.ok_or_else(|| {
            Status::not_found(format!("{id:?} is not a volume of this driver, whose buckets start with {}", self.options.prefix))
        })
    }

    fn whole_bucket<'a>(&self, id: &'a str) -> Result<&'a str> {
        match self.own_volume(id)? {
            VolumeId { bucket, path: "" } => Ok(bucket),
            _ => Err(Status::invalid_argument(format!("{id:?} is a directory; snapshots and clones need a whole bucket"))),
        }
    }
}

fn accesses_of(capabilities: &[csi::VolumeCapability]) -> Result<Vec<Access>> {
    let attributes = Default::default();
    Access::of(capabilities.first(), &attributes)?;
    capabilities.iter().map(|capability| Access::of(Some(capability), &attributes)).collect()
}

/// 0 for a volume without a quota.
fn wanted_size(range: &csi::CapacityRange) -> Result<i64> {
    match (range.required_bytes, range.limit_bytes) {
        (0, limit @ 0..) => Ok(limit),
        (required @ 1.., limit) if limit == 0 || limit >= required => Ok(required),
        (required, limit) => Err(Status::invalid_argument(format!("no size lies between {required} and {limit} bytes"))),
    }
}

fn bytes_limit(limits: Option<api::Limits>) -> Option<i64> {
    Some(i64::try_from(limits?.bytes?).unwrap_or(i64::MAX))
}

/// The quota, or the usage of a volume without one.
fn size_as_source(bucket: &api::Bucket) -> i64 {
    bytes_limit(bucket.quota).unwrap_or(i64::try_from(bucket.bytes.unwrap_or(0)).unwrap_or(i64::MAX))
}

async fn size_of(admin: &mut Admin, volume: &VolumeId<'_>) -> Result<Option<i64>> {
    let reply = admin.call(api::GetQuotaRequest { bucket: volume.bucket.into(), path: volume.path.into() }).await?;
    Ok(reply.quota.and_then(|quota| bytes_limit(quota.quota)))
}

async fn set_size(admin: &mut Admin, volume: &VolumeId<'_>, size: i64) -> Result<i64> {
    let request =
        api::SetQuotaRequest { bucket: volume.bucket.into(), path: volume.path.into(), bytes: Some(size.unsigned_abs()), files: None };
    while size > 0 && admin.call(request.clone()).await?.postponed {
        waiting_for(format!("the cluster to count the files of {}", volume.bucket));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(size)
}

/// A part of a listing, in the order of the ids.
struct Page<'a> {
    after: &'a str,
    entries_max: usize,
}

impl<'a> Page<'a> {
    fn of(request: &'a csi::List) -> Result<Self> {
        let after = match request.starting_token.as_str() {
            "" => "",
            token => token.strip_prefix(PAGE_TOKEN_PREFIX).ok_or_else(|| Status::aborted("the starting token is not of this driver"))?,
        };
        let count = usize::try_from(request.max_entries).map_err(|_| Status::invalid_argument("the number of entries is negative"))?;
        Ok(Page { after, entries_max: if count == 0 { usize::MAX } else { count } })
    }

    /// The page's entries, and the token of the next page.
    fn select<T>(&self, mut all: Vec<T>, id: fn(&T) -> &String) -> (Vec<T>, String) {
        all.retain(|entry| id(entry).as_str() > self.after);
        all.sort_by(|a, b| id(a).cmp(id(b)));
        let has_more = all.len() > self.entries_max;
        all.truncate(self.entries_max);
        let token = all.last().filter(|_| has_more).map(|last| format!("{PAGE_TOKEN_PREFIX}{}", id(last)));
        (all, token.unwrap_or_default())
    }
}
