//! The table of operations: which call of the S3 API is which function of ours, and its access rule. What is not here answers 501.

use crate::access::{self, Caller};
use crate::door::Inner;
use crate::metrics::Op;
use crate::{access_log, ops, refusals};
use s3s::dto::*;
use s3s::{S3, S3Request, S3Response, S3Result};
use std::sync::Arc;

pub struct Operations(pub(crate) Arc<Inner>);

macro_rules! operations {
    ($($name:ident: $input:ident => $output:ident = $f:path, $rule:ident;)*) => {
        #[async_trait::async_trait]
        impl S3 for Operations {
            $(async fn $name(&self, mut request: S3Request<$input>) -> S3Result<S3Response<$output>> {
                crate::http::headers::restore(&mut request);
                let op = Op { op: stringify!($name) };
                self.0.metrics.requests.get_or_create(&op).inc();
                let result = async {
                    access_log::note(&request.extensions, Some(op.op));
                    access::authorize(&self.0, Caller::of(&request.extensions), access::need!($rule, request.input)).await?;
                    refusals::check(op.op, &request.method, &request.headers)?;
                    $f(&self.0, request).await
                }
                .await;
                if result.is_err() {
                    self.0.metrics.errors.get_or_create(&op).inc();
                }
                result
            })*
        }
    };
}

operations! {
    create_bucket: CreateBucketInput => CreateBucketOutput = ops::bucket::create, manage;
    delete_bucket: DeleteBucketInput => DeleteBucketOutput = ops::bucket::delete, manage;
    head_bucket: HeadBucketInput => HeadBucketOutput = ops::bucket::head, list_bucket;
    list_buckets: ListBucketsInput => ListBucketsOutput = ops::bucket::list, list_buckets;
    get_bucket_location: GetBucketLocationInput => GetBucketLocationOutput = ops::bucket::location, read;
    get_bucket_versioning: GetBucketVersioningInput => GetBucketVersioningOutput = ops::bucket::versioning, read;

    put_object: PutObjectInput => PutObjectOutput = ops::put::put, write;
    get_object: GetObjectInput => GetObjectOutput = ops::get::get, read_object;
    head_object: HeadObjectInput => HeadObjectOutput = ops::get::head, read_object;
    delete_object: DeleteObjectInput => DeleteObjectOutput = ops::delete::one, write;
    delete_objects: DeleteObjectsInput => DeleteObjectsOutput = ops::delete::many, write;
    get_object_attributes: GetObjectAttributesInput => GetObjectAttributesOutput = ops::attributes::get, read;
    copy_object: CopyObjectInput => CopyObjectOutput = ops::copy::object, copy;

    get_object_tagging: GetObjectTaggingInput => GetObjectTaggingOutput = ops::tagging::get, read;
    put_object_tagging: PutObjectTaggingInput => PutObjectTaggingOutput = ops::tagging::put, write;
    delete_object_tagging: DeleteObjectTaggingInput => DeleteObjectTaggingOutput = ops::tagging::delete, write;
    get_bucket_tagging: GetBucketTaggingInput => GetBucketTaggingOutput = ops::tagging::get_bucket, read;
    put_bucket_tagging: PutBucketTaggingInput => PutBucketTaggingOutput = ops::tagging::put_bucket, write;
    delete_bucket_tagging: DeleteBucketTaggingInput => DeleteBucketTaggingOutput = ops::tagging::delete_bucket, write;
    get_object_acl: GetObjectAclInput => GetObjectAclOutput = ops::acl::get, read;
    put_object_acl: PutObjectAclInput => PutObjectAclOutput = ops::acl::put, write;
    get_bucket_acl: GetBucketAclInput => GetBucketAclOutput = ops::acl::get_bucket, read;
    put_bucket_acl: PutBucketAclInput => PutBucketAclOutput = ops::acl::put_bucket, write;
    get_bucket_cors: GetBucketCorsInput => GetBucketCorsOutput = ops::cors::get, read;
    put_bucket_cors: PutBucketCorsInput => PutBucketCorsOutput = ops::cors::put, write;
    delete_bucket_cors: DeleteBucketCorsInput => DeleteBucketCorsOutput = ops::cors::delete, write;

    list_objects: ListObjectsInput => ListObjectsOutput = ops::list::v1, list_bucket;
    list_objects_v2: ListObjectsV2Input => ListObjectsV2Output = ops::list::v2, list_bucket;
    list_object_versions: ListObjectVersionsInput => ListObjectVersionsOutput = ops::list::versions, list_bucket;

    create_multipart_upload: CreateMultipartUploadInput => CreateMultipartUploadOutput = ops::multipart::create, write;
    upload_part: UploadPartInput => UploadPartOutput = ops::multipart::part, write;
    upload_part_copy: UploadPartCopyInput => UploadPartCopyOutput = ops::copy::part, copy;
    complete_multipart_upload: CompleteMultipartUploadInput => CompleteMultipartUploadOutput = ops::complete::complete, write;
    abort_multipart_upload: AbortMultipartUploadInput => AbortMultipartUploadOutput = ops::multipart::abort, write;
    list_parts: ListPartsInput => ListPartsOutput = ops::multipart::parts, read;
    list_multipart_uploads: ListMultipartUploadsInput => ListMultipartUploadsOutput = ops::multipart::uploads, read;
}
