"""Fills a new cluster with everything that a fixture holds."""
import contextlib
import json
import os
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from cluster import AWS, run, wait_for
from support.clocks import Clock
from support.loopback import Site, address
from support.releases.backend_fixtures import ENCRYPTED, REPLICA, SQUASHED_TOKEN, ZONES, ThreeNodes, rotate
from support.releases.compressed import CompressedDataset
from support.releases.dataset import BUCKET, content, digest
from support.releases.fixtures import RELEASED_LEVEL, attached
from support.releases.protections import TEN_YEARS, VERSIONED, ask
from support.releases.repacked import IMPORTED_KEY
from support.releases.rotated import NEXT_KEYS
from support.releases.undeleted import NOTIFIED, USER
from support.releases.versioned import WEBHOOK, events
from support.servers.identity_providers import Provider, role

# Nothing is due, and no point expires, for as long as the fixture is used.
SCHEDULE = ["--every", "1000d", "--keep", TEN_YEARS, "--keep-daily", "off", "--verify-every", "off"]
TEN_YEARS_S = 3650 * 86400
SESSION_POLICY = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": f"arn:aws:s3:::{BUCKET}/*"}]}
ISSUER = "https://id.invalid"


@contextlib.contextmanager
def ten_years_ahead(c: Any, *options: str) -> Iterator[Callable[..., list[str]]]:
    """A temporary key lasts twelve hours at most. A copy of the stopped cluster therefore issues it ten years ahead.

    Yields a function that runs a command of `aws sts` for a role, and returns the key.
    """
    def sts(command: str, role: str, *flags: str) -> list[str]:
        env = copy.s3_env | clock.env | {"AWS_ACCESS_KEY_ID": IMPORTED_KEY[0], "AWS_SECRET_ACCESS_KEY": IMPORTED_KEY[1]}
        session = ["--role-arn", f"arn:aws:iam::0:role/{role}", "--role-session-name", "fixture"]
        issued = json.loads(run(AWS, "--endpoint-url", copy.endpoint, "sts", command, *session, *flags, env=env).stdout)["Credentials"]
        return [issued[field] for field in ("AccessKeyId", "SecretAccessKey", "SessionToken")]

    with tempfile.TemporaryDirectory(prefix="holdfast-fixture.", dir="/var/tmp") as work:
        run("cp", "-a", "--sparse=always", c.data, work)
        clock = Clock(work)
        clock.shift(TEN_YEARS_S)
        with attached(Path(work), "repacked") as copy:
            copy.env |= clock.env
            copy.options += options
            copy.start()
            yield sts


def sign_in(c: Any) -> list[str]:
    """Saves sign-in rules beside the stopped cluster, and returns a session under them. The keys are in a file, so nothing is fetched."""
    with Provider() as provider:
        provider.issuer = ISSUER
        (c.root / "jwks.json").write_text(json.dumps({"keys": [key.jwk() for key in provider.keys]}))
        (c.root / "oidc.toml").write_text(provider.section() + 'jwks-file = "jwks.json"\n' + role("staff", key=c.dataset.role_key))
        token = provider.token(sub=USER, exp=int(time.time()) + TEN_YEARS_S + 3600)

    with ten_years_ahead(c, "--oidc-file", str(c.root / "oidc.toml")) as sts:
        return sts("assume-role-with-web-identity", "staff", "--web-identity-token", token)


def save_new_keys(c: Any, file: Path) -> Path:
    file.touch(0o600)
    file.write_text(c.cli("cluster", "rotate").stdout)
    return file


def rotate_second_site(target: Any) -> None:
    """The next sync lists the copied S3 keys as exposed."""
    file = save_new_keys(target, Path(target.dir, "cluster.keys"))
    target.stop()
    target.start("--rotate-to", file)
    file.unlink()


def mount_read_only(c: ThreeNodes) -> None:
    """Leaves a read-only lease in the log."""
    c.mount.stop()
    c.mount.start("-o", "ro")
    Path(c.path("symlink")).read_bytes()
    c.mount.restart()


def replicate_to_second_site(c: Any) -> None:
    target = c.second_site().init()
    token = c.nodes[0].token("create", "site-d", "--replica", "--bucket", f"home,{VERSIONED}", "--with-keys")
    for name, bucket in [(REPLICA, "home"), (VERSIONED, VERSIONED)]:
        target.cli("replica", "create", name, "--from", f"{c.nodes[0].address}/{bucket}", "--token-file", token, *SCHEDULE)
        target.cli("replica", "sync", name)
    c.dataset.points.append(dict(c.dataset.files))
    rotate_second_site(target)
    c.dataset.write(c, "second-round", 3000)
    target.cli("replica", "sync", REPLICA)
    c.dataset.points.append(dict(c.dataset.files))
    target.kill()


def replicate_from_lost_site(c: Any) -> None:
    with tempfile.TemporaryDirectory(prefix="holdfast-fixture.", dir="/var/tmp") as work, Site(work) as site:
        source, data = site.node("a", "--init", "--osds", 1).start(), content(REPLICA, 3000)
        source.s3().put_object(Bucket="home", Key="file", Body=data)
        token = site.token(source, "create", "vault", "--replica", "--bucket", "home")
        c.cli("replica", "create", REPLICA, "--from", f"{address('a')}/home", "--token-file", token, *SCHEDULE)
        c.cli("replica", "sync", REPLICA)
        c.cli("replica", "pause", REPLICA)
    c.dataset.points.append({"file": digest(data)})


def leave_lingering(c: ThreeNodes) -> None:
    """A mount with a root-squash token lingers, resumes and lingers again. It dies with the nodes."""
    def states() -> list[str]:
        return sorted(client["state"] for client in ask(c, "client", "list") if client["kind"] == "mount")

    token = Path(c.nodes[0].token("--client", "--root-squash", "--expires", TEN_YEARS)).rename(c.root / SQUASHED_TOKEN)
    silent = c.lab.mount("silent", "home", token=str(token))
    os.listdir(silent.path("small"))
    for step, expected in [(silent.pause, "lingering"), (silent.resume, "active"), (silent.pause, "lingering")]:
        step()
        wait_for(f"the session to be {expected}", lambda expected=expected: states() == ["active", expected], 120)


def start(c: Any) -> None:
    if isinstance(c, ThreeNodes):
        for node, zone in zip(c.nodes, ZONES, strict=True):
            node.options = [*node.options, "--zone", zone]
        c.found()
    else:
        c.start()


def populate_before_rotation(c: Any, name: str) -> None:
    if name in ENCRYPTED:
        # Encrypted objects do not compress.
        c.dataset.populate_sparingly(c)
        c.dataset.populate_level_3(c, size=3000)
    else:
        c.dataset.populate(c)
        c.dataset.populate_level_2(c)
        c.dataset.populate_level_3(c)

    c.dataset.populate_level_4(c)
    c.dataset.populate_level_5(c)
    if name not in ENCRYPTED:
        c.dataset.populate_stripes(c)

    c.dataset.populate_level_6(c)
    if isinstance(c, ThreeNodes):
        # Nothing listens on the loopback interfaces of these nodes, so the event waits.
        c.dataset.write(c, "hook/waiting", 100)
        c.cli("webhook", "set", WEBHOOK, "--health")

    c.dataset.populate_level_7(c)
    if isinstance(c, ThreeNodes):
        # This event waits too.
        c.s3().put_object(Bucket=NOTIFIED, Key="waiting.jpg", Metadata={"note": "fixture"})
    else:
        c.dataset.promote_replica(c)


def populate_after_rotation(c: Any, name: str) -> None:
    c.dataset.populate_level_8(c)
    if isinstance(c, ThreeNodes):
        mount_read_only(c)

    c.dataset.populate_level_9(c)
    if name not in ENCRYPTED:
        c.dataset.populate_osds(c)

    wait_for("small writes to be packed", lambda: c.status()["metadata"]["packs"]["staged"] == 0)
    c.dataset.events = events(c, "--after", c.dataset.cursor)
    if name in ENCRYPTED:
        # The log on etcd is kept back to the previous snapshot.
        c.admin("meta", "snapshot")
        c.admin("meta", "snapshot")
    c.dataset.queue_changes(c)


def finish(c: Any, name: str) -> None:
    """Adds what only this shape of cluster has, and kills it."""
    if isinstance(c, ThreeNodes):
        replicate_to_second_site(c)
        leave_lingering(c)
        c.kill()
    elif name in ENCRYPTED:
        replicate_from_lost_site(c)
        c.kill()
    else:
        c.dataset.back_up(c, c.backup)
        (c.root / "settings.json").write_text(c.cli("cluster", "export", "--with-secrets").stdout)
        c.kill()
        with ten_years_ahead(c) as sts:
            c.dataset.temporary_key = sts("assume-role", "unused", "--policy", json.dumps(SESSION_POLICY))
        c.dataset.session = sign_in(c)


def fill(c: Any, name: str) -> None:
    """Starts the empty cluster, and leaves it killed."""
    start(c)
    assert c.status()["newest_format_level"] == RELEASED_LEVEL, "HOLDFAST must name the binary of the release"
    c.dataset = CompressedDataset()
    populate_before_rotation(c, name)

    installed = save_new_keys(c, c.root / "cluster.keys")
    rotate(c, installed)
    installed.unlink()
    save_new_keys(c, c.root / NEXT_KEYS)

    populate_after_rotation(c, name)
    c.dataset.verify(c)
    finish(c, name)
