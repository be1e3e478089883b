//! The calls that change the role of several buckets. Each checks all buckets first, and then changes one after the other.
//!
//! They store no progress. A repetition finds out from each bucket what is left to do.

use super::client::remote::Remote;
use super::control::Cluster;
use super::methods::Process;
use super::replication::{ADDRESSES_MAX, sealed, without_token};
use crate::api::{self, Error, Kind, Result, Rpc};
use crate::node::call::{Need, call};
use crate::node::failover::{CheckFollowing, CheckPromotions, FinishPromotion, Method, Readiness};
use crate::node::replicas::{AttachReplica, Demote, ForceDemotion};
use holdfast_objstore_rpc::token::Token;
use std::collections::BTreeSet;

call!(api::PromoteReplicasRequest, Process, promote, |r| {
    // The source's policies and keys can grant access to anyone.
    let need = if r.with_settings || r.with_keys { Need::Full } else { Need::ChangeBuckets(r.buckets.clone()) };
    let flags = [(r.with_settings, " with their settings"), (r.with_keys, " with their S3 keys"), (r.force, " by force")];
    let flags = String::from_iter(flags.into_iter().filter_map(|(is_set, text)| is_set.then_some(text)));
    need.setting(format!("promote the replicas {:?}{flags}", r.buckets))
});
async fn promote(r: api::PromoteReplicasRequest, process: &Process) -> Result<api::PromoteReplicasReply> {
    let Cluster { node, keyring, .. } = process.cluster()?;
    let with_settings = r.with_settings;
    let buckets = Vec::from_iter(BTreeSet::from_iter(r.buckets));
    let candidates = node.call(CheckPromotions { buckets, with_settings, force: r.force }).await.map_err(unchanged)?;

    for candidate in &candidates {
        if r.with_keys && keyring.copy_of(&candidate.bucket).await?.is_none() && !candidate.is_promoted {
            let why = "that needs a sync with a token from `holdfast token create --replica --with-keys`";
            return Err(unchanged(format!("{} has no copy of the source's S3 keys; {why}", candidate.bucket).into()));
        }
    }

    let mut reply = api::PromoteReplicasReply::default();
    for candidate in &candidates {
        let bucket = candidate.bucket.clone();
        let mut done = api::PromotedBucket { bucket: bucket.clone(), warnings: candidate.warnings.clone(), ..Default::default() };
        if !candidate.is_promoted {
            // `force` only skips the check that has just passed.
            let request = api::PromoteReplicaRequest { bucket, point: None, with_settings, force: true };
            let promoted = node.call(request).await.map_err(incomplete(&candidate.bucket))?;
            done.point = Some(promoted.point);
            done.age_s = promoted.age_s;
            done.warnings.extend(promoted.warnings);
        } else if with_settings {
            done.warnings = node.call(FinishPromotion { bucket }).await.map_err(incomplete(&candidate.bucket))?;
        }
        reply.buckets.push(done);
    }

    if r.with_keys {
        let names = candidates.into_iter().map(|candidate| (candidate.bucket, candidate.source_bucket)).collect();
        reply.keys = Some(keyring.activate(names).await.map_err(Error::from).map_err(incomplete("the S3 keys"))?);
    }
    Ok(reply)
}

// These two make the cluster connect to addresses of the caller's choice, so they need full rights.
call!(api::CreateReplicasRequest, Process, create, |r| {
    Need::Full.setting(format!("create a replica of each bucket of {}", without_token(&r.options)))
});
async fn create(r: api::CreateReplicasRequest, process: &Process) -> Result<api::FollowedBuckets> {
    follow(r.options.unwrap_or_default(), Method::Create { code: r.code }, process.cluster()?).await
}

call!(api::DemoteBucketsRequest, Process, demote, |r| {
    let force = if r.force { " by force" } else { "" };
    Need::Full.setting(format!("demote each bucket{force} that has a source in {}", without_token(&r.options)))
});
async fn demote(r: api::DemoteBucketsRequest, process: &Process) -> Result<api::FollowedBuckets> {
    follow(r.options.unwrap_or_default(), if r.force { Method::ForceDemotion } else { Method::Demote }, process.cluster()?).await
}

async fn follow(given: api::ReplicaOptions, method: Method, cluster: &Cluster) -> Result<api::FollowedBuckets> {
    let node = &cluster.node;
    let mut checked = Vec::new();
    for bucket in buckets_of_token(&given).await? {
        let options = sealed(Some(api::ReplicaOptions { source_bucket: Some(bucket.clone()), ..given.clone() }), &bucket, cluster).await?;
        let readiness = node.call(CheckFollowing { bucket: bucket.clone(), options: options.clone(), method: method.clone() }).await;
        let readiness = readiness.map_err(|error| unchanged(error.kind.because(format!("{bucket}: {error}"))))?;
        checked.push((bucket, options, readiness));
    }

    let mut reply = api::FollowedBuckets::default();
    for (name, options, readiness) in checked {
        let bucket = name.clone();
        let demoted = |reply: api::DemoteBucketReply| ("demoted", Some(reply.snapshot));
        let changed = match (readiness, &method) {
            (Readiness::Follows, _) => Ok(("unchanged", None)),
            (Readiness::Absent, _) => Ok(("absent", None)),
            (Readiness::Ready, Method::Create { code }) => {
                node.call(AttachReplica { bucket, code: code.clone(), options }).await.map(|_| ("created", None))
            }
            (Readiness::Ready, Method::Demote) => node.call(Demote { bucket, options }).await.map(demoted),
            (Readiness::Ready, Method::ForceDemotion) => node.call(ForceDemotion { bucket, options }).await.map(demoted),
        };
        let (outcome, snapshot) = changed.map_err(incomplete(&name))?;
        reply.buckets.push(api::FollowedBucket { bucket: name, outcome: outcome.into(), snapshot });
    }
    Ok(reply)
}

async fn buckets_of_token(options: &api::ReplicaOptions) -> Result<BTreeSet<String>> {
    api::require((1..=ADDRESSES_MAX).contains(&options.addresses.len()), "name 1 to 32 nodes of the source")?;
    api::require(options.source_bucket.is_none(), "the token names the buckets, so name only the nodes of the source")?;
    let token = Token::parse(options.token.as_deref().unwrap_or_default()).map_err(|error| Kind::Invalid.because(error.to_string()))?;
    let mut remote = Remote::new(options.addresses.clone(), token);
    remote.channel().await.map_err(|why| format!("cannot reach the source: {why}"))?;
    let reply = remote.call(api::ReplicateBucketsRequest::PATH, Vec::new(), true).await;
    let reply =
        reply.map_err(|why| format!("the source does not list the token's buckets ({why:#}); name each bucket instead of --all"))?;
    Ok((api::ReplicateBucketsRequest::REPLY.decode)(&reply)?.names.into_iter().collect())
}

fn unchanged(error: Error) -> Error {
    error.kind.because(format!("nothing was changed: {error}"))
}

fn incomplete(subject: &str) -> impl Fn(Error) -> Error + '_ {
    move |error| error.kind.because(format!("{subject}: {error}; repeat the command to finish it"))
}
