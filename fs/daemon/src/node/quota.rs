//! The `holdfast quota` commands, which run on the leader, and usage and quotas in `status` and in the metrics.

use super::buckets::name;
use super::call::{Metadata, Need, call, quoted_path};
use crate::api::{self, Result};
use holdfast_fs_node::Condition;
use holdfast_meta_client::MetaError;
use holdfast_meta_server::{Quota, Service};
use holdfast_objstore_proto::meta::{QuotaBasis, Usage};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::sync::Arc;

/// The metrics cover the largest buckets and the fullest quotas, up to this many of each. `status` lists the same quotas.
const SERIES_MAX: usize = 100;

call!(api::SetQuotaRequest, Metadata, set, |r| {
    r.path = api::directory(&r.path)?;
    let (place, bytes, files) = (quoted_path(&r.bucket, &r.path), in_words(r.bytes), in_words(r.files));
    Need::change(&r.bucket).setting(format!("set the quota of {place}: bytes {bytes}, files {files}"))
});
async fn set(api::SetQuotaRequest { bucket, path, bytes, files }: api::SetQuotaRequest, service: &Arc<Service>) -> Result<api::QuotaReply> {
    let is_set = service.set_quota(&name(&bucket), path.clone().into(), bytes, files).await.map_err(|e| explain(e, &bucket, &path))?;
    if is_set { get(api::GetQuotaRequest { bucket, path }, service).await } else { Ok(api::QuotaReply { quota: None, postponed: true }) }
}

call!(api::SetBucketQuotaRequest, Metadata, set_bucket, |r| {
    let (bytes, files, basis) = (in_words(r.bytes), in_words(r.files), if r.live_only { "without" } else { "with" });
    Need::change(&r.bucket).setting(format!("set the quota of {:?}: bytes {bytes}, files {files}, {basis} old versions", r.bucket))
});
async fn set_bucket(r: api::SetBucketQuotaRequest, service: &Service) -> Result<api::QuotaReply> {
    let basis = if r.live_only { QuotaBasis::LiveOnly } else { QuotaBasis::WithVersions };
    let is_set = service.set_bucket_quota(&name(&r.bucket), r.bytes, r.files, basis).await.map_err(|e| explain(e, &r.bucket, b""))?;
    if !is_set {
        return Ok(api::QuotaReply { quota: None, postponed: true });
    }
    get(api::GetQuotaRequest { bucket: r.bucket, path: Vec::new() }, service).await
}

call!(api::GetQuotaRequest, Metadata, get, |r| {
    r.path = api::directory(&r.path)?;
    Need::read(&r.bucket).reading()
});
async fn get(r: api::GetQuotaRequest, service: &Service) -> Result<api::QuotaReply> {
    let quota = service.quota(&name(&r.bucket), &r.path).map_err(|e| explain(e, &r.bucket, &r.path))?;
    Ok(api::QuotaReply { quota: quota.as_ref().map(describe), postponed: false })
}

call!(
    api::ListQuotasRequest,
    Metadata,
    list,
    |r| r.bucket.as_deref().map_or(Need::List, Need::read).reading(),
    filter = |reply, prefix| reply.quotas.retain(|quota| quota.bucket.starts_with(prefix))
);
async fn list(r: api::ListQuotasRequest, service: &Service) -> Result<api::ListQuotasReply> {
    let quotas = service.quotas(r.bucket.as_deref().map(name).as_ref(), usize::MAX);
    let quotas = quotas.map_err(|e| explain(e, &r.bucket.unwrap_or_default(), b""))?;
    let versions = |quota: &Quota| super::versions::kept(service, &service.bucket(&quota.bucket).ok().filter(|_| quota.path == "/")?);
    Ok(api::ListQuotasReply { quotas: quotas.iter().map(|quota| api::Quota { versions: versions(quota), ..describe(quota) }).collect() })
}

/// A limit of a request, for the audit log.
pub(super) fn in_words(limit: Option<u64>) -> String {
    limit.map_or("unchanged".into(), |limit| if limit == 0 { "none".into() } else { limit.to_string() })
}

pub(super) fn explain(error: MetaError, bucket: &str, path: &[u8]) -> api::Error {
    let path = String::from_utf8_lossy(path);
    let why = match &error {
        MetaError::NoSuchBucket => format!("there is no bucket {bucket}"),
        MetaError::NotFound => format!("{bucket} has no directory /{path}; --path starts at the root of the bucket"),
        MetaError::NotDir => format!("/{path} in {bucket} is not a directory; symbolic links are not followed"),
        MetaError::Invalid(why) => why.clone(),
        other => other.to_string(),
    };
    api::Error::caused_by(&error, why)
}

