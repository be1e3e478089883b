"""Generates users, groups, access keys and policies that MinIO accepts."""
import json
from pathlib import Path

BUCKETS = ["box", "vault", "open"]
USERS = [f"user{number}" for number in range(24)]
FOLDERS = ["a", "b", "é", *USERS[:2]]
READS = ["GetObject", "GetObjectVersion", "GetObjectTagging", "GetObjectVersionTagging"]
LISTINGS = ["ListBucket", "ListBucketVersions"]
OBJECT_ACTIONS = [*READS, "PutObject", "DeleteObject", "DeleteObjectVersion", "PutObjectTagging", "PutObjectVersionTagging",
                  "DeleteObjectTagging", "DeleteObjectVersionTagging", "GetObjectAttributes", "GetObjectVersionAttributes",
                  "GetObjectRetention", "PutObjectRetention", "GetObjectLegalHold", "PutObjectLegalHold", "BypassGovernanceRetention",
                  "AbortMultipartUpload", "ListMultipartUploadParts"]
BUCKET_ACTIONS = [*LISTINGS, "ListBucketMultipartUploads", "GetBucketLocation", "GetBucketPolicy", "PutBucketPolicy", "DeleteBucketPolicy",
                  "GetBucketTagging", "PutBucketTagging", "GetBucketVersioning", "PutBucketVersioning", "GetLifecycleConfiguration",
                  "PutLifecycleConfiguration", "GetBucketObjectLockConfiguration", "CreateBucket", "DeleteBucket", "ListAllMyBuckets",
                  "HeadBucket", "GetBucketCors", "PutBucketCors", "DeleteBucketCors", "ListenBucketNotification", "GetBucketPolicyStatus"]
WILDCARDS = ["Get*", "Put*", "Delete*", "List*", "*Object", "*Version*", "GetObjectVersion*", "*Bucket*", "*Tagging", "*BucketPolicy"]
RESOURCES = ["*", "*", "box/*", "vault/*", "open/*", "box", "vault", "open", "*x", "bo?", "v*", "*/a/*", "*/b/*", "*/?/*", "*/??/*",
             "box/a/tagged", "box/a", "*/${aws:username}/*", "*/${aws:userid}/*", "box/${jwt:sub}*", "*/*"]
STRINGS = [f"{qualifier}String{name}" for qualifier in ["", "", "ForAnyValue:", "ForAllValues:"]
           for name in ["Equals", "NotEquals", "Like", "NotLike", "EqualsIgnoreCase"]]
NUMBERS = ["NumericLessThan", "NumericGreaterThan", "NumericNotEquals", "NumericGreaterThanIfExists"]
DATES = ["DateLessThan", "DateGreaterThan", "DateNotEquals"]
# A key, its operators and values, and the actions for which MinIO accepts it besides `s3:*`. None stands for all.
CONDITIONS = [
    ("aws:username", STRINGS, ["user1*", "user2*", *USERS[:6]], None),
    ("aws:userid", STRINGS, ["user?", *USERS[:6]], None),
    ("aws:principaltype", STRINGS, ["User", "AssumedRole", "Account", "Anonymous"], None),
    ("aws:groups", STRINGS, ["group0", "group1"], None),
    ("aws:Referer", STRINGS, ["*", "", "http://site/"], None),
    ("aws:UserAgent", STRINGS, ["*", "app"], None),
    ("aws:SourceIp", ["IpAddress", "NotIpAddress"], ["127.0.0.0/8", "10.0.0.0/8"], None),
    ("aws:SecureTransport", ["Bool"], ["true", "false"], None),
    ("aws:CurrentTime", DATES, ["2001-01-01T00:00:00Z", "2201-01-01T00:00:00Z"], None),
    ("s3:authType", STRINGS, ["REST-HEADER", "REST-QUERY-STRING", "POST"], None),
    ("s3:signatureAge", NUMBERS, [600_000], None),
    ("s3:x-amz-content-sha256", STRINGS, ["UNSIGNED-PAYLOAD"], None),
    ("s3:prefix", STRINGS, ["", "a/", "a*", "${aws:username}/"], LISTINGS),
    ("s3:delimiter", STRINGS, ["/", ""], LISTINGS),
    ("s3:max-keys", NUMBERS, [5, 50], LISTINGS),
    ("s3:versionid", STRINGS, ["", "*", "null"], [*READS, "DeleteObject", "DeleteObjectVersion", "PutObject"]),
    ("s3:ExistingObjectTag/kind", STRINGS, ["open", "secret"], [*READS, "PutObjectTagging", "DeleteObjectTagging"]),
    ("s3:ExistingObjectTag/Kind", STRINGS, ["open", "secret"], READS),
    ("s3:RequestObjectTag/kind", STRINGS, ["open", "secret"], ["PutObject", "PutObjectTagging"]),
    ("s3:RequestObjectTagKeys", STRINGS, ["kind", "team"], ["PutObject", "PutObjectTagging"]),
    ("s3:x-amz-copy-source", STRINGS, ["box/a/tagged", "/box/*", "box/*"], ["PutObject"]),
    ("s3:x-amz-storage-class", STRINGS, ["STANDARD"], ["PutObject"]),
    ("s3:object-lock-mode", STRINGS, ["GOVERNANCE", "COMPLIANCE"], ["PutObject", "PutObjectRetention", "BypassGovernanceRetention"]),
    ("s3:object-lock-legal-hold", STRINGS, ["ON", "OFF"], ["PutObject", "PutObjectLegalHold"]),
    ("s3:object-lock-remaining-retention-days", NUMBERS, [10], ["PutObjectRetention"]),
]


