"""Writes seeded objects through one node, and checks them through another."""
import random


def put_objects(node, prefix, sizes=(700, 200_000)):
    objects = {f"{prefix}-{number}": random.Random(f"{prefix}{number}").randbytes(size) for number, size in enumerate(sizes)}
    s3 = node.s3()
    for key, body in objects.items():
        s3.put_object(Bucket="shared", Key=key, Body=body)
    return objects


def assert_objects(node, objects):
    s3 = node.s3()
    for key, body in objects.items():
        assert s3.get_object(Bucket="shared", Key=key)["Body"].read() == body, key
