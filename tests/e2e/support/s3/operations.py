"""Sends every operation of botocore's S3 model, and lists those that Holdfast implements."""
import datetime

import botocore

from support.s3.access import client, outcome, post_form

# Reads of settings that cannot be set, with their policy action and their outcome.
UNCONFIGURED = {
    "GetBucketWebsite": ("GetBucketWebsite", "NoSuchWebsiteConfiguration"),
    "GetBucketEncryption": ("GetEncryptionConfiguration", "ServerSideEncryptionConfigurationNotFoundError"),
    "GetBucketReplication": ("GetReplicationConfiguration", "ReplicationConfigurationNotFoundError"),
    "GetBucketRequestPayment": ("GetBucketRequestPayment", "ok"), "GetBucketLogging": ("GetBucketLogging", "ok"),
    "GetBucketNotification": ("GetBucketNotification", "ok"), "GetBucketNotificationConfiguration": ("GetBucketNotification", "ok"),
    "GetBucketAccelerateConfiguration": ("GetAccelerateConfiguration", "ok"),
    **{name.format(kind): (f"Get{kind}Configuration", code) for kind in ["Analytics", "IntelligentTiering", "Inventory", "Metrics"]
       for name, code in [("GetBucket{}Configuration", "NoSuchConfiguration"), ("ListBucket{}Configurations", "ok")]},
}
IMPLEMENTED = {
    "AbortMultipartUpload", "CompleteMultipartUpload", "CopyObject", "CreateBucket", "CreateMultipartUpload", "DeleteBucket",
    "DeleteObject", "DeleteObjects", "GetBucketLocation", "GetBucketVersioning", "GetObject", "GetObjectAttributes", "GetObjectTagging",
    "HeadBucket", "HeadObject", "ListBuckets", "ListMultipartUploads", "ListObjectVersions", "ListObjects", "ListObjectsV2", "ListParts",
    "PutObject", "UploadPart", "UploadPartCopy",
    "DeleteBucketCors", "DeleteBucketTagging", "DeleteObjectTagging", "GetBucketAcl", "GetBucketCors", "GetBucketTagging", "GetObjectAcl",
    "PutBucketAcl", "PutBucketCors", "PutBucketTagging", "PutObjectAcl", "PutObjectTagging",
    "DeleteBucketLifecycle", "GetBucketLifecycle", "GetBucketLifecycleConfiguration", "GetObjectLegalHold", "GetObjectLockConfiguration",
    "GetObjectRetention", "PutBucketLifecycle", "PutBucketLifecycleConfiguration", "PutBucketVersioning", "PutObjectLegalHold",
    "PutObjectLockConfiguration", "PutObjectRetention",
    "DeleteBucketPolicy", "GetBucketPolicy", "GetBucketPolicyStatus", "PutBucketPolicy",
    "DeleteBucketOwnershipControls", "GetBucketOwnershipControls", "PutBucketOwnershipControls",
    "DeleteBucketEncryption", "PutBucketEncryption", "PutBucketNotification", "PutBucketNotificationConfiguration",
    "DeletePublicAccessBlock", "GetPublicAccessBlock", "PutPublicAccessBlock", *UNCONFIGURED,
}
READS = {name for name in IMPLEMENTED if name.startswith(("Get", "Head", "List"))}
# The response to a HEAD has no error code.
DENIED = {"AccessDenied", "InvalidAccessKeyId", "SignatureDoesNotMatch", "403"}


def example(shape):
    """The smallest value of a shape of botocore's model."""
    if shape.type_name == "structure":
        return {name: example(shape.members[name]) for name in shape.required_members}
    if shape.type_name == "list":
        return [example(shape.member)]
    if shape.type_name == "string":
        return (shape.enum or ["x"])[0]
    return {"boolean": True, "blob": b"x", "map": {}, "timestamp": datetime.datetime(2030, 1, 1)}.get(shape.type_name, 1)


def contents(s3):
    names = [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]
    return {name: s3.list_objects_v2(Bucket=name).get("Contents") for name in names}


def allowed_operations(cluster, key, upload, only=None, **config):
    """Sends every operation of the S3 model to the bucket `guarded`. Returns those that passed the access check."""
    s3 = client(cluster, key, parameter_validation=False, inject_host_prefix=False, **config)
    known = {"Bucket": "guarded", "Key": "kept", "CopySource": "guarded/kept", "UploadId": upload}
    model, allowed = s3.meta.service_model, set()
    # A form upload is not part of the model.
    fields = s3.generate_presigned_post("guarded", "kept")["fields"] if key else {"key": "kept"}
    if post_form(cluster, "guarded", fields).status != 403:
        allowed.add("PostObject")
    # These two are not addressed to a bucket, and botocore signs them for other services.
    names = set(model.operation_names) - {"WriteGetObjectResponse", "ListDirectoryBuckets"}
    # The last three change the outcome of others.
    last = ["DeleteObject", "DeleteObjects", "DeleteBucketPolicy"]
    for name in sorted(names & set(only or names), key=lambda name: (name in last, name == last[-1], name)):
        arguments = {field: known.get(field, value) for field, value in example(model.operation_model(name).input_shape).items()}
        if name == "CompleteMultipartUpload":
            arguments["MultipartUpload"] = {"Parts": [{"PartNumber": 1, "ETag": "0" * 32}]}
        # Without a body these two are refused as malformed, before the access check.
        arguments |= {"PutObjectRetention": {"Retention": {}}, "PutObjectLegalHold": {"LegalHold": {"Status": "OFF"}}}.get(name, {})
        code = outcome(getattr(s3, botocore.xform_name(name)), **arguments)
        if (name, code) == ("DeleteObjects", "ok"):
            code = s3.delete_objects(**arguments).get("Errors", [{"Code": "ok"}])[0]["Code"]
        if code not in DENIED and (name in IMPLEMENTED or code != "NotImplemented"):
            allowed.add(name)
    return allowed
