//! The S3 settings of the whole cluster: the operator's calls, and the gateway's questions.

use super::LocalNode;
use super::buckets::{shape, shape_name};
use super::call::{Metadata, Need, call, internal_call};
use super::keys::table::send;
use crate::api::{self, Result};
use holdfast_meta_core::{s3_settings, snapshot};
use holdfast_meta_server::Service;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::access::S3Change;
use holdfast_objstore_proto::meta::{Command, Shape};
use holdfast_objstore_s3::OperatorSettings;

call!(api::GetS3SettingsRequest, Metadata, get, |_| Need::ReadCluster.reading());
async fn get(_: api::GetS3SettingsRequest, service: &Service) -> Result<api::S3Settings> {
    let settings = service.read(s3_settings)?;
    Ok(api::S3Settings { new_buckets: shape_name(settings.new_buckets).into(), disks_encrypted: settings.disks_encrypted })
}

call!(api::SetS3SettingsRequest, Metadata, set, |r| Need::Full.setting(format!("change the S3 settings to {}", serde_json::json!(r))));
async fn set(r: api::SetS3SettingsRequest, service: &Service) -> Result<api::S3Settings> {
    let new_buckets = r.new_buckets.as_deref().map(shape).transpose()?.map(S3Change::NewBuckets);
    for change in new_buckets.into_iter().chain(r.disks_encrypted.map(S3Change::DisksEncrypted)) {
        service.propose(Command::S3(change)).await?;
    }
    get(api::GetS3SettingsRequest {}, service).await
}

internal_call!(IsBucketConfigured { bucket: BucketId } => postcard bool, Metadata, is_configured);
async fn is_configured(IsBucketConfigured { bucket }: IsBucketConfigured, service: &Service) -> Result<bool> {
    let has_schedule = service.read(|kv| snapshot::schedules(kv))?.iter().any(|schedule| schedule.bucket == bucket);
    let has_class = service.read(holdfast_meta_core::topology)?.buckets.contains_key(&bucket);
    Ok(has_schedule || has_class || service.target_code(bucket)?.is_some_and(|(_, was_changed)| was_changed))
}

impl OperatorSettings for LocalNode {
    fn new_bucket_shape(&self) -> BoxFuture<'_, Result<Shape, String>> {
        Box::pin(async move {
            let settings = send(self, api::GetS3SettingsRequest {}).await.map_err(|e| format!("{e:#}"))?;
            shape(&settings.new_buckets).map_err(|e| e.message)
        })
    }

    fn is_configured(&self, bucket: BucketId) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async move { send(self, IsBucketConfigured { bucket }).await.map_err(|e| format!("{e:#}")) })
    }
}
