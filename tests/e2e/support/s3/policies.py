"""Builds and sets bucket policies."""
import functools
import json

NO = "AccessDenied"


def statement(effect, principal, actions, *resources, **conditions):
    """`principal` is a key or "*". `actions` are separated by spaces."""
    return {"Effect": effect, "Principal": {"AWS": principal[0]}, "Action": [f"s3:{name}" for name in actions.split()],
            "Resource": [f"arn:aws:s3:::{name}" for name in resources], "Condition": conditions}


allow, deny = functools.partial(statement, "Allow"), functools.partial(statement, "Deny")


def document(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def set_policy(s3, bucket, *statements):
    s3.put_bucket_policy(Bucket=bucket, Policy=document(*statements))


def block(s3, bucket, *flags):
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=dict.fromkeys(flags, True))
