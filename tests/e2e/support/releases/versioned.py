"""A dataset with the features of format level 6: versions and locks in trees, events, a webhook, a changed key and queued moves."""
import json
import os
import shutil
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from cluster import wait_for
from support.releases.dataset import content, digest
from support.releases.protections import LOCKS, TEN_YEARS, VERSIONED, ask, refusal
from support.releases.repacked import RepackedDataset, client
from support.s3.event_consumers import get_rules, put_rules, rule

LOCKED_TREE, WEBHOOK = "locked-tree", "hook"
# The webhook gets only the events below `hook/`. Outside the lab's namespaces, a test must change this address before it writes there.
WEBHOOK_PORT = 8080
RULES = [rule(WEBHOOK, prefix="hook/") | {"Id": "fixture"}]
EVENT_FIELDS = ("change", "kind", "path", "from", "size")


def finish(c: Any) -> None:
    """Waits until every closed file has its version and its event."""
    c.sync()
    wait_for("the files to finish", lambda: not any(c.status().get("versions", {}).get(name) for name in ("unfinished_files", "walks")))


def events(c: Any, *start: str) -> list[list[Any]]:
    lines = c.cli("events", "home", "--json", *start).stdout.splitlines()[1:]
    return [[event[name] for name in EVENT_FIELDS] for event in map(json.loads, lines)]


@dataclass
class VersionedDataset(RepackedDataset):
    # The key, version id and digest of each version below `kept/` in `home`.
    kept: list[list[str]] = field(default_factory=list)
    locked_version: str = ""
    # The first events of `home`, and the cursor before them.
    events: list[list[Any]] = field(default_factory=list)
    cursor: str = ""
    webhook_secret: str = ""
    # The id of a key for VERSIONED, its present secret and its former one.
    changed_key: list[str] = field(default_factory=list)

    def populate_level_6(self, c: Any) -> None:
        # This file gets the version `null`.
        self.write(c, "kept/edited", 1000)
        finish(c)
        c.cli("bucket", "set", "home", "--keep-versions", TEN_YEARS, "--keep-events", TEN_YEARS, "--yes")
        self.cursor = c.cli("events", "home").stdout.strip()
        created = c.cli("webhook", "create", WEBHOOK, "--url", f"http://127.0.0.1:{WEBHOOK_PORT}/fixture", "--bucket", "home")
        self.webhook_secret = created.stdout.strip()
        s3 = c.s3()
        put_rules(s3, "home", RULES)
        self.make_history(c)
        self.kept, self.events = self.read_versions(s3), events(c, "--after", self.cursor)
        assert len(self.kept) == 4 and {"created", "renamed", "removed"} <= {change for change, *_ in self.events}

        c.cli("bucket", "create", LOCKED_TREE)
        s3.put_bucket_versioning(Bucket=LOCKED_TREE, VersioningConfiguration={"Status": "Enabled"})
        s3.put_object_lock_configuration(Bucket=LOCKED_TREE, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
        self.locked_version = s3.put_object(Bucket=LOCKED_TREE, Key="a/b", Body=content("a/b", 500), **LOCKS["compliance"])["VersionId"]
        s3.delete_object(Bucket=LOCKED_TREE, Key="a/b")

        first = ask(c, "key", "create", "changed", "--no-bucket")
        second = ask(c, "key", "set", "changed", "--bucket", VERSIONED, "--new-secret")
        self.changed_key = [first["access_key"], second["secret_key"], first["secret_key"]]

    def make_history(self, c: Any) -> None:
        for name, size in [("kept/edited", 2000), ("kept/old-name", 3000), ("removed/private/file", 4000)]:
            self.write(c, name, size)
        os.chown(c.path("removed/private"), 1234, 1235)
        os.chmod(c.path("removed/private"), 0o710)
        finish(c)
        os.rename(c.path("kept/old-name"), c.path("kept/new-name"))
        self.files["kept/new-name"] = self.files.pop("kept/old-name")
        shutil.rmtree(c.path("removed"))
        del self.files["removed/private/file"]
        finish(c)

    def queue_changes(self, c: Any) -> None:
        """Also queues a move, a replacement, an unnamed file, a truncation and an extended attribute."""
        os.makedirs(c.path("moves/target"))
        for name in ("moved", "replacement", "replaced", "emptied"):
            Path(c.path("moves", name)).write_bytes(content(name, 300))
        os.rename(c.path("moves/moved"), c.path("moves/target/moved"))
        os.rename(c.path("moves/replacement"), c.path("moves/replaced"))
        Path(c.path("moves/emptied")).write_bytes(b"")
        os.setxattr(c.path("moves/emptied"), "user.queued", b"yes")
        with open(os.open(c.path("moves"), os.O_TMPFILE | os.O_WRONLY, 0o644), "wb", buffering=0) as unnamed:
            unnamed.write(content("named", 300))
            # A directory descriptor makes Python call linkat, which can follow the link in /proc.
            os.link(f"/proc/self/fd/{unnamed.fileno()}", c.path("moves/named"), src_dir_fd=unnamed.fileno())
        for name, seed in {"target/moved": "moved", "replaced": "replacement", "named": "named"}.items():
            self.files[f"moves/{name}"] = digest(content(seed, 300))
        self.files["moves/emptied"], self.xattrs["moves/emptied"] = digest(b""), {"user.queued": "yes"}
        super().queue_changes(c)

    def modify(self, c: Any, writes: int = 30) -> None:
        """Also restores the removed directory, and removes it again."""
        super().modify(c, writes)
        c.cli("versions", "restore", "home:/removed")
        directory = os.stat(c.path("removed/private"))
        assert (directory.st_uid, directory.st_gid, directory.st_mode) == (1234, 1235, 0o40710)
        assert Path(c.path("removed/private/file")).read_bytes() == content("removed/private/file", 4000)
        shutil.rmtree(c.path("removed"))
        c.sync()

    def read_versions(self, s3: Any, bucket: str = "home") -> list[list[str]]:
        listed = [(found["Key"], found["VersionId"]) for found in s3.list_object_versions(Bucket=bucket, Prefix="kept/")["Versions"]]
        return [[key, version, digest(s3.get_object(Bucket=bucket, Key=key, VersionId=version)["Body"].read())] for key, version in listed]

    def verify(self, c: Any) -> None:
        super().verify(c)
        s3 = c.s3()
        assert self.read_versions(s3) == self.kept
        locked = {"Bucket": LOCKED_TREE, "Key": "a/b", "VersionId": self.locked_version}
        assert s3.get_object(**locked)["Body"].read() == content("a/b", 500)
        assert refusal(s3.delete_object, **locked) == "AccessDenied"
        assert refusal(s3.get_object, Bucket=LOCKED_TREE, Key="a/b") == "NoSuchKey"
        assert events(c, "--all")[:len(self.events)] == self.events
        assert get_rules(s3, "home") == RULES
        self.verify_changed_key(c)

    def verify_changed_key(self, c: Any) -> None:
        key, secret, former_secret = self.changed_key
        client(c, [key, secret]).list_objects_v2(Bucket=VERSIONED)
        assert refusal(client(c, [key, former_secret]).list_objects_v2, Bucket=VERSIONED) == "SignatureDoesNotMatch"
