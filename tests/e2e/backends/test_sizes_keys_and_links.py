"""`du`, keys that end and links to folders, on etcd and with an S3 store."""
import json
import os
import time
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support import backends
from support.s3.access import change, client, command, create_key, outcome
from support.s3.links import listed, share

pytestmark = [pytest.mark.full, pytest.mark.root]

ENDED = "InvalidAccessKeyId"
FILES = {"team/shared/report": os.urandom(300_000), "team/moved/note": b"note", "team/own": b"own"}


@pytest.mark.parametrize("backend", ["etcd", "store"])
def test_sizes_keys_and_links_outlast_a_kill(work, backend):
    with backends.running(backend, work) as c:
        for name, data in FILES.items():
            path = Path(c.path(name))
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(data)

        keys = {name: create_key(c, name, "--expires", "30d") for name in ["valid", "disabled", "expired"]}
        link, moved = (share(c, c.path("team", name), "--yes") for name in ["shared", "moved"])

        def read(key, name="team/shared/report"):
            return outcome(client(c, key).get_object, Bucket="home", Key=name)

        assert {read(key) for key in keys.values()} == {read(moved.key, "team/moved/note")} == {"ok"}

        change(c, "disabled", "--disable")
        change(c, "expired", "--expires", "1s")
        expired_by = time.time() + 2
        os.rename(c.path("team/moved"), c.path("team/elsewhere"))
        os.mkdir(c.path("team/moved"))
        wait_for("the expiry", lambda: time.time() >= expired_by)

        def check():
            report = json.loads(run(HOLDFAST, "du", c.path("team"), "--json").stdout)
            sizes = {row["path"]: (row["bytes"], row["files"]) for row in report["rows"]}
            assert sizes == {"": (300_007, 3), "shared": (300_000, 1), "elsewhere": (4, 1), "moved": (0, 0)}
            assert json.loads(command(c, "du", "home:/team/", "--json").stdout) == report

            assert {name: read(key) for name, key in keys.items()} == {"valid": "ok", "disabled": ENDED, "expired": ENDED}

            body = client(c, link.key).get_object(Bucket="home", Key="team/shared/report")["Body"].read()
            assert body == FILES["team/shared/report"]
            assert (read(link.key, "team/own"), read(moved.key, "team/moved/note")) == ("AccessDenied", ENDED)

        check()
        c.sync()
        c.kill()
        c.start()
        check()

        change(c, "disabled", "--enable")
        change(c, "expired", "--expires", "never")
        assert {read(key) for key in keys.values()} == {"ok"}
        wait_for("the deletion of the ended link", lambda: listed(c, moved) is None, 60)
        assert listed(c, link)
        command(c, "meta", "check")
