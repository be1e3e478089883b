//! The `holdfast quota` commands for users and groups, which run on the leader.

use super::buckets::{name, text};
use super::call::{Metadata, Need, call};
use super::quota::in_words;
use crate::api::{self, Kind, Result};
use holdfast_meta_client::MetaError;
use holdfast_meta_core::quota::owners::OwnerQuota;
use holdfast_meta_server::Service;
use holdfast_objstore_proto::meta::{Limits, OwnerLimits, QuotaOwner};
use std::sync::Arc;

/// Owners in one reply of a listing.
const PAGE_OWNERS: usize = 5000;

call!(api::SetOwnerQuotaRequest, Metadata, set, |r| {
    let whose = QuotaOwner::from_parts(&r.kind, r.id).map_or("an invalid owner".into(), |owner| owner.to_string());
    let limits = format!("bytes {}, files {}", in_words(r.bytes), in_words(r.files));
    Need::change(&r.bucket).setting(format!("set the quota of {whose} in {:?}: {limits}", r.bucket))
});
async fn set(
    api::SetOwnerQuotaRequest { bucket, kind, id, bytes, files }: api::SetOwnerQuotaRequest,
    service: &Arc<Service>,
) -> Result<api::OwnerQuotaReply> {
    let change = OwnerLimits { owner: owner(&kind, id)?, bytes, files };

    if service.set_owner_quotas(&name(&bucket), vec![change]).await.map_err(|e| explain(e, &bucket))? {
        get(api::GetOwnerQuotaRequest { bucket, kind, id }, service).await
    } else {
        Ok(api::OwnerQuotaReply { quota: None, postponed: true })
    }
}

call!(api::GetOwnerQuotaRequest, Metadata, get, |r| Need::read(&r.bucket).reading());
async fn get(r: api::GetOwnerQuotaRequest, service: &Service) -> Result<api::OwnerQuotaReply> {
    let (quota, counting) = service.owner_quota(&name(&r.bucket), owner(&r.kind, r.id)?).map_err(|e| explain(e, &r.bucket))?;
    Ok(api::OwnerQuotaReply { quota: quota.map(|quota| describe(&r.bucket, quota, counting)), postponed: false })
}

call!(api::ListOwnerQuotasRequest, Metadata, list, |r| Need::read(&r.bucket).reading());
async fn list(r: api::ListOwnerQuotasRequest, service: &Service) -> Result<api::ListOwnerQuotasReply> {
    let from = r.start.as_ref().map_or(Some(QuotaOwner::DefaultUser), |start| QuotaOwner::from_path(start.as_bytes()));
    let from = from.ok_or_else(|| Kind::Invalid.because("start must be the \"next\" of an earlier reply"))?;
    let (quotas, counting) = service.owner_quotas(&name(&r.bucket), from, PAGE_OWNERS + 1).map_err(|e| explain(e, &r.bucket))?;

    Ok(api::ListOwnerQuotasReply {
        next: quotas.get(PAGE_OWNERS).map(|quota| text(&quota.owner.to_path())),
        quotas: quotas.into_iter().take(PAGE_OWNERS).map(|quota| describe(&r.bucket, quota, counting)).collect(),
    })
}

call!(
    api::ListOwnerQuotaBucketsRequest,
    Metadata,
    list_buckets,
    |_| Need::List.reading(),
    filter = |reply, prefix| reply.buckets.retain(|bucket| bucket.starts_with(prefix))
);
async fn list_buckets(_: api::ListOwnerQuotaBucketsRequest, service: &Service) -> Result<api::ListOwnerQuotaBucketsReply> {
    Ok(api::ListOwnerQuotaBucketsReply { buckets: service.buckets_with_owner_quotas()?.iter().map(|name| text(name)).collect() })
}

pub(super) const INVALID_OWNER: &str =
    "the kind of an owner is \"user\" or \"group\" with an id below 4294967295, or \"default\" without an id";

fn owner(kind: &str, id: Option<u32>) -> Result<QuotaOwner> {
    QuotaOwner::from_parts(kind, id).ok_or_else(|| Kind::Invalid.because(INVALID_OWNER))
}

fn explain(error: MetaError, bucket: &str) -> api::Error {
    super::quota::explain(error, bucket, b"")
}

fn describe(bucket: &str, OwnerQuota { owner, usage, own }: OwnerQuota, counting: bool) -> api::OwnerQuota {
    let if_set = |limits: Limits| limits.is_set().then(|| limits.into());
    api::OwnerQuota {
        bucket: bucket.into(),
        kind: owner.kind().into(),
        id: owner.id(),
        bytes: usage.used.bytes,
        files: usage.used.files,
        quota: if_set(usage.limits),
        own: if_set(own),
        counting,
    }
}
