"""A dataset with the features of format level 8: quotas of owners, restores for teams, uncovered directories and rotated keys."""
import os
import shutil
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from cluster import wait_for
from support.releases.dataset import content, digest
from support.releases.protections import ask, refusal
from support.releases.repacked import IMPORTED_KEY, client
from support.releases.undeleted import UndeletedDataset
from support.releases.versioned import events, finish

OWNER, COLLEAGUE, TEAM = 41001, 41002, 41077
OWNER_QUOTAS = {
    ("user", OWNER): {"bytes": 50_000, "files": None},
    ("group", TEAM): {"bytes": 1 << 20, "files": 30},
    ("default", None): {"bytes": 2 << 30, "files": None},
}
OWNED_BYTES, TEAM_BYTES = 40_000, 900
UNCOVERED = {"Bucket": "home", "Key": "uncovered/directory/file"}
# The output of `cluster rotate` for generation 3. No process has installed it.
NEXT_KEYS = "next.keys"


def owners(c: Any, bucket: str = "home") -> dict[tuple[str, int | None], dict[str, Any]]:
    return {(quota["kind"], quota["id"]): quota for quota in ask(c, "quota", "list", bucket, "--owners")}


def predating_secrets(c: Any) -> list[str]:
    """The warnings about secrets that a retired key has sealed."""
    status = wait_for("the status of a leader", lambda: "key_generation" in (found := c.status()) and found)
    return [found["text"] for found in status["conditions"] if found["code"] == "SecretPredatesRotation"]


@dataclass
class RotatedDataset(UndeletedDataset):
    # A key that writes as OWNER. It is the only one that was created after the rotation.
    owner_key: list[str] = field(default_factory=list)

    def populate_level_8(self, c: Any) -> None:
        """Call it after the rotation."""
        self.make_team_history(c)
        self.limit_owners(c)

        s3, data = c.s3(), content("uncovered", 400)
        s3.put_object(**UNCOVERED, Body=data)
        self.files[UNCOVERED["Key"]] = digest(data)
        self.cover_and_uncover(c)
        self.events = events(c, "--after", self.cursor)

    def make_team_history(self, c: Any) -> None:
        """Leaves a counted version of a rename, a directory from a snapshot's restore, and a link from an undelete."""
        self.write(c, "team/project/draft", TEAM_BYTES)
        os.symlink("report", c.path("team/project/link"))
        os.chown(c.path("team/project/draft"), COLLEAGUE, TEAM)
        os.chown(c.path("team/project"), COLLEAGUE, TEAM)
        os.chmod(c.path("team/project"), 0o2770)
        os.mkdir(c.path("team/empty"))
        finish(c)

        os.rename(c.path("team/project/draft"), c.path("team/project/report"))
        self.files["team/project/report"] = self.files["team/project/link"] = self.files.pop("team/project/draft")
        finish(c)

        c.cli("snapshot", "create", "home", "team")
        os.rmdir(c.path("team/empty"))
        c.cli("snapshot", "restore", "home", "team", "--path", "team/empty")
        c.cli("snapshot", "delete", "home", "team")
        self.remove_and_restore_project(c)

    def remove_and_restore_project(self, c: Any) -> None:
        shutil.rmtree(c.path("team/project"))
        finish(c)
        c.cli("versions", "restore", "home:/team/project", "--last")
        finish(c)

    def limit_owners(self, c: Any) -> None:
        c.cli("quota", "set", "home", "--user", OWNER, "--bytes", 50_000)
        c.cli("quota", "set", "home", "--group", TEAM, "--bytes", "1M", "--files", 30)
        c.cli("quota", "set", "home", "--default-user", "--bytes", "2G")

        key = ask(c, "key", "create", "owner", "--uid", OWNER, "--gid", OWNER)
        self.owner_key = [key["access_key"], key["secret_key"]]
        data = content("owned", OWNED_BYTES)
        client(c, self.owner_key).put_object(Bucket="home", Key="team/owned", Body=data)
        self.files["team/owned"] = digest(data)

    def cover_and_uncover(self, c: Any) -> None:
        """The directories leave with their last key, and return when its delete marker is removed."""
        s3 = c.s3()
        marker = s3.delete_object(**UNCOVERED)["VersionId"]
        wait_for("the directories to leave", lambda: not Path(c.path("uncovered")).exists())
        s3.delete_object(**UNCOVERED, VersionId=marker)

    def modify(self, c: Any, writes: int = 30) -> None:
        """Also removes and restores the team's directory and the uncovered key."""
        super().modify(c, writes)
        self.remove_and_restore_project(c)
        self.cover_and_uncover(c)

    def verify(self, c: Any) -> None:
        super().verify(c)
        project = os.stat(c.path("team/project"))
        assert (project.st_uid, project.st_gid, project.st_mode) == (COLLEAGUE, TEAM, 0o42770)
        assert os.listdir(c.path("team/empty")) == []
        self.verify_owners(c)

        warnings = str(predating_secrets(c))
        assert IMPORTED_KEY[0] in warnings and self.owner_key[0] not in warnings

    def verify_owners(self, c: Any) -> None:
        def usage() -> list[tuple[int, int]]:
            found = owners(c)
            return [(found[owner]["bytes"], found[owner]["files"]) for owner in [("user", OWNER), ("group", TEAM)]]

        found = owners(c)
        assert {owner: found[owner]["quota"] for owner in OWNER_QUOTAS} == OWNER_QUOTAS
        # A restored file counts twice until its former inode is freed.
        wait_for("the usage of the owners", lambda: usage() == [(OWNED_BYTES, 1), (TEAM_BYTES, 2)])
        too_much = {"Bucket": "home", "Key": "team/more", "Body": bytes(OWNED_BYTES)}
        assert refusal(client(c, self.owner_key).put_object, **too_much) == "QuotaExceeded"
