"""A dataset with the features of format level 4: clones, renamed buckets, expiring snapshots, ownership controls and new policy keys."""
import json
from dataclasses import dataclass, field
from typing import Any

from support.releases.dataset import content, digest
from support.releases.protections import ProtectedDataset, ask, refusal

CLONE, OWNED = "renamed", "owned"
OWNERSHIP = {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
POLICY = {"Version": "2012-10-17", "Statement": [{
    "Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{OWNED}/*",
    "Condition": {"NumericGreaterThan": {"s3:signatureAge": "600000"}}}]}


@dataclass
class ClonedDataset(ProtectedDataset):
    # The digests of the regular files in the clone. It shares their stripes with `home`.
    cloned: dict[str, str] = field(default_factory=dict)

    def write_to_clone(self, c: Any, key: str) -> None:
        data = content(f"{CLONE} {key}", 3000)
        c.s3().put_object(Bucket=CLONE, Key=key, Body=data)
        self.cloned[key] = digest(data)

    def populate_level_4(self, c: Any) -> None:
        c.cli("bucket", "clone", "home", "staging", "--snapshot", "first")
        c.cli("bucket", "rename", "staging", CLONE)
        self.cloned = {name: value for name, value in self.snapshots["first"].items() if name != "symlink"}
        self.write_to_clone(c, "history/replaced")
        c.cli("bucket", "clone", "home", "deleted")
        c.cli("bucket", "delete", "deleted", "--recursive", "--yes")
        # The restore first takes a snapshot that expires.
        c.cli("snapshot", "restore", "home", "first", "--path", "history/deleted")
        self.files["history/deleted"] = self.snapshots["first"]["history/deleted"]
        s3 = c.s3()
        s3.create_bucket(Bucket=OWNED, ObjectOwnership="BucketOwnerEnforced")
        s3.put_bucket_policy(Bucket=OWNED, Policy=json.dumps(POLICY))

    def modify(self, c: Any, writes: int = 30) -> None:
        """Also replaces the clone with a clone of itself."""
        super().modify(c, writes)
        c.cli("bucket", "clone", CLONE, "next")
        c.cli("bucket", "delete", CLONE, "--recursive", "--yes")
        c.cli("bucket", "rename", "next", CLONE)
        self.write_to_clone(c, f"small/{self.rounds}")

    def verify(self, c: Any) -> None:
        super().verify(c)
        s3 = c.s3()
        assert {key: digest(s3.get_object(Bucket=CLONE, Key=key)["Body"].read()) for key in self.cloned} == self.cloned
        assert not {"staging", "deleted", "next"} & {bucket["name"] for bucket in ask(c, "bucket", "list")}
        assert s3.get_bucket_ownership_controls(Bucket=OWNED)["OwnershipControls"] == OWNERSHIP
        assert refusal(s3.put_bucket_acl, Bucket=OWNED, ACL="public-read") == "AccessControlListNotSupported"
        assert json.loads(s3.get_bucket_policy(Bucket=OWNED)["Policy"]) == POLICY
