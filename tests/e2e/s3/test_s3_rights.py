"""Policies where a request takes an indirect way: through a proxy, a clone or a temporary key."""
import json

import pytest

from support.s3.access import assume_role, client, command, create_key, gateway, http, identity, key_command, outcome, policy_key
from support.s3.policies import NO, allow, block, deny, set_policy


@pytest.fixture(scope="module")
def shared(module_work):
    with gateway(module_work) as c:
        yield c


def test_an_unlisted_proxy_lends_its_address_to_nobody(shared):
    def statuses(*addresses, header="X-Forwarded-For"):
        return [http(shared, "GET", "/proxied", {header: address} if address else {}).status for address in addresses]

    root = shared.s3()
    root.create_bucket(Bucket="proxied")
    set_policy(root, "proxied", *(allow("*", "ListBucket", "proxied", IpAddress={"aws:SourceIp": inside})
                                  for inside in ["127.0.0.0/8", "10.0.0.0/8"]))
    assert statuses(None, "10.0.0.1", "192.0.2.1, 10.0.0.1") == [200] * 3
    assert statuses("192.0.2.1", "10.0.0.1, 192.0.2.1", "unknown") == [403] * 3
    assert statuses("192.0.2.1", header="X-Real-IP") == statuses("for=192.0.2.1", header="Forwarded") == [403]
    assert http(shared, "GET", "/proxied", {"X-Forwarded-For": "10.0.0.1", "X-Real-IP": "192.0.2.1"}).status == 403
    for path in ["/proxied", "/absent"]:
        assert "s3-trusted-proxy" in http(shared, "GET", path, {"X-Forwarded-For": "192.0.2.1"}).text
    assert "proxy" not in http(shared, "GET", "/absent").text

    for denied, expected in [("192.0.2.0/24", [403, 200]), ("127.0.0.0/8", [403, 403])]:
        set_policy(root, "proxied", allow("*", "ListBucket", "proxied"),
                   deny("*", "ListBucket", "proxied", IpAddress={"aws:SourceIp": denied}))
        assert statuses("192.0.2.1", "10.0.0.1") == expected


def test_a_clone_keeps_the_denials_and_none_of_the_grants(shared):
    root, key = shared.s3(), create_key(shared)
    root.create_bucket(Bucket="payroll")
    root.put_object(Bucket="payroll", Key="a", Body=b"1")
    command(shared, "snapshot", "create", "payroll", "earlier")
    set_policy(root, "payroll", allow("*", "GetObject", "payroll/*"), deny(key, "*", "payroll", "pay*/*"))

    senders = [root, client(shared, key), client(shared, None)]
    for name, *flags in [("now",), ("then", "--snapshot", "earlier"), ("tree", "--shape", "tree")]:
        command(shared, "bucket", "clone", "payroll", name, *flags)
        assert [outcome(other.get_object, Bucket=name, Key="a") for other in senders] == ["ok", NO, NO]
        assert [statement["Effect"] for statement in json.loads(root.get_bucket_policy(Bucket=name)["Policy"])["Statement"]] == ["Deny"]

    set_policy(root, "payroll", deny(key, "GetObject", *(f"payroll/{number}" for number in range(600))))
    assert "do not fit the clone" in command(shared, "bucket", "clone", "payroll", "a" * 63, check=False).stderr


def test_only_a_session_with_all_of_roots_rights_corrects_a_policy(shared):
    def outcomes(key):
        set_policy(root, "shut", deny("*", "*", "shut", "shut/*"))
        s3 = client(shared, key)
        return [outcome(call, Bucket="shut") for call in [s3.list_objects_v2, s3.get_bucket_policy, s3.delete_bucket_policy]]

    root = shared.s3()
    root.create_bucket(Bucket="shut")
    assert outcomes(assume_role(shared, shared.keys)) == [NO, "ok", "ok"]
    assert outcomes(assume_role(shared, shared.keys, Policy=identity(("Allow *", "*")))) == [NO] * 3
    assert outcomes(assume_role(shared, create_key(shared))) == [NO] * 3


def test_the_list_leaves_the_access_of_a_key_to_its_policy(shared):
    key = policy_key(shared, ("Allow GetObject", "home/*", {"DateLessThan": {"aws:CurrentTime": "2020-01-01"}}))
    rows = [line.split() for line in key_command(shared, "list").stdout.splitlines()]
    assert [row[1] for row in rows if row[0] == key[0]] == ["policy"]


def test_an_allow_that_applies_to_nothing_is_not_public(shared):
    root = shared.s3()
    root.create_bucket(Bucket="bare")
    for actions, resource, is_public in [("GetObject", "bare", False), ("ListBucket", "bare/*", False),
                                         ("GetObject ListBucket", "bare", True), ("GetObject", "bare*", True)]:
        set_policy(root, "bare", allow("*", actions, resource))
        assert root.get_bucket_policy_status(Bucket="bare")["PolicyStatus"]["IsPublic"] == is_public, (actions, resource)
    block(root, "bare", "BlockPublicPolicy")
    assert outcome(lambda: set_policy(root, "bare", allow("*", "GetObject", "bare*"))) == NO
