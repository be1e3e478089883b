"""Events beside a real MinIO, and MinIO's clients as consumers."""
import contextlib
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from cluster import wait_for
from event_consumers import Listener, Receiver, get_rules
from loopback import Site, cli
from s3_access import gateway
from s3_servers import Minio
from test_s3_minio import PATH, import_all, needs_mc, shell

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
