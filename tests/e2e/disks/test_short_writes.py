"""Short writes are stored as whole copies. Writers wait for their packing, so they can fill the cluster too."""
import itertools
import os
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

from cluster import Cluster, filesystem
from support.loopback import Site, cli

BODY = os.urandom(60 << 10)


def fill(node):
    """Returns the keys that fit."""
    s3 = node.s3()

    def write(writer):
        for number in itertools.count():
            try:
                s3.put_object(Bucket="home", Key=f"{writer}-{number}", Body=BODY)
            except ClientError as error:
                assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 507, error
                return [f"{writer}-{stored}" for stored in range(number)]

    with ThreadPoolExecutor(4) as pool:
        return [key for keys in pool.map(write, range(4)) for key in keys]


def free_bytes(node):
    return node.status()["space"]["usable_free"]


def leave_free(node, mib):
    """Takes the rest with long writes, which saves time. Returns the bytes that are free."""
    s3, body = node.s3(), os.urandom(16 << 20)
    for number in range((free_bytes(node) - (mib << 20)) // len(body)):
        s3.put_object(Bucket="home", Key=f"long{number}", Body=body)
    return free_bytes(node)


def assert_filled(node, keys, least_bytes):
    assert len(keys) * len(BODY) > least_bytes
    cli(node, "admin", "drop-caches")
    s3 = node.s3()
    assert [key for key in keys[::97] if s3.get_object(Bucket="home", Key=key)["Body"].read() != BODY] == []


def test_short_writes_fill_the_cluster_once_repacking_is_not_paused(work):
    with Site(work) as site:
        node = site.adopt(Cluster(work, osds=6, mount=False, options=["--capacity", "420M"])).start()
        free = leave_free(node, 60)

        cli(node, "admin", "repack", "--pause")
        as_copies = len(fill(node))

        cli(node, "admin", "repack", "--resume")
        keys = fill(node)
        assert len(keys) > 1.5 * as_copies
        assert_filled(node, keys, 0.75 * free)


@pytest.mark.full
@pytest.mark.root
def test_short_writes_fill_six_disks(work):
    with Site(work) as site:
        dirs = [f"{site.enter_context(filesystem(work, 512, f'disk{number}'))}/data" for number in range(6)]
        node = site.adopt(Cluster(work, dirs=dirs, mount=False)).start()
        free = leave_free(node, 250)
        assert_filled(node, fill(node), 0.8 * free)
