"""A dataset with the features of format level 9: compressed shards, a fast class, released files and root's changes of owners."""
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cluster import wait_for, write_directly
from support.releases.dataset import BLOCK, MIB, content, digest
from support.releases.protections import ask, refusal
from support.releases.rotated import RotatedDataset

# A tree without versions. Its quota has room for one file of TIGHT_BYTES.
TIGHT, TIGHT_BYTES = "tight", 3000
# Root has given this user a file that exceeds the user's quota.
OVERDRAWN, GIFT_BYTES = 41003, 2000
SHORT_WRITE = 15 * BLOCK


def savings(c: Any) -> list[int]:
    return [osd["saved"] for osd in c.status()["osds"]]


@dataclass
class CompressedDataset(RotatedDataset):
    # An S3 store has neither compression nor device classes.
    is_on_osds: bool = False

    def populate_level_9(self, c: Any) -> None:
        c.cli("bucket", "create", TIGHT)
        c.cli("quota", "set", TIGHT, "--bytes", TIGHT_BYTES + 1000)
        c.s3().put_object(Bucket=TIGHT, Key="0", Body=content("0", TIGHT_BYTES))

        c.cli("quota", "set", "home", "--user", OVERDRAWN, "--bytes", GIFT_BYTES // 2)
        self.write(c, "gift", GIFT_BYTES)
        os.chown(c.path("gift"), OVERDRAWN, OVERDRAWN)
        self.replace_within_quota(c)

    def replace_within_quota(self, c: Any) -> None:
        """The second file fits only once the first is released."""
        s3 = c.s3()
        s3.delete_object(Bucket=TIGHT, Key="0")
        s3.put_object(Bucket=TIGHT, Key="0", Body=content("0", TIGHT_BYTES))

    def populate_osds(self, c: Any) -> None:
        """Every second OSD becomes flash, which gives each of three hosts one."""
        self.is_on_osds = True
        c.cli("cluster", "set", "--compress", "zstd")
        c.cli("disk", "set", 1, 3, 5, "--class", "ssd")
        c.cli("bucket", "set", "home", "--fast-class", "ssd")
        # Each node learns the setting a little later.
        wait_for("every OSD to compress", lambda: self.is_compressed_everywhere(c))

        data = content("short", SHORT_WRITE)
        Path(c.path("short")).touch()
        write_directly(c.path("short"), 0, data)
        self.files["short"] = digest(data)
        c.sync()

    def is_compressed_everywhere(self, c: Any) -> bool:
        self.write(c, "compressed", 2 * MIB + 9)
        return min(savings(c)) > 0

    def quotas(self) -> list[tuple[str, str, dict[str, Any]]]:
        return [*super().quotas(), (TIGHT, "/", {"bytes": TIGHT_BYTES + 1000, "files": None})]

    def modify(self, c: Any, writes: int = 30) -> None:
        """Also overwrites parts of the compressed file, and replaces the file in the full quota."""
        super().modify(c, writes)
        self.replace_within_quota(c)
        if self.is_on_osds:
            self.fragment(c, "compressed", 3)

    def verify(self, c: Any) -> None:
        super().verify(c)
        s3 = c.s3()
        assert s3.get_object(Bucket=TIGHT, Key="0")["Body"].read() == content("0", TIGHT_BYTES)
        assert refusal(s3.put_object, Bucket=TIGHT, Key="1", Body=bytes(TIGHT_BYTES)) == "QuotaExceeded"
        assert os.stat(c.path("gift")).st_uid == OVERDRAWN

        if self.is_on_osds:
            assert (c.status()["compression"], ask(c, "bucket", "info", "home")["fast_class"]) == ("zstd", "ssd")
            wait_for("the saving of compression", lambda: sum(savings(c)) > MIB)
