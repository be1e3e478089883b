//! A bucket's notification rules.

use crate::access::{Access, Caller};
use crate::characters::legible;
use crate::door::Inner;
use crate::error;
use crate::events::rules;
use holdfast_objstore_proto::events::{EventChange, Rule};
use holdfast_objstore_proto::meta::Command;
use s3s::dto::{
    GetBucketNotificationConfigurationInput as GetInput, GetBucketNotificationConfigurationOutput as GetOutput,
    PutBucketNotificationConfigurationInput as PutInput, PutBucketNotificationConfigurationOutput as PutOutput,
};
use s3s::{S3Request, S3Response, S3Result};

pub async fn get(door: &Inner, r: S3Request<GetInput>) -> S3Result<S3Response<GetOutput>> {
    let bucket = Access::of(&r.extensions)?.bucket()?.id;
    let stored = door.session().await?.meta.notification_rules(bucket).await.map_err(error::meta)?;
    let queue_configurations = Some(stored.into_iter().map(legible_rule).map(rules::describe).collect());
    Ok(S3Response::new(GetOutput { queue_configurations, ..Default::default() }))
}

fn legible_rule(mut rule: Rule) -> Rule {
    for text in [&mut rule.id, &mut rule.arn, &mut rule.filter.prefix, &mut rule.filter.suffix] {
        *text = legible(std::mem::take(text));
    }
    rule
}

pub async fn put(door: &Inner, r: S3Request<PutInput>) -> S3Result<S3Response<PutOutput>> {
    let access = Access::of(&r.extensions)?;
    let mut rules = rules::compile(r.input.notification_configuration)?;
    for rule in &mut rules {
        access.limit_rule(&r.extensions, &r.headers, rule)?;
        rule.author = Caller::of(&r.extensions).access_key().unwrap_or("anonymous").into();
    }
    let change = EventChange::SetRules { bucket: access.bucket()?.id, rules };
    door.commit(&*door.session().await?, Command::Events(Box::new(change))).await.map_err(error::meta)?;
    Ok(S3Response::new(PutOutput::default()))
}
