//! The leader's checks before several buckets change their role, and the end of a promotion that a crash has interrupted.

use super::buckets::{name, new_code, text};
use super::call::{Leader, Metadata, internal_call};
use super::replicas::{Options, about, check_source, defaults, demoted_config, not_empty, policy_for};
use super::{LocalNode, check_name, unmounted};
use crate::api::{self, Result};
use holdfast_meta_client::MetaError;
use holdfast_meta_core::read;
use holdfast_meta_core::replication::{self, Role};
use holdfast_meta_server::Service;
use holdfast_objstore_proto::meta::{LIVE_ONLY_PATH, QuotaOwner, XATTR_BUCKET_POLICY};
use holdfast_objstore_s3::private_attributes;
use serde::{Deserialize, Serialize};

/// Each check may wait five seconds for a dead source, so this many run together.
const CHECKS_MAX: usize = 64;

/// A bucket that passed the checks of a promotion, or was promoted before.
#[derive(Serialize, Deserialize)]
pub(crate) struct Candidate {
    pub bucket: String,
    pub source_bucket: String,
    pub is_promoted: bool,
    pub warnings: Vec<String>,
}

internal_call!(CheckPromotions { buckets: Vec<String>, with_settings: bool, force: bool } => postcard Vec<Candidate>, Metadata, check_promotions);
async fn check_promotions(r: CheckPromotions, service: &Service) -> Result<Vec<Candidate>> {
    let mut candidates = Vec::new();
    let mut refusals = Vec::new();
    for buckets in r.buckets.chunks(CHECKS_MAX) {
        let checks = Vec::from_iter(buckets.iter().map(|bucket| check_promotion(&r, bucket, service)));
        for (bucket, checked) in buckets.iter().zip(futures::future::join_all(checks).await) {
            match checked {
                Ok(candidate) => candidates.push(candidate),
                Err(error) => refusals.push((bucket, error)),
            }
        }
    }
    let Some((first, error)) = refusals.first() else { return Ok(candidates) };
    let others = Vec::from_iter(refusals[1..].iter().map(|(bucket, _)| bucket.as_str())).join(", ");
    let others = if others.is_empty() { others } else { format!(". Also refused: {others:.2000}") };
    Err(error.kind.because(format!("{first}: {error}{others}")))
}

async fn check_promotion(r: &CheckPromotions, bucket: &str, service: &Service) -> Result<Candidate> {
    let explain = about(service, bucket);
    let replica = service.replica_status(&name(bucket)).map_err(explain)?.replica;
    let mut warnings = Vec::new();
    if let Some(point) = service.read(|kv| replication::shown(kv, replica.bucket))? {
        if point.role == Role::Empty {
            return Err("the replica has no complete snapshot yet; name the other buckets instead of --all".into());
        }
        let settings = service.read(|kv| replication::received_settings(kv, &point.snapshot))??;
        if let Some(policy) = settings.attributes.0.get(XATTR_BUCKET_POLICY).filter(|_| r.with_settings) {
            policy_for(bucket, policy, &settings.name)?;
        }
        if !r.force {
            warnings = service.check_promotion(&name(bucket)).await.map_err(explain)?;
        }
    }
    Ok(Candidate { bucket: bucket.into(), source_bucket: replica.config.source_bucket, is_promoted: replica.is_promoted, warnings })
}

internal_call!(
    /// Sets the source's quotas that the bucket lacks. They are the only settings that follow the promotion's commit. Replies warnings.
    FinishPromotion { bucket: String } => postcard Vec<String>, Metadata, finish_promotion
);
async fn finish_promotion(r: FinishPromotion, service: &Service) -> Result<Vec<String>> {
    let bucket = name(&r.bucket);
    let replica = service.replica_status(&bucket)?.replica;
    let Some(point) = service.read(|kv| replication::point(kv, replica.bucket, replica.base))? else { return Ok(Vec::new()) };

    let settings = service.read(|kv| replication::received_settings(kv, &point.snapshot))??;
    let own = service.read(|kv| replication::own_settings(kv, replica.bucket))??;
    if own.attributes == private_attributes() && own.attributes != settings.attributes {
        return Ok(vec!["it was promoted without the source's settings, and keeps its own".into()]);
    }

    let present = service.quotas(Some(&bucket), usize::MAX)?;
    let mut warnings = match service.adopt_owner_quotas(&bucket, &settings.quotas).await {
        Ok(0) => Vec::new(),
        Ok(count) => vec![format!("{count} of the source's quotas of users and groups were missing, and are set now")],
        Err(warning) => vec![warning],
    };
    for (path, limits) in settings.quotas.into_iter().filter(|(path, _)| QuotaOwner::from_path(path).is_none()) {
        let shown = if path == LIVE_ONLY_PATH { "/".to_string() } else { format!("/{}", text(&path)) };
        if present.iter().any(|quota| quota.path == shown) {
            continue;
        }
        warnings.push(match service.adopt_quota(&bucket, path, limits).await {
            Ok(true) => format!("the source's quota of {shown} was missing, and is set now"),
            Ok(false) => format!("the quota of {shown} was not set: the bucket is still being counted"),
            Err(error) => format!("the quota of {shown} was not set: {error}"),
        });
    }

    Ok(warnings)
}

/// How a bucket becomes a replica.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Method {
    Create { code: String },
    Demote,
    ForceDemotion,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Readiness {
    Ready,
    /// It is a replica of that source already.
    Follows,
    /// There is no bucket to demote.
    Absent,
}

internal_call!(CheckFollowing { bucket: String, options: Options, method: Method } => postcard Readiness, Leader, check_following);
async fn check_following(r: CheckFollowing, node: &LocalNode) -> Result<Readiness> {
    check_name(&r.bucket)?;
    if let Method::Create { code } = &r.method {
        new_code(node, code).await?;
    }
    node.as_leader(|service| async move { readiness(r, &service).await }).await
}

async fn readiness(CheckFollowing { bucket, options, method }: CheckFollowing, service: &Service) -> Result<Readiness> {
    let explain = about(service, &bucket);
    let existing = match service.bucket(&name(&bucket)) {
        Err(MetaError::NoSuchBucket) => None,
        found => Some(found?),
    };

    if let Some(status) = service.replica_status(&name(&bucket)).ok().filter(|status| !status.replica.is_promoted) {
        let config = status.replica.config;
        let is_same = config.source_bucket == bucket && config.addresses.iter().any(|address| options.given.addresses.contains(address));
        api::require(is_same, "the bucket follows another source; `holdfast replica set` changes it")?;
        return Ok(Readiness::Follows);
    }

    if let Method::Create { .. } = method {
        if let Some(existing) = existing
            && service.read(|kv| read::getattr(kv, existing.root))??.size > 0
        {
            return Err(not_empty(&bucket));
        }
        check_source(service, &bucket, &options.over(defaults())).await?;
    } else if existing.is_none() {
        return Ok(Readiness::Absent);
    } else {
        let config = demoted_config(service, &bucket, options).await?;
        if method == Method::Demote {
            service.check_demotion(&name(&bucket), &config).await.map_err(explain)?;
        }
    }

    unmounted::check(service, &bucket).await.map_err(explain)?;
    Ok(Readiness::Ready)
}
