"""Short forms of boto3 calls, and the errors that calls return."""
import datetime

import pytest
from botocore.exceptions import ClientError

SHORT_DAY = {"HOLDFAST_TEST_LIFECYCLE_DAY_SECONDS": "1"}
FAR = datetime.datetime(2400, 1, 1, tzinfo=datetime.UTC)


def code(call, *a, **k):
    with pytest.raises(ClientError) as e:
        call(*a, **k)
    r = e.value.response
    return r["Error"]["Code"], r["ResponseMetadata"]["HTTPStatusCode"]


def failure(call, **arguments):
    with pytest.raises(ClientError) as e:
        call(**arguments)
    return e.value.response


def tagging(tags):
    return {"Tagging": {"TagSet": [{"Key": key, "Value": value} for key, value in tags]}}


def upload_in_parts(s3, target, **options):
    upload = target | {"UploadId": s3.create_multipart_upload(**target, **options)["UploadId"]}
    etag = s3.upload_part(**upload, PartNumber=1, Body=b"data")["ETag"]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})


def set_versioning(s3, bucket, status="Enabled"):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})


def set_rules(s3, bucket, *rules):
    s3.put_bucket_lifecycle_configuration(
        Bucket=bucket, LifecycleConfiguration={"Rules": [{"Status": "Enabled", "Filter": {}} | rule for rule in rules]})