def some(rng, items, most):
    return sorted(set(rng.choices(items, k=rng.randint(1, most))))


def statement(rng, effect, actions, resources):
    """It has a condition in half of the cases."""
    result = {"Effect": effect}
    if rng.random() < 0.5:
        key, operators, values, only = rng.choice(CONDITIONS)
        if rng.random() < 0.15:
            result["Condition"] = {"Null": {key: rng.random() < 0.5}}
        else:
            operator = rng.choice(operators)
            result["Condition"] = {operator: {key: some(rng, values, 2 if "String" in operator else 1)}}
        actions = [action for action in actions if only is None or action in only] or ["*"]
    names = ["*"] if rng.random() < 0.3 else some(rng, actions, 6)
    return result | {"Action": [f"s3:{name}" for name in names], "Resource": [f"arn:aws:s3:::{name}" for name in resources]}


def document(statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def identity_policy(rng):
    everything = {"Effect": "Allow", "Action": ["s3:*"], "Resource": ["arn:aws:s3:::*"]}
    statements = [everything] if rng.random() < 0.6 else []
    for effect in ["Allow"] * rng.randint(1, 3) + ["Deny"] * rng.randint(0, 2):
        made = statement(rng, effect, OBJECT_ACTIONS + BUCKET_ACTIONS + WILDCARDS, some(rng, RESOURCES, 3))
        if rng.random() < 0.15:
            made["NotResource"] = made.pop("Resource")
        elif "Condition" not in made and rng.random() < 0.05:
            made["Action"] = ["*"]
        statements.append(made)
    return document(statements)


def bucket_policy(rng, bucket):
    statements = []
    for effect in ["Allow"] * 4 + ["Deny"] * rng.randint(0, 2):
        made = statement(rng, effect, OBJECT_ACTIONS + LISTINGS, [bucket, f"{bucket}/{rng.choice(['*', '*', 'a/*'])}"])
        if any("ExistingObjectTag" in key for keys in made.get("Condition", {}).values() for key in keys):
            made["Action"] = ["s3:GetObject"]
        principals = ["*"] if rng.random() < 0.6 else some(rng, [*USERS, "user*", "arn:aws:iam:::user/user0"], 8)
        statements.append(made | {"Principal": {"AWS": principals}})
    return document(statements)


def populate(rng, work, root_user):
    """A shell script that fills the MinIO `old`, and the ids of its keys. The secret of a key is `secret-ID`."""
    def policy_file(name):
        Path(work, f"{name}.json").write_text(identity_policy(rng))
        return f"{name}.json"

    def attach(holder):
        name = f"of-{holder.split()[-1]}"
        return f"mc admin policy create old {name} {policy_file(name)}; mc admin policy attach old {name} {holder}"

    lines, keys = [], list(USERS)
    for user in USERS:
        lines.append(f"mc admin user add old {user} secret-{user}")
        if rng.random() < 0.2:
            lines.append(f"mc admin policy attach old {rng.choice(['readonly', 'writeonly', 'diagnostics'])} --user {user}")
        elif rng.random() < 0.9:
            lines.append(attach(f"--user {user}"))
    for number in range(4):
        lines += [f"mc admin group add old group{number} {' '.join(some(rng, USERS, 5))}", attach(f"--group group{number}")]
    for number, user in enumerate([root_user] * 2 + rng.sample(USERS, 16)):
        keys.append(f"key{number}")
        narrowed = f"--policy {policy_file(keys[-1])}" if number % 2 else ""
        lines.append(f"mc admin user svcacct add old {user} --access-key {keys[-1]} --secret-key secret-{keys[-1]} {narrowed}")
    return "\n".join(lines), keys


def changes(rng, work):
    """A shell script that takes rights away."""
    Path(work, "later.json").write_text(document([statement(rng, "Deny", OBJECT_ACTIONS, ["*"])]))
    disabled, narrowed = rng.sample(USERS, 2)
    return (f"mc admin user disable old {disabled}; mc admin group disable old group3; mc admin user svcacct disable old key2\n"
            f"mc admin policy create old later later.json; mc admin policy attach old later --user {narrowed}")
