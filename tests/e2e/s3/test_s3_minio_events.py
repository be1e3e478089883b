"""Events beside a real MinIO, and MinIO's clients as consumers."""
import contextlib
import json
import os
import random
import subprocess
import sys
import time
from pathlib import Path

import pytest

from cluster import Cluster, wait_for
from support.loopback import Site, cli
from support.s3.access import gateway
from support.s3.calls import set_rules
from support.s3.event_consumers import Listener, Receiver, get_rules, new_bucket, put_rules, rule
from support.s3.minio_client import PATH, import_all, needs_mc, shell
from support.servers.s3_servers import Minio

pytestmark = [pytest.mark.full, needs_mc]

KEYS = ["a b", "a+b", "dir/é 日本", "100%~*(x)&="]
ARN = "arn:minio:sqs::PRIMARY:webhook"
MINIO_PY = """
import minio, sys
client = minio.Minio(sys.argv[1], access_key=sys.argv[2], secret_key=sys.argv[3], secure=False, region="us-east-1")
for event in client.listen_bucket_notification(bucket_name="home"):
    print(event["Records"][0]["s3"]["object"]["key"], flush=True)
"""


def comparable(records):
    """Without the values that name the server, the writer or the time."""
    return sorted((r["eventName"], [r["s3"]["object"].get(field) for field in ["key", "size", "eTag"]], r["eventVersion"], r["eventSource"],
                   r["s3"]["bucket"]["arn"], r["s3"]["configurationId"], len(r["eventTime"]), sorted(r), sorted(r["s3"])) for r in records)


def test_imported_rules_give_the_records_of_a_real_minio(work, monkeypatch):
    def observe(server, s3, receiver):
        with Listener(server, "photos", ping="1") as listener:
            for key in KEYS:
                s3.put_object(Bucket="photos", Key=key, Body=key.encode())
                s3.delete_object(Bucket="photos", Key=key)
            wait_for("the records", lambda: len(listener.records) == len(receiver.records()) == 2 * len(KEYS))
        return comparable(listener.records), comparable(receiver.records()), sorted((m["EventName"], m["Key"]) for m in receiver.messages)

    with Receiver() as theirs, Receiver() as ours, gateway(work) as new:
        monkeypatch.setenv("MINIO_NOTIFY_WEBHOOK_ENABLE_PRIMARY", "on")
        monkeypatch.setenv("MINIO_NOTIFY_WEBHOOK_ENDPOINT_PRIMARY", theirs.url)
        with Minio(work) as old:
            old.keys = old.key, old.secret
            shell(work, f"mc mb old/photos; mc event add old/photos {ARN}", old=old)
            first = import_all(work, old, new)
            assert "holdfast webhook create PRIMARY" in first.stdout + first.stderr and get_rules(new.s3(), "photos") == []
            cli(new, "webhook", "create", "PRIMARY", "--url", ours.url)
            assert ["set notifications" in import_all(work, old, new).stdout for _ in range(2)] == [True, False]
            assert observe(new, new.s3(), ours) == observe(old, old.client, theirs)

            script = f"""mc event rm it/photos {ARN} --force; mc event add it/photos {ARN} --event put --prefix 'a b/' --suffix .jpg
                         mc event add it/photos {ARN} --event delete; mc event ls it/photos --json"""
            assert shell(work, script, it=new).stdout == shell(work, script, it=old).stdout


