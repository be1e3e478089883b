"""A dataset with the features of format level 3: snapshots, a backup hold, quotas, versions with locks, and policies."""
import json
import os
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from support.releases.dataset import BUCKET, MIB, Dataset, content, digest

VERSIONED = "versioned"
# The longest duration. Holds and snapshots outlast it, because a cluster ignores a long downtime for a day.
TEN_YEARS = "3650d"
RETAINED_UNTIL = datetime(2099, 1, 1, tzinfo=UTC)
LOCKS: dict[str, dict[str, Any]] = {
    "compliance": {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": RETAINED_UNTIL},
    "governance": {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": RETAINED_UNTIL},
    "legal": {"ObjectLockLegalHoldStatus": "ON"},
}
LIFECYCLE = [{"ID": "tmp", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 1}}]
QUOTAS = [("home", "/", {"bytes": 1 << 30, "files": None}), ("home", "/limited", {"bytes": 100_000, "files": 10})]


def ask(c: Any, *command: object) -> Any:
    return json.loads(c.cli(*command, "--json").stdout)


def refusal(call: Any, **arguments: Any) -> str:
    with pytest.raises(ClientError) as refused:
        call(**arguments)
    return refused.value.response["Error"]["Code"]


@dataclass
class ProtectedDataset(Dataset):
    # The digests of the files in each snapshot of `home`.
    snapshots: dict[str, dict[str, str]] = field(default_factory=dict)
    # Key, version id and digest, oldest first. A delete marker has no digest.
    versions: list[list[Any]] = field(default_factory=list)
    policy: dict[str, Any] = field(default_factory=dict)
    guest: list[str] = field(default_factory=list)
    hold: int | None = None

    def snapshot(self, c: Any, name: str) -> None:
        c.cli("snapshot", "create", "home", name)
        self.snapshots[name] = dict(self.files)

    def put_version(self, s3: Any, key: str, size: int, **lock: Any) -> None:
        data = content(f"{key} {len(self.versions)}", size)
        self.versions.append([key, s3.put_object(Bucket=VERSIONED, Key=key, Body=data, **lock)["VersionId"], digest(data)])

    def populate_level_3(self, c: Any, size: int = 70_000) -> None:
        self.write(c, "limited/file", size)
        c.cli("quota", "set", "home", "--bytes", "1G")
        c.cli("quota", "set", "home", "--path", "limited", "--bytes", 100_000, "--files", 10)

        self.write(c, "history/deleted", 4 * size)
        self.write(c, "history/replaced", 2000)
        self.snapshot(c, "first")
        self.delete(c, "history/deleted")
        self.write(c, "history/replaced", 3000)
        self.fragment(c, "fragmented", 3)
        self.snapshot(c, "second")
        self.delete(c, "history/replaced")
        c.cli("snapshot", "schedule", BUCKET, "--every", "1000d", "--keep", TEN_YEARS)

        s3 = c.s3()
        s3.create_bucket(Bucket=VERSIONED, ObjectLockEnabledForBucket=True)
        s3.put_bucket_lifecycle_configuration(Bucket=VERSIONED, LifecycleConfiguration={"Rules": LIFECYCLE})
        for key, lock in LOCKS.items():
            self.put_version(s3, key, size, **lock)
        self.put_version(s3, "compliance", 500)
        self.versions.append(["legal", s3.delete_object(Bucket=VERSIONED, Key="legal")["VersionId"], None])

        key = ask(c, "key", "create", "guest", "--no-bucket")
        self.guest = [key["access_key"], key["secret_key"]]
        statement = {"Principal": {"AWS": self.guest[0]}, "Action": "s3:GetObject"}
        self.policy = {"Version": "2012-10-17", "Statement": [
            {**statement, "Effect": "Allow", "Resource": f"arn:aws:s3:::{BUCKET}/*"},
            {**statement, "Effect": "Deny", "Resource": f"arn:aws:s3:::{BUCKET}/copy"}]}
        s3.put_bucket_policy(Bucket=BUCKET, Policy=json.dumps(self.policy))
        c.sync()

    def back_up(self, c: Any, file: Path) -> None:
        c.admin("meta", "backup", file, "--keep", TEN_YEARS)
        [self.hold] = [hold["id"] for hold in ask(c, "admin", "meta", "holds")]

    def modify(self, c: Any, writes: int = 30) -> None:
        """Also takes, restores and deletes a snapshot, adds a version, and sets and removes a quota."""
        super().modify(c, writes)
        name = f"round-{self.rounds}"
        self.snapshot(c, name)
        os.unlink(c.path("limited/file"))
        c.cli("snapshot", "restore", "home", name, "--path", "limited/file")
        if self.snapshots.pop(f"round-{self.rounds - 1}", None):
            c.cli("snapshot", "delete", "home", f"round-{self.rounds - 1}")
        self.put_version(c.s3(), "governance", MIB // 8)
        c.cli("quota", "set", "home", "--path", "small", "--files", 100)
        c.cli("quota", "remove", "home", "--path", "small")

    def verify(self, c: Any) -> None:
        super().verify(c)
        for name, files in self.snapshots.items():
            root = Path(c.path(".snapshots", name))
            assert {str(p.relative_to(root)): digest(p.read_bytes()) for p in root.rglob("*") if not p.is_dir()} == files, name
        assert [(s["every_s"], s["keep_s"]) for s in ask(c, "snapshot", "schedule", BUCKET)] == [(1000 * 86400, 3650 * 86400)]
        assert self.hold is None or self.hold in [hold["id"] for hold in ask(c, "admin", "meta", "holds")]
        self.verify_quotas(c)
        self.verify_versions(c.s3())
        self.verify_policy(c.s3())

    def quotas(self) -> list[tuple[str, str, dict[str, Any]]]:
        return list(QUOTAS)

    def verify_quotas(self, c: Any) -> None:
        quotas = ask(c, "quota", "list")
        assert [(quota["bucket"], quota["path"], quota["quota"]) for quota in quotas] == self.quotas(), quotas
        assert refusal(c.s3().put_object, Bucket="home", Key="limited/more", Body=bytes(100_000)) == "QuotaExceeded"

    def verify_versions(self, s3: Any) -> None:
        listing = s3.list_object_versions(Bucket=VERSIONED)
        listed = {(entry["Key"], entry["VersionId"]): entry["IsLatest"] for entry in listing["Versions"] + listing["DeleteMarkers"]}
        latest = {key: version for key, version, _ in self.versions}
        assert listed == {(key, version): latest[key] == version for key, version, _ in self.versions}
        for number, (key, version, expected) in enumerate(self.versions):
            if expected:
                found = s3.get_object(Bucket=VERSIONED, Key=key, VersionId=version)
                assert digest(found["Body"].read()) == expected
                if number < len(LOCKS):
                    assert {name: found[name] for name in LOCKS[key]} == LOCKS[key]
                    assert refusal(s3.delete_object, Bucket=VERSIONED, Key=key, VersionId=version) == "AccessDenied"
        assert s3.get_bucket_lifecycle_configuration(Bucket=VERSIONED)["Rules"] == LIFECYCLE

    def verify_policy(self, s3: Any) -> None:
        assert json.loads(s3.get_bucket_policy(Bucket=BUCKET)["Policy"]) == self.policy
        guest = boto3.client("s3", endpoint_url=s3.meta.endpoint_url, aws_access_key_id=self.guest[0], aws_secret_access_key=self.guest[1],
                             region_name="us-east-1", config=Config(s3={"addressing_style": "path"}))
        assert digest(guest.get_object(Bucket=BUCKET, Key="large")["Body"].read()) == self.objects["large"]["sha256"]
        assert refusal(guest.get_object, Bucket=BUCKET, Key="copy") == "AccessDenied"
        assert refusal(guest.put_object, Bucket=BUCKET, Key="new", Body=b"") == "AccessDenied"
