"""A request body is parsed only if its sender is authorized and its size is plausible."""
import contextlib
import types
from http.client import HTTPConnection

import pytest

from signer import Signer, raw
from support.s3.access import create_key, gateway
from support.s3.policies import allow, set_policy

BUCKET_SETTINGS = "acl cors lifecycle object-lock ownershipControls policy publicAccessBlock tagging versioning".split()
SETTINGS = [("PUT", "/home", ""), *(("PUT", "/home", f"{name}=") for name in BUCKET_SETTINGS),
            *(("PUT", "/home/a", f"{name}=") for name in ["acl", "legal-hold", "retention", "tagging"])]
DELETE, COMPLETE = ("POST", "/home", "delete="), ("POST", "/home/a", "uploadId=0000000000000001")


@pytest.fixture(scope="module")
def shared(module_work):
    with gateway(module_work) as c:
        yield c


def signed(cluster, key, method, path, query):
    return Signer(types.SimpleNamespace(keys=key, endpoint=cluster.endpoint)).headers(method, path, "UNSIGNED-PAYLOAD", {}, query)[0]


def status_before_the_body(cluster, key, request, length):
    method, path, query = request
    headers = (signed(cluster, key, *request) if key else {}) | {"Content-Length": str(length)}
    with contextlib.closing(HTTPConnection(cluster.endpoint.removeprefix("http://"), timeout=20)) as connection:
        connection.request(method, f"{path}?{query}", headers=headers)
        return connection.getresponse().status


def test_a_sender_without_rights_is_refused_before_the_body(shared):
    keys = [None, create_key(shared, "--no-bucket"), create_key(shared, "--read-only")]
    for conditions in [{}, {"StringEquals": {"s3:x-amz-acl": "private"}}]:
        set_policy(shared.s3(), "home", allow("*", "PutObject", "home/drop/*", **conditions))
        for key in keys:
            for request in [*SETTINGS, DELETE, COMPLETE]:
                assert status_before_the_body(shared, key, request, 1000) == 403, request


def test_a_setting_has_a_size_limit_of_its_own(shared):
    for request in SETTINGS:
        assert status_before_the_body(shared, shared.keys, request, (1 << 20) + 1) == 400, request


@pytest.mark.parametrize("request_line,root,element", [
    (("PUT", "/home", "lifecycle="), "LifecycleConfiguration", "<Rule><Status/></Rule>"),
    (DELETE, "Delete", "<Object><Key/></Object>"), (COMPLETE, "CompleteMultipartUpload", "<Part/>")])
def test_a_body_of_empty_elements_is_not_parsed(shared, request_line, root, element):
    method, path, query = request_line
    body = f"<{root}>{element * (1_000_000 // len(element))}</{root}>"
    status, text = raw(shared, method, f"{path}?{query}", signed(shared, shared.keys, *request_line), body)
    assert status == 400 and "elements." in text