@pytest.mark.root
def test_watching_clients_see_another_gateway_and_a_mount(work):
    pytest.importorskip("minio")

    def start(name, *command):
        env = {"PATH": PATH, "HOME": work, "MC_UPDATE": "off", "MC_HOST_new": b.endpoint.replace("//", f"//{':'.join(b.keys)}@"),
               "MC_CONFIG_DIR": f"{work}/{name}.config", "PYTHONPATH": os.pathsep.join(sys.path), "PYTHONUTF8": "1"}
        output = Path(work, name)
        clients.callback(clients.enter_context(subprocess.Popen(command, env=env, stdout=clients.enter_context(output.open("w")))).kill)
        return output

    def is_seen(key):
        paths = [json.loads(line)["events"]["path"] for line in watched.read_text().splitlines()]
        return f"{b.endpoint}/home/{key}" in paths and key in listened.read_text().splitlines() and (mirror / key).exists()

    with Site(work) as site, contextlib.ExitStack() as clients:
        a = site.node("a", "--init", "--osds", 1).start()
        b = site.joiner("b", site.token(a), "--roles", "gateway").start()
        mount = site.mount("x", "a", "home", site.token(a, "--client")).start()
        s3, mirror = a.s3(), Path(work, "mirror")
        mirror.mkdir()
        watched = start("watched", "mc", "watch", "--json", "new/home")
        listened = start("listened", sys.executable, "-c", MINIO_PY, b.endpoint.removeprefix("http://"), *b.keys)
        start("mirrored", "mc", "mirror", "--watch", "--remove", "--overwrite", "new/home", mirror)
        wait_for("the clients to listen", lambda: s3.put_object(Bucket="home", Key="probe") and is_seen("probe"))
        for key in KEYS:
            s3.put_object(Bucket="home", Key=key, Body=b"object")
            wait_for(key, lambda key=key: is_seen(key))
        Path(mount.path("written")).write_text("file")
        wait_for("the mount's file", lambda: is_seen("written"))
        os.rename(mount.path("written"), mount.path("renamed"))
        wait_for("the rename", lambda: is_seen("renamed") and not (mirror / "written").exists())
        assert (mirror / "renamed").read_text() == "file"


@contextlib.contextmanager
def mirroring(work, server, source, target, *flags):
    """`mc mirror --watch` between two buckets, once it copies. Each bucket has an alias of its own, as it would on two servers."""
    url = server.endpoint.replace("//", f"//{':'.join(server.keys)}@")
    env = {"PATH": PATH, "HOME": work, "MC_UPDATE": "off", "MC_CONFIG_DIR": f"{work}/{source}.config", f"MC_HOST_{source}": url,
           f"MC_HOST_{target}": url}
    command = ["mc", "mirror", "--watch", *flags, f"{source}/{source}", f"{target}/{target}"]
    with Path(work, f"{source}.log").open("w") as log, subprocess.Popen(command, env=env, stdout=log, stderr=log) as process:
        try:
            s3 = server.s3()
            # The first copy may come from the listing.
            for probe in [f"{source}-listed", f"{source}-heard"]:
                s3.put_object(Bucket=source, Key=probe)
                wait_for(probe, lambda probe=probe: probe in contents(s3, target))
            yield
        finally:
            process.kill()


def contents(s3, bucket):
    found = {}
    for entry in s3.list_objects_v2(Bucket=bucket).get("Contents", []):
        with contextlib.suppress(s3.exceptions.NoSuchKey):
            found[entry["Key"]] = s3.get_object(Bucket=bucket, Key=entry["Key"])["Body"].read()
    return found


def test_a_two_way_mirror_keeps_keys_that_are_written_again_and_comes_to_rest(work):
    def is_at_rest():
        before = [(len(listener.records), listener.pings) for listener in listeners]
        wait_for("two pings", lambda: all(listener.pings >= pings + 2 for listener, (_, pings) in zip(listeners, before, strict=True)))
        return [len(listener.records) for listener in listeners] == [count for count, _ in before]

    with gateway(work) as c, contextlib.ExitStack() as stack:
        s3 = c.s3()
        buckets = one, other = new_bucket(s3), new_bucket(s3)
        stack.enter_context(mirroring(work, c, one, other, "--active-active"))
        stack.enter_context(mirroring(work, c, other, one, "--active-active"))
        listeners = [stack.enter_context(Listener(c, bucket, ping="1")) for bucket in buckets]
        keys = {f"key{n}": buckets[n % 2] for n in range(20)}
        for key, bucket in keys.items():
            s3.put_object(Bucket=bucket, Key=key, Body=b"first")
        wait_for("the mirrors to rest", is_at_rest)
        for key, bucket in keys.items():
            s3.delete_object(Bucket=bucket, Key=key)
            time.sleep(0.02)
            s3.put_object(Bucket=bucket, Key=key, Body=b"second")
        s3.delete_object(Bucket=other, Key=f"{one}-heard")
        wait_for("the mirrors to rest", is_at_rest)
        expected = dict.fromkeys(keys, b"second") | dict.fromkeys([f"{one}-listed", f"{other}-listed", f"{other}-heard"], b"")
        assert contents(s3, one) == contents(s3, other) == expected


