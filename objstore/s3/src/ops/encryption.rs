//! A bucket's default encryption. It follows from the disks, so these calls confirm it and change nothing.

use crate::access::Access;
use crate::door::Inner;
use crate::{encryption, error};
use s3s::dto::{
    DeleteBucketEncryptionInput, DeleteBucketEncryptionOutput, GetBucketEncryptionInput, GetBucketEncryptionOutput,
    PutBucketEncryptionInput, PutBucketEncryptionOutput, ServerSideEncryption, ServerSideEncryptionByDefault,
    ServerSideEncryptionConfiguration, ServerSideEncryptionRule,
};
use s3s::{S3Request, S3Response, S3Result, s3_error};

pub async fn get(_: &Inner, r: S3Request<GetBucketEncryptionInput>) -> S3Result<S3Response<GetBucketEncryptionOutput>> {
    if !Access::of(&r.extensions)?.rules().is_encrypted {
        return Err(error::custom(
            "ServerSideEncryptionConfigurationNotFoundError",
            404,
            "The bucket has no encryption configuration.".into(),
        ));
    }
    let default =
        ServerSideEncryptionByDefault { kms_master_key_id: None, sse_algorithm: ServerSideEncryption::from_static(encryption::ALGORITHM) };
    let rules = vec![ServerSideEncryptionRule {
        apply_server_side_encryption_by_default: Some(default),
        bucket_key_enabled: Some(false),
        blocked_encryption_types: None,
    }];
    Ok(S3Response::new(GetBucketEncryptionOutput {
        server_side_encryption_configuration: Some(ServerSideEncryptionConfiguration { rules }),
    }))
}

pub async fn put(_: &Inner, r: S3Request<PutBucketEncryptionInput>) -> S3Result<S3Response<PutBucketEncryptionOutput>> {
    let rules = &r.input.server_side_encryption_configuration.rules;
    // SSE-C is refused with either value.
    let mut blocked = rules.iter().flat_map(|rule| &rule.blocked_encryption_types).flat_map(|types| &types.encryption_type).flatten();
    if blocked.any(|kind| !matches!(kind.as_str().trim(), "SSE-C" | "NONE")) {
        return Err(s3_error!(MalformedXML, "An EncryptionType in BlockedEncryptionTypes is SSE-C or NONE."));
    }

    let default = match &rules[..] {
        [ServerSideEncryptionRule { apply_server_side_encryption_by_default: Some(default), .. }] => default,
        [ServerSideEncryptionRule { blocked_encryption_types: Some(_), .. }] => return Ok(S3Response::new(Default::default())),
        _ => return Err(s3_error!(MalformedXML, "An encryption configuration has one rule, with ApplyServerSideEncryptionByDefault.")),
    };
    encryption::check_algorithm(Access::of(&r.extensions)?, default.sse_algorithm.as_str())?;
    if default.kms_master_key_id.as_ref().is_some_and(|id| !id.is_empty()) {
        return Err(s3_error!(InvalidArgument, "{} takes no KMSMasterKeyID.", encryption::ALGORITHM));
    }
    Ok(S3Response::new(Default::default()))
}

/// As on AWS, this returns the bucket to the default, which it never left.
pub async fn delete(_: &Inner, _: S3Request<DeleteBucketEncryptionInput>) -> S3Result<S3Response<DeleteBucketEncryptionOutput>> {
    Ok(S3Response::new(Default::default()))
}
