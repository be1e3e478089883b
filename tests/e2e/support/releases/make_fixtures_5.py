"""Makes tests/fixtures/level5. Run it as root with HOLDFAST set to the binary of release 0.4.0; see tests/fixtures/README.md."""
import contextlib
import json
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from cluster import AWS, run
from support.clocks import Clock
from support.loopback import Site, address
from support.releases import interface
from support.releases.backend_fixtures import ENCRYPTED, NAMES_5, REPLICA, ZONES, ThreeNodes
from support.releases.dataset import BUCKET, content, digest
from support.releases.fixtures import FIXTURES_5, RELEASE_5, attached
from support.releases.making import make_archive, populate_level_3, save_definitions, save_interface, settle
from support.releases.protections import TEN_YEARS, VERSIONED
from support.releases.repacked import IMPORTED_KEY, RepackedDataset

# Nothing is due, and no point expires, for as long as the fixture is used.
SCHEDULE = ["--every", "1000d", "--keep", TEN_YEARS, "--keep-daily", "off", "--verify-every", "off"]
TEN_YEARS_S = 3650 * 86400
SESSION_POLICY = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": f"arn:aws:s3:::{BUCKET}/*"}]}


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


def replicate_to_second_site(c: Any, flags: tuple[str, ...], between_syncs: Callable[[Any], None] | None) -> None:
    target = c.second_site().init()
    token = c.nodes[0].token("create", "site-d", "--replica", "--bucket", f"home,{VERSIONED}", *flags)
    for name, bucket in [(REPLICA, "home"), (VERSIONED, VERSIONED)]:
        target.cli("replica", "create", name, "--from", f"{c.nodes[0].address}/{bucket}", "--token-file", token, *SCHEDULE)
        target.cli("replica", "sync", name)
    c.dataset.points.append(dict(c.dataset.files))
    if between_syncs:
        between_syncs(target)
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


def start(c: Any) -> None:
    if isinstance(c, ThreeNodes):
        for node, zone in zip(c.nodes, ZONES, strict=True):
            node.options = [*node.options, "--zone", zone]
        c.found()
    else:
        c.start()


def populate_level_5(c: Any, name: str) -> None:
    populate_level_3(c, name)
    c.dataset.populate_level_4(c)
    c.dataset.populate_level_5(c)
    if name not in ENCRYPTED:
        c.dataset.populate_stripes(c)


def finish(c: Any, name: str, replica_flags: tuple[str, ...] = (), between_syncs: Callable[[Any], None] | None = None) -> None:
    """Adds what only this shape of cluster has, and kills it."""
    settle(c, name)
    c.dataset.queue_changes(c)
    c.dataset.verify(c)
    if isinstance(c, ThreeNodes):
        replicate_to_second_site(c, replica_flags, between_syncs)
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


def fill(c: Any, name: str) -> None:
    start(c)
    assert c.status()["newest_format_level"] == 5, "HOLDFAST must name the binary of release 0.4.0"
    c.dataset = RepackedDataset()
    populate_level_5(c, name)
    finish(c, name)


def main(names: list[str]) -> None:
    FIXTURES_5.mkdir(exist_ok=True)
    for name in names or [*NAMES_5, *interface.PARTS_5, "definitions"]:
        if name == "definitions":
            save_definitions(FIXTURES_5, RELEASE_5)
        elif name in interface.PARTS_5:
            save_interface(FIXTURES_5, name)
        else:
            # A large stripe needs large segments.
            make_archive(FIXTURES_5, name, fill, mib=8192)


if __name__ == "__main__":
    main(sys.argv[1:])