@pytest.mark.root
def test_a_mirror_ends_with_an_equal_copy_after_random_changes(work):
    """mc runs its copies and removals in parallel, so the changes of one round concern different top directories."""
    def change(top):
        files = sorted(path for path in top.rglob("*") if path.is_file())
        directories = sorted(path for path in top.iterdir() if path.is_dir())
        new_name = top / f"name{rng.getrandbits(32)}"
        match rng.choice(["create", "overwrite", "move", "move directory", "move directory twice", "delete", "put"]) if files else "create":
            case "overwrite":
                rng.choice(files).write_bytes(rng.randbytes(rng.randrange(1, 99)))
            case "move":
                rng.choice(files).rename(new_name)
            case "move directory" if directories:
                rng.choice(directories).rename(new_name)
            case "move directory twice" if directories:
                moved = rng.choice(directories).rename(top / "between").rename(new_name)
                for path in sorted(moved.rglob("a"))[:1]:
                    path.unlink()
            case "delete":
                rng.choice(files).unlink()
            case "put":
                s3.put_object(Bucket="home", Key=str(rng.choice(files).relative_to(root)), Body=rng.randbytes(9))
            case _:
                (new_name / "sub").mkdir(parents=True)
                for name in ["a", "b", "sub/a"]:
                    (new_name / name).write_bytes(rng.randbytes(20))

    def old_versions():
        return [version for version in s3.list_object_versions(Bucket="home")["Versions"] if not version["IsLatest"]]

    rng = random.Random(1)
    with contextlib.ExitStack() as stack:
        c = Cluster(work, osds=1, env={"HOLDFAST_TEST_LIFECYCLE_DAY_SECONDS": "2"})
        stack.callback(c.destroy)
        s3, root = c.start().s3(), Path(c.path())
        copy = new_bucket(s3)
        s3.put_bucket_versioning(Bucket="home", VersioningConfiguration={"Status": "Enabled"})
        set_rules(s3, "home", {"NoncurrentVersionExpiration": {"NoncurrentDays": 1}},
                  {"Filter": {"Prefix": "expiring"}, "Expiration": {"Days": 2}})
        stack.enter_context(mirroring(work, c, "home", copy, "--remove", "--overwrite"))
        tops = [root / f"top{n}" for n in range(8)]
        for top in tops:
            top.mkdir()
        s3.put_object(Bucket="home", Key="expiring")
        for _ in range(8):
            for top in tops:
                change(top)
            wait_for("an equal copy", lambda: contents(s3, copy) == contents(s3, "home"))
        wait_for("the expiries", lambda: not old_versions() and "expiring" not in contents(s3, "home"))
        s3.put_object(Bucket="home", Key="last")
        wait_for("an equal copy", lambda: contents(s3, copy) == contents(s3, "home"))
        # After an error, mc would have listed both buckets again.
        assert "<ERROR>" not in Path(work, "home.log").read_text()


def test_the_libraries_of_aws_and_standard_webhooks_accept_each_record(work):
    models = pytest.importorskip("aws_lambda_powertools.utilities.parser.models")
    standardwebhooks = pytest.importorskip("standardwebhooks")
    with gateway(work, env={"HOLDFAST_TEST_LIFECYCLE_DAY_SECONDS": "1"}) as c, Receiver() as receiver:
        s3 = c.s3()
        bucket = new_bucket(s3)
        secret = cli(c, "webhook", "create", "hook", "--url", receiver.url, "--bucket", bucket, "--standard-secret").stdout.strip()
        put_rules(s3, bucket, [rule("hook")])
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        s3.put_object(Bucket=bucket, Key="a b")
        s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/a b")
        s3.delete_object(Bucket=bucket, Key="a b", VersionId=s3.delete_object(Bucket=bucket, Key="a b")["VersionId"])
        set_rules(s3, bucket, {"Filter": {"Prefix": "copy"}, "Expiration": {"Days": 1},
                               "NoncurrentVersionExpiration": {"NoncurrentDays": 1}})
        receiver.wait(6)
        messages = [standardwebhooks.Webhook(secret).verify(body, headers) for _, headers, body in receiver.attempts]
        assert len({models.S3Model.model_validate(message).Records[0].eventName for message in messages}) == 6
