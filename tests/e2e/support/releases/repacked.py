"""A dataset with the features of format level 5: large, shared and repacked stripes, identity policies, SSE-S3 and rules in a tree."""
import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import boto3

from support.releases.clones import CLONE, ClonedDataset
from support.releases.dataset import BUCKET, MIB, content, digest
from support.releases.protections import LIFECYCLE, ask, refusal

IMPORTED_KEY = ["imported-app", "the secret of a fixture"]
IDENTITY = {"Version": "2012-10-17", "Statement": [
    {"Effect": "Allow", "Action": "s3:GetObject", "Resource": [f"arn:aws:s3:::{BUCKET}/large", "arn:aws:s3:::home/fragmented-small"]}]}
ENCRYPTION = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
TREE, STREAM = "converted", "stream"


def client(c: Any, key: list[str], service: str = "s3") -> Any:
    """A temporary key has its token as a third item."""
    return boto3.client(service, "us-east-1", endpoint_url=c.s3().meta.endpoint_url, aws_access_key_id=key[0], aws_secret_access_key=key[1],
                        aws_session_token=key[2] if key[2:] else None)


@dataclass
class RepackedDataset(ClonedDataset):
    # A temporary key of IMPORTED_KEY. Its session policy allows only the bucket `objects`.
    temporary_key: list[str] = field(default_factory=list)
    # The digests of the files in each point of the replica, oldest first.
    points: list[dict[str, str]] = field(default_factory=list)

    def write_together(self, c: Any, directory: str) -> None:
        """Files that are written back together share a stripe."""
        Path(c.path(directory)).mkdir()
        for n in range(4):
            data = content(f"{directory}/{n}", 70_000 + n)
            Path(c.path(directory, str(n))).write_bytes(data)
            self.files[f"{directory}/{n}"] = digest(data)
        c.sync()

    def populate_stripes(self, c: Any) -> None:
        """An S3 store has none of these stripes."""
        data = content(STREAM, 7 * MIB)
        c.s3().put_object(Bucket="home", Key=STREAM, Body=data)
        self.files[STREAM] = digest(data)
        [use] = ask(c, "info", f"home:/{STREAM}")["codes"]
        assert use["stripes"] == 1, f"the stream has no large stripe: {use}"
        c.admin("repack")
        assert c.status()["repack"]["copied_bytes"] > 0
        self.write_together(c, "together")
        self.delete(c, "together/1")
        c.cli("disk", "set", 0, "--class", "nvme")
        c.cli("scrub", "--deep")

    def populate_level_5(self, c: Any) -> None:
        credentials, policy = Path(c.root, "imported.credentials"), Path(c.root, "identity.json")
        credentials.write_text("[default]\naws_access_key_id = {}\naws_secret_access_key = {}\n".format(*IMPORTED_KEY))
        policy.write_text(json.dumps(IDENTITY))
        c.cli("key", "create", "app", "--import", credentials, "--policy", policy)
        c.cli("cluster", "set", "--disks-encrypted")
        s3 = c.s3()
        s3.put_bucket_encryption(Bucket=CLONE, ServerSideEncryptionConfiguration=ENCRYPTION)
        s3.create_bucket(Bucket="flat")
        s3.put_object(Bucket="flat", Key="a/b", Body=content(TREE, 500))
        c.cli("bucket", "clone", "flat", TREE, "--shape", "tree")
        s3.put_bucket_lifecycle_configuration(Bucket=TREE, LifecycleConfiguration={"Rules": LIFECYCLE})

    def modify(self, c: Any, writes: int = 30) -> None:
        """Also overwrites parts of the large stripe, and repacks."""
        super().modify(c, writes)
        if STREAM in self.files:
            self.fragment(c, STREAM, 3)
            self.write_together(c, f"together-{self.rounds}")
            c.admin("repack")

    def verify(self, c: Any) -> None:
        super().verify(c)
        s3 = c.s3()
        [rule] = s3.get_bucket_encryption(Bucket=CLONE)["ServerSideEncryptionConfiguration"]["Rules"]
        assert rule["ApplyServerSideEncryptionByDefault"] == {"SSEAlgorithm": "AES256"}
        assert s3.get_object(Bucket=TREE, Key="a/b")["Body"].read() == content(TREE, 500)
        assert s3.get_bucket_lifecycle_configuration(Bucket=TREE)["Rules"] == LIFECYCLE
        self.verify_keys(c)

    def verify_keys(self, c: Any) -> None:
        for key in filter(None, [IMPORTED_KEY, self.temporary_key]):
            s3 = client(c, key)
            assert digest(s3.get_object(Bucket=BUCKET, Key="large")["Body"].read()) == self.objects["large"]["sha256"]
            assert refusal(s3.get_object, Bucket=BUCKET, Key="copy") == refusal(s3.put_object, Bucket=BUCKET, Key="large") == "AccessDenied"
        client(c, IMPORTED_KEY).head_object(Bucket="home", Key="fragmented-small")
        if self.temporary_key:
            assert refusal(client(c, self.temporary_key).get_object, Bucket="home", Key="fragmented-small") == "AccessDenied"
