"""A tree that keeps versions, and the commands that list and restore them."""
import json
import os
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.loopback import cli

HOME = {"Bucket": "home"}


def keep(node):
    cli(node, "bucket", "set", "home", "--keep-versions", "7d")
    return node


@pytest.fixture(scope="module")
def home(shared):
    return keep(shared)


@pytest.fixture
def top(home, request):
    path = Path(home.path(request.node.name))
    path.mkdir()
    return path


def versions(*args, **options):
    return run(HOLDFAST, "versions", *args, **options)


def backlog(node):
    status = node.status().get("versions", {})
    return status.get("unfinished_files", 0) + status.get("walks", 0)


def finish(node, left=0):
    # The listing makes every mount commit.
    cli(node, "versions", "list", "home:/nothing")
    wait_for("the files to finish", lambda: backlog(node) == left, seconds=300)


def history(s3, prefix, bucket="home"):
    """The bytes of each version, by key and id, and from the newest to the oldest."""
    pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket, Prefix=prefix, PaginationConfig={"PageSize": 3})
    listed = [(version["Key"], version["VersionId"]) for page in pages for version in page.get("Versions", [])]
    assert len(set(listed)) == len(listed)
    return {(key, version): s3.get_object(Bucket=bucket, Key=key, VersionId=version)["Body"].read() for key, version in listed}


def contents(node, path):
    key = os.path.relpath(path, node.mnt)
    return [data for (of, _), data in history(node.s3(), key).items() if of == key]


def restore(path, *flags, check=True):
    """The entries of the JSON output, by their paths from `path`."""
    listed = json.loads(versions("restore", path, "--json", *flags, check=check).stdout)
    return {entry["path"].partition(f"{path.name}/")[2] or entry["path"].rpartition("/")[2]: entry for entry in listed}


def outcomes(path, *flags, check=True):
    return {name: entry["outcome"] for name, entry in restore(path, *flags, check=check).items()}
