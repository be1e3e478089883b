//! The table of operations: which call of the S3 API is which function of ours, and its access rule. What is not here answers 501.

use crate::access::{self, need::need};
use crate::door::Inner;
use crate::{access_log, characters, encryption, ops, refusals};
use s3s::dto::*;
use s3s::{S3, S3Request, S3Response, S3Result};
use std::sync::Arc;

pub struct Operations(pub(crate) Arc<Inner>);

macro_rules! operations {
    ($($name:ident: $input:ident => $output:ident = $f:path, $rule:ident $(($action:ident))?;)*) => {
        holdfast_objstore_base::timed_operations! {
            #[expect(non_camel_case_types, reason = "the variants are the names of the methods")]
            pub enum Timed { $($name = stringify!($name),)* assume_role = "assume_role", listen_bucket_notification = "listen_bucket_notification" }
        }

        #[async_trait::async_trait]
        impl S3 for Operations {
            $(async fn $name(&self, mut request: S3Request<$input>) -> S3Result<S3Response<$output>> {
                crate::http::headers::restore(&mut request);
                let timer = self.0.metrics.begin(Timed::$name);
                let note_error = access_log::error_noter(&request.extensions);
                let result = async {
                    access_log::note(&request.extensions, Some(stringify!($name)));
                    let need = need!($rule, request.input $(, $action)?);
                    let access = Box::pin(access::authorize(&self.0, &request.extensions, &request.headers, need)).await?;
                    let access = Arc::new(access);
                    let concealing = access.may_conceal().then(|| access.clone());
                    refusals::check(stringify!($name), &request.method, &request.headers)?;
                    let algorithm = encryption::negotiate(Timed::$name, &access, &request.headers)?;
                    request.extensions.insert(access);
                    crate::load::count_request(&self.0, &request.extensions);
                    let mut response: S3Response<$output> = $f(&self.0, request).await.map_err(|error| match concealing {
                        Some(access) => access.conceal(error),
                        None => error,
                    })?;
                    if let Some(algorithm) = algorithm {
                        response.headers.insert(encryption::HEADER, algorithm);
                    }
                    S3Result::Ok(response)
                }
                .await;
                timer.finish(result.is_err());
                result.inspect_err(note_error).map_err(characters::legible_error)
            })*
        }
    };
}