fn describe(quota: &Quota) -> api::Quota {
    let Usage { used, limits, .. } = quota.usage;
    api::Quota {
        bucket: String::from_utf8_lossy(&quota.bucket).into(),
        path: quota.path.clone(),
        bytes: used.bytes,
        files: used.files,
        quota: api::Limits::of(limits, quota.versions.basis),
        counting: !quota.is_counted,
        versions: None,
    }
}

pub(super) fn fullest(service: &Service) -> Vec<api::Quota> {
    service.quotas(None, SERIES_MAX).unwrap_or_default().iter().map(describe).collect()
}

/// The first quota that is over 90 % full, with old versions in at least a tenth of the same limit.
pub(super) fn filled_by_versions(service: &Service) -> Option<Condition> {
    service.quotas(None, SERIES_MAX).ok()?.iter().find_map(|quota| {
        let (Usage { used, limits, .. }, versions) = (quota.usage, quota.versions.charged());
        let percent = |limit: Option<u64>, used: u64, versions: u64| {
            let share = |part: u64| Some(u128::from(part) * 100 / u128::from(limit?.max(1)));
            share(versions).filter(|percent| *percent >= 10 && share(used) >= Some(90))
        };
        let percent = percent(limits.bytes, used.bytes, versions.bytes).or_else(|| percent(limits.files, used.files, versions.files))?;
        Some(Condition::VersionsFillQuota(String::from_utf8_lossy(&quota.bucket).into(), u64::try_from(percent).unwrap_or(u64::MAX)))
    })
}

/// The encoder does not escape label values, so the characters that could end one are written as in a URL.
fn label(text: &str) -> String {
    let escaped = |c: char| if matches!(c, '"' | '\\' | '%') || c.is_ascii_control() { format!("%{:02X}", c as u32) } else { c.into() };
    text.chars().map(escaped).collect()
}

/// A bucket whose usage is not known has no series.
pub(crate) fn register_metrics(registry: &mut Registry, mut buckets: Vec<api::Bucket>, quotas: &[api::Quota]) {
    buckets.sort_by_key(|bucket| std::cmp::Reverse(bucket.bytes));
    let of_buckets = |value: fn(&api::Bucket) -> Option<u64>| {
        gauges(buckets.iter().take(SERIES_MAX).map(|bucket| (vec![("bucket", label(&bucket.name))], value(bucket))))
    };
    let of_quotas = |value: fn(&api::Quota) -> Option<u64>| {
        gauges(quotas.iter().map(|quota| (vec![("bucket", label(&quota.bucket)), ("path", label(&quota.path))], value(quota))))
    };
    registry.register("bucket_used_bytes", "Logical bytes of each of the 100 largest buckets", of_buckets(|b| b.bytes));
    registry.register("bucket_used_files", "Files and directories of each of the 100 largest buckets", of_buckets(|b| b.files));
    registry.register("quota_used_bytes", "Logical bytes under each of the 100 fullest quotas", of_quotas(|q| Some(q.bytes)));
    registry.register("quota_used_files", "Files and directories under each of the 100 fullest quotas", of_quotas(|q| Some(q.files)));
    registry.register("quota_limit_bytes", "The quota's limit on bytes, if it has one", of_quotas(|q| q.quota?.bytes));
    registry.register("quota_limit_files", "The quota's limit on files, if it has one", of_quotas(|q| q.quota?.files));
}

type Labels = Vec<(&'static str, String)>;

fn gauges(series: impl Iterator<Item = (Labels, Option<u64>)>) -> Family<Labels, Gauge> {
    let family = Family::<Labels, Gauge>::default();
    for (labels, value) in series.filter_map(|(labels, value)| Some((labels, value?))) {
        family.get_or_create(&labels).set(i64::try_from(value).unwrap_or(i64::MAX));
    }
    family
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_series_are_bounded_and_a_path_cannot_end_its_label() {
        let buckets = (0..300).map(|n| api::Bucket { name: format!("b{n}"), bytes: Some(n), ..Default::default() }).collect();
        let quota =
            serde_json::json!({ "bucket": "b1", "path": "/a\"}\n", "bytes": 1, "files": 2, "quota": { "bytes": 3, "files": null } });
        let (mut registry, mut text) = (Registry::default(), String::new());
        register_metrics(&mut registry, buckets, &[serde_json::from_value(quota).unwrap()]);
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        assert_eq!(text.matches("bucket_used_bytes{").count(), SERIES_MAX);
        assert!(text.contains("bucket_used_bytes{bucket=\"b299\"} 299") && !text.contains("quota_limit_files{"));
        assert!(text.contains("quota_limit_bytes{bucket=\"b1\",path=\"/a%22}%0A\"} 3"), "{text}");
    }
}
