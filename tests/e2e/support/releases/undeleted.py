"""A dataset with the features of format level 7: undelete, locked directories, event details, a promotion and sign-in."""
import os
import shutil
import tempfile
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from support.loopback import Site, address
from support.releases.dataset import content
from support.releases.protections import LOCKS, ask, refusal
from support.releases.repacked import client
from support.releases.versioned import LOCKED_TREE, WEBHOOK_PORT, VersionedDataset, events, finish
from support.s3.access import identity
from support.s3.event_consumers import get_rules, put_rules, rule

NOTIFIED, PROMOTED, PEOPLE = "notified", "promoted", "people"
# It has a standard secret and a bearer token. Like the other webhook, it needs a new address outside the lab's namespaces.
STANDARD_WEBHOOK, BEARER_TOKEN = "standard", "the-token-of-a-fixture"
MINIO_RULES = [rule(f"arn:minio:sqs::{STANDARD_WEBHOOK}:webhook", prefix="*.jpg") | {"Id": "fixture"}]
USER = "alice"


@dataclass
class UndeletedDataset(VersionedDataset):
    # The id of the first version of `restored/file`, which was then made current again.
    restored_version: str = ""
    locked_directory_version: str = ""
    standard_secret: str = ""
    has_promotion: bool = False
    # The id of the key that the role `staff` lends, and a temporary key of USER in that role.
    role_key: str = ""
    session: list[str] = field(default_factory=list)

    def populate_level_7(self, c: Any) -> None:
        self.add_standard_webhook(c)
        self.make_deletions(c)
        self.restore_versions(c)
        self.add_role_key(c)
        self.events = events(c, "--after", self.cursor)

        locked = c.s3().put_object(Bucket=LOCKED_TREE, Key="directory/", Body=b"", **LOCKS["compliance"])
        self.locked_directory_version = locked["VersionId"]

    def add_standard_webhook(self, c: Any) -> None:
        token = Path(c.root, "bearer")
        token.write_text(BEARER_TOKEN)
        c.s3().create_bucket(Bucket=NOTIFIED)

        flags = ["--url", f"http://127.0.0.1:{WEBHOOK_PORT}/standard", "--standard-secret", "--bearer-token-file", token]
        self.standard_secret = c.cli("webhook", "create", STANDARD_WEBHOOK, "--bucket", NOTIFIED, *flags).stdout.strip()
        put_rules(c.s3(), NOTIFIED, MINIO_RULES)

    def make_deletions(self, c: Any) -> None:
        """Removes a directory with a quota and a link, and then renames another. `--last` must tell the two apart."""
        for name in ("last/project/file", "last/old-name/file"):
            self.write(c, name, 600)
        os.symlink("file", c.path("last/project/link"))
        c.cli("quota", "set", "home", "--path", "last/project", "--files", 20)
        finish(c)

        shutil.rmtree(c.path("last/project"))
        del self.files["last/project/file"]
        finish(c)

        os.rename(c.path("last/old-name"), c.path("last/new-name"))
        self.files["last/new-name/file"] = self.files.pop("last/old-name/file")
        finish(c)

    def restore_versions(self, c: Any) -> None:
        """Makes an old version current again, once over S3 and once with the command."""
        s3, target = c.s3(), {"Bucket": "home", "Key": "restored/file"}
        self.write(c, "restored/file", 700)
        finish(c)
        self.restored_version = s3.head_object(**target)["VersionId"]

        s3.put_object(**target, Body=b"second", Metadata={"note": "fixture"})
        s3.copy_object(**target, CopySource=target | {"VersionId": self.restored_version})
        s3.delete_object(**target)
        c.cli("versions", "restore", "home:/restored/file", "--version-id", self.restored_version)
        finish(c)

    def add_role_key(self, c: Any) -> None:
        policy = Path(c.root, "role.json")
        policy.write_text(identity(("Allow GetObject", f"{PEOPLE}/${{oidc:user}}/*")))
        self.role_key = ask(c, "key", "create", "staff", "--policy", policy)["access_key"]

        s3 = c.s3()
        s3.create_bucket(Bucket=PEOPLE)
        for user in (USER, "bob"):
            s3.put_object(Bucket=PEOPLE, Key=f"{user}/file", Body=content(user, 100))

    def promote_replica(self, c: Any) -> None:
        """The source listens on loopback, which the nodes of a lab cannot reach."""
        with tempfile.TemporaryDirectory(prefix="holdfast-fixture.", dir="/var/tmp") as work, Site(work) as site:
            source = site.node("a", "--init", "--osds", 1).start()
            source.s3().put_object(Bucket="home", Key="file", Body=content(PROMOTED, 800))
            token = site.token(source, "create", "successor", "--replica", "--bucket", "home")

            c.cli("replica", "create", PROMOTED, "--from", f"{address('a')}/home", "--token-file", token)
            c.cli("replica", "sync", PROMOTED)
            c.cli("replica", "promote", PROMOTED)
        self.has_promotion = True

    def modify(self, c: Any, writes: int = 30) -> None:
        """Also undoes the removal of the directory, and removes it again."""
        super().modify(c, writes)
        c.cli("versions", "restore", "home:/last", "--last")
        assert sorted(os.listdir(c.path("last"))) == ["new-name", "project"]
        assert Path(c.path("last/project/link")).read_bytes() == content("last/project/file", 600)
        assert [quota["quota"]["files"] for quota in ask(c, "quota", "list") if quota["path"] == "/last/project"] == [20]

        shutil.rmtree(c.path("last/project"))
        c.sync()

    def verify(self, c: Any) -> None:
        super().verify(c)
        s3 = c.s3()
        restored = s3.get_object(Bucket="home", Key="restored/file", VersionId=self.restored_version)
        assert restored["Body"].read() == content("restored/file", 700)
        assert get_rules(s3, NOTIFIED) == MINIO_RULES

        locked = {"Bucket": LOCKED_TREE, "Key": "directory/", "VersionId": self.locked_directory_version}
        assert s3.head_object(**locked)["ObjectLockMode"] == "COMPLIANCE"
        assert refusal(s3.delete_object, **locked) == "AccessDenied"

        if self.has_promotion:
            assert s3.get_object(Bucket=PROMOTED, Key="file")["Body"].read() == content(PROMOTED, 800)
            s3.put_object(Bucket=PROMOTED, Key="writable")
        if self.session:
            signed_in = client(c, self.session)
            assert signed_in.get_object(Bucket=PEOPLE, Key=f"{USER}/file")["Body"].read() == content(USER, 100)
            assert refusal(signed_in.get_object, Bucket=PEOPLE, Key="bob/file") == "AccessDenied"