operations! {
    create_bucket: CreateBucketInput => CreateBucketOutput = ops::bucket::create, new_bucket;
    delete_bucket: DeleteBucketInput => DeleteBucketOutput = ops::bucket::delete, bucket(DeleteBucket);
    head_bucket: HeadBucketInput => HeadBucketOutput = ops::bucket::head, head_bucket;
    list_buckets: ListBucketsInput => ListBucketsOutput = ops::bucket::list, any_key;
    get_bucket_location: GetBucketLocationInput => GetBucketLocationOutput = ops::bucket::location, bucket(GetBucketLocation);
    get_bucket_versioning: GetBucketVersioningInput => GetBucketVersioningOutput = ops::versions::get, bucket(GetBucketVersioning);
    put_bucket_versioning: PutBucketVersioningInput => PutBucketVersioningOutput = ops::versions::put, bucket(PutBucketVersioning);
    get_bucket_lifecycle_configuration: GetBucketLifecycleConfigurationInput => GetBucketLifecycleConfigurationOutput
        = ops::lifecycle::get, bucket(GetLifecycleConfiguration);
    put_bucket_lifecycle_configuration: PutBucketLifecycleConfigurationInput => PutBucketLifecycleConfigurationOutput
        = ops::lifecycle::put, bucket(PutLifecycleConfiguration);
    delete_bucket_lifecycle: DeleteBucketLifecycleInput => DeleteBucketLifecycleOutput
        = ops::lifecycle::delete, bucket(PutLifecycleConfiguration);
    get_object_lock_configuration: GetObjectLockConfigurationInput => GetObjectLockConfigurationOutput
        = ops::lock::get_configuration, bucket(GetBucketObjectLockConfiguration);
    put_object_lock_configuration: PutObjectLockConfigurationInput => PutObjectLockConfigurationOutput
        = ops::lock::put_configuration, bucket(PutBucketObjectLockConfiguration);
    get_object_retention: GetObjectRetentionInput => GetObjectRetentionOutput = ops::lock::get_retention, object(GetObjectRetention);
    put_object_retention: PutObjectRetentionInput => PutObjectRetentionOutput = ops::lock::put_retention, retention;
    get_object_legal_hold: GetObjectLegalHoldInput => GetObjectLegalHoldOutput = ops::lock::get_hold, object(GetObjectLegalHold);
    put_object_legal_hold: PutObjectLegalHoldInput => PutObjectLegalHoldOutput = ops::lock::put_hold, legal_hold;

    put_object: PutObjectInput => PutObjectOutput = ops::put::put, new_object;
    get_object: GetObjectInput => GetObjectOutput = ops::get::get, content;
    head_object: HeadObjectInput => HeadObjectOutput = ops::get::head, head;
    delete_object: DeleteObjectInput => DeleteObjectOutput = ops::delete::one, object(DeleteObject);
    delete_objects: DeleteObjectsInput => DeleteObjectsOutput = ops::delete::many, batch;
    get_object_attributes: GetObjectAttributesInput => GetObjectAttributesOutput = ops::attributes::get, object(GetObjectAttributes);
    copy_object: CopyObjectInput => CopyObjectOutput = ops::copy::object, copy;

    get_object_tagging: GetObjectTaggingInput => GetObjectTaggingOutput = ops::tagging::get, object(GetObjectTagging);
    put_object_tagging: PutObjectTaggingInput => PutObjectTaggingOutput = ops::tagging::put, object_tags;
    delete_object_tagging: DeleteObjectTaggingInput => DeleteObjectTaggingOutput = ops::tagging::delete, object(DeleteObjectTagging);
    get_bucket_tagging: GetBucketTaggingInput => GetBucketTaggingOutput = ops::tagging::get_bucket, bucket(GetBucketTagging);
    put_bucket_tagging: PutBucketTaggingInput => PutBucketTaggingOutput = ops::tagging::put_bucket, bucket(PutBucketTagging);
    delete_bucket_tagging: DeleteBucketTaggingInput => DeleteBucketTaggingOutput = ops::tagging::delete_bucket, bucket(PutBucketTagging);
    get_object_acl: GetObjectAclInput => GetObjectAclOutput = ops::acl::get, object(GetObjectAcl);
    put_object_acl: PutObjectAclInput => PutObjectAclOutput = ops::acl::put, object_acl;
    get_bucket_acl: GetBucketAclInput => GetBucketAclOutput = ops::acl::get_bucket, bucket(GetBucketAcl);
    put_bucket_acl: PutBucketAclInput => PutBucketAclOutput = ops::acl::put_bucket, bucket_acl;
    get_bucket_cors: GetBucketCorsInput => GetBucketCorsOutput = ops::cors::get, bucket(GetBucketCors);
    put_bucket_cors: PutBucketCorsInput => PutBucketCorsOutput = ops::cors::put, bucket(PutBucketCors);
    delete_bucket_cors: DeleteBucketCorsInput => DeleteBucketCorsOutput = ops::cors::delete, bucket(DeleteBucketCors);

    get_bucket_policy: GetBucketPolicyInput => GetBucketPolicyOutput = ops::policy::get, bucket(GetBucketPolicy);
    put_bucket_policy: PutBucketPolicyInput => PutBucketPolicyOutput = ops::policy::put, bucket(PutBucketPolicy);
    delete_bucket_policy: DeleteBucketPolicyInput => DeleteBucketPolicyOutput = ops::policy::delete, bucket(DeleteBucketPolicy);
    get_bucket_policy_status: GetBucketPolicyStatusInput => GetBucketPolicyStatusOutput
        = ops::policy::status, bucket(GetBucketPolicyStatus);
    get_public_access_block: GetPublicAccessBlockInput => GetPublicAccessBlockOutput
        = ops::policy::get_block, bucket(GetBucketPublicAccessBlock);
    put_public_access_block: PutPublicAccessBlockInput => PutPublicAccessBlockOutput
        = ops::policy::put_block, bucket(PutBucketPublicAccessBlock);
    delete_public_access_block: DeletePublicAccessBlockInput => DeletePublicAccessBlockOutput
        = ops::policy::delete_block, bucket(PutBucketPublicAccessBlock);
    get_bucket_ownership_controls: GetBucketOwnershipControlsInput => GetBucketOwnershipControlsOutput
        = ops::ownership::get, bucket(GetBucketOwnershipControls);
    put_bucket_ownership_controls: PutBucketOwnershipControlsInput => PutBucketOwnershipControlsOutput
        = ops::ownership::put, bucket(PutBucketOwnershipControls);
    delete_bucket_ownership_controls: DeleteBucketOwnershipControlsInput => DeleteBucketOwnershipControlsOutput
        = ops::ownership::delete, bucket(PutBucketOwnershipControls);
    get_bucket_encryption: GetBucketEncryptionInput => GetBucketEncryptionOutput = ops::encryption::get, bucket(GetEncryptionConfiguration);
    put_bucket_encryption: PutBucketEncryptionInput => PutBucketEncryptionOutput = ops::encryption::put, bucket(PutEncryptionConfiguration);
    delete_bucket_encryption: DeleteBucketEncryptionInput => DeleteBucketEncryptionOutput
        = ops::encryption::delete, bucket(PutEncryptionConfiguration);
    get_bucket_notification_configuration: GetBucketNotificationConfigurationInput => GetBucketNotificationConfigurationOutput
        = ops::notification::get, bucket(GetBucketNotification);
    put_bucket_notification_configuration: PutBucketNotificationConfigurationInput => PutBucketNotificationConfigurationOutput
        = ops::notification::put, bucket(PutBucketNotification);

    get_bucket_website: GetBucketWebsiteInput => GetBucketWebsiteOutput = ops::unconfigured::website, bucket(GetBucketWebsite);
    get_bucket_replication: GetBucketReplicationInput => GetBucketReplicationOutput
        = ops::unconfigured::replication, bucket(GetReplicationConfiguration);
    get_bucket_request_payment: GetBucketRequestPaymentInput => GetBucketRequestPaymentOutput
        = ops::unconfigured::payment, bucket(GetBucketRequestPayment);
    get_bucket_logging: GetBucketLoggingInput => GetBucketLoggingOutput = ops::unconfigured::empty, bucket(GetBucketLogging);
    get_bucket_accelerate_configuration: GetBucketAccelerateConfigurationInput => GetBucketAccelerateConfigurationOutput
        = ops::unconfigured::empty, bucket(GetAccelerateConfiguration);
    get_bucket_analytics_configuration: GetBucketAnalyticsConfigurationInput => GetBucketAnalyticsConfigurationOutput
        = ops::unconfigured::by_id, bucket(GetAnalyticsConfiguration);
    get_bucket_inventory_configuration: GetBucketInventoryConfigurationInput => GetBucketInventoryConfigurationOutput
        = ops::unconfigured::by_id, bucket(GetInventoryConfiguration);
    get_bucket_metrics_configuration: GetBucketMetricsConfigurationInput => GetBucketMetricsConfigurationOutput
        = ops::unconfigured::by_id, bucket(GetMetricsConfiguration);
    get_bucket_intelligent_tiering_configuration: GetBucketIntelligentTieringConfigurationInput => GetBucketIntelligentTieringConfigurationOutput
        = ops::unconfigured::by_id, bucket(GetIntelligentTieringConfiguration);
    list_bucket_analytics_configurations: ListBucketAnalyticsConfigurationsInput => ListBucketAnalyticsConfigurationsOutput
        = ops::unconfigured::empty, bucket(GetAnalyticsConfiguration);
    list_bucket_inventory_configurations: ListBucketInventoryConfigurationsInput => ListBucketInventoryConfigurationsOutput
        = ops::unconfigured::empty, bucket(GetInventoryConfiguration);
    list_bucket_metrics_configurations: ListBucketMetricsConfigurationsInput => ListBucketMetricsConfigurationsOutput
        = ops::unconfigured::empty, bucket(GetMetricsConfiguration);
    list_bucket_intelligent_tiering_configurations: ListBucketIntelligentTieringConfigurationsInput => ListBucketIntelligentTieringConfigurationsOutput
        = ops::unconfigured::empty, bucket(GetIntelligentTieringConfiguration);

    list_objects: ListObjectsInput => ListObjectsOutput = ops::list::v1, listing(ListBucket);
    list_objects_v2: ListObjectsV2Input => ListObjectsV2Output = ops::list::v2, listing(ListBucket);
    list_object_versions: ListObjectVersionsInput => ListObjectVersionsOutput = ops::versions::list, listing(ListBucketVersions);

    create_multipart_upload: CreateMultipartUploadInput => CreateMultipartUploadOutput = ops::multipart::create, new_upload;
    upload_part: UploadPartInput => UploadPartOutput = ops::multipart::part, part;
    upload_part_copy: UploadPartCopyInput => UploadPartCopyOutput = ops::copy::part, part_copy;
    complete_multipart_upload: CompleteMultipartUploadInput => CompleteMultipartUploadOutput = ops::complete::complete, completion;
    abort_multipart_upload: AbortMultipartUploadInput => AbortMultipartUploadOutput = ops::multipart::abort, upload(AbortMultipartUpload);
    list_parts: ListPartsInput => ListPartsOutput = ops::multipart::parts, upload(ListMultipartUploadParts);
    list_multipart_uploads: ListMultipartUploadsInput => ListMultipartUploadsOutput = ops::multipart::uploads, uploads;
}
