"""Quotas of users and groups, as ordinary users and their operator see them."""
import json
import os
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from cluster import HOLDFAST, Cluster, run, wait_for
from support.loopback import Site
from support.releases.fixtures import migrated
from support.s3.access import client, command, create_key

pytestmark = pytest.mark.root

MIB = 1 << 20
ALICE, BOB, TEAM = 41001, 41002, 41077
REFUSAL = "Disk quota exceeded"


def as_user(uid, directory, script, check=True):
    """Runs a script in which `$holdfast` is the binary. The user has no token, and cannot reach the data directory."""
    with open(HOLDFAST, "rb") as binary:
        env = {"PATH": "/usr/bin:/bin", "LC_ALL": "C", "holdfast": f"/proc/self/fd/{binary.fileno()}"}
        user = {"user": uid, "group": uid, "extra_groups": [TEAM]}
        return run("sh", "-ec", script, cwd=directory, env=env, pass_fds=[binary.fileno()], check=check, timeout=600, **user)


def fill(uid, directory, name):
    """Writes until EDQUOT, and returns the accepted bytes. Only the write may fail."""
    errors = as_user(uid, directory, f"yes | dd of={name} bs=1M iflag=fullblock", check=False).stderr
    assert [line for line in errors.splitlines() if line.startswith("dd:")] == [f"dd: error writing '{name}': {REFUSAL}"]
    return int(re.search(r"^(\d+) bytes", errors, re.M)[1])


def shown(uid, directory):
    quotas = json.loads(as_user(uid, directory, "$holdfast quota show --json").stdout)
    return {(quota["kind"], quota["id"]): (quota["bytes"], quota["quota"]["bytes"]) for quota in quotas}


def owners(cli, bucket):
    listed = json.loads(cli("quota", "list", bucket, "--owners", "--json").stdout)
    return {(quota["kind"], quota["id"]): quota for quota in listed}


def usage(cli, bucket):
    return {owner: (quota["bytes"], quota["files"]) for owner, quota in owners(cli, bucket).items() if quota["files"]}


def recount(top):
    """What `find` and `stat` say that each user and group has."""
    found = {}
    for stat in {stat.st_ino: stat for stat in (path.lstat() for path in Path(top).rglob("*"))}.values():
        for owner in [("user", stat.st_uid), ("group", stat.st_gid)]:
            size, files = found.get(owner, (0, 0))
            found[owner] = (size + (stat.st_size if stat.st_mode >> 12 == 0o10 else 0), files + 1)
    return found


@pytest.fixture
def cli(cluster):
    os.chmod(cluster.mnt, 0o1777)
    return lambda *args, **options: command(cluster, *args, **options)


def test_a_user_reaches_the_limit_sees_why_and_deletes(cluster, cli):
    c = cluster
    assert "no quota applies" in as_user(ALICE, c.mnt, "head -c 1M /dev/zero > early; ln early link; $holdfast quota show").stdout
    assert "each user" in cli("quota", "set", "home", "--default-user", "--bytes", "12M").stdout
    cli("quota", "set", "home", "--group", TEAM, "--bytes", "2M")
    assert fill(ALICE, c.mnt, "big") == 11 * MIB
    assert shown(ALICE, c.mnt) == {("user", ALICE): (12 * MIB, 12 * MIB), ("group", TEAM): (0, 2 * MIB)}
    assert re.search(rf"user {ALICE} +12.0 MiB +12.0 MiB .*\(full\)", as_user(ALICE, c.mnt, "$holdfast quota show").stdout)
    assert re.search(rf"home +user {ALICE} +12.0 MiB +12.0 MiB +2 +- +\(default\) \(full\)", cli("quota", "list").stdout)
    assert json.loads(cli("quota", "list", "--json").stdout) == []

    as_user(BOB, c.mnt, "head -c 3M /dev/zero > bobs; sync bobs")
    Path(c.path("roots")).write_bytes(bytes(13 * MIB))
    assert REFUSAL in as_user(BOB, c.mnt, f"chgrp {TEAM} bobs", check=False).stderr
    # The owner's quota holds, whoever writes.
    with pytest.raises(OSError, match="quota"), open(c.path("big"), "ab", buffering=0) as file:
        file.write(b"x")

    s3 = client(c, create_key(c, "--uid", ALICE, "--gid", ALICE))
    for size in (1, 24 * MIB):
        with pytest.raises(ClientError, match="QuotaExceeded"):
            s3.put_object(Bucket="home", Key="object", Body=bytes(size))
    assert Path(c.path("big")).read_bytes() == b"y\n" * (11 * MIB // 2)
    cli("snapshot", "create", "home", "full")
    as_user(ALICE, c.mnt, "rm big")
    s3.put_object(Bucket="home", Key="object", Body=bytes(4 * MIB))
    assert fill(ALICE, c.mnt, "again") == 7 * MIB

    assert "already above" in cli("quota", "set", "home", "--user", ALICE, "--bytes", "1M").stderr
    cli("snapshot", "restore", "home", "full")
    c.kill()
    c.start()
    wait_for("the replaced files to be freed", lambda: usage(cli, "home") == recount(c.mnt))
    cli("meta", "check")
    assert "unlimited" in cli("quota", "set", "home", "--user", ALICE, "--bytes", "unlimited").stdout
    as_user(ALICE, c.mnt, "head -c 2M /dev/zero > exempt")


def test_a_user_restores_as_much_as_the_quota_holds(cluster, cli, work):
    # The command resolves the whole path.
    os.chmod(work, 0o755)
    cli("bucket", "set", "home", "--keep-versions", "7d")
    cli("quota", "set", "home", "--user", ALICE, "--bytes", "8M", "--files", "5")
    as_user(ALICE, cluster.mnt, "mkdir tree; for n in 1 2 3 4; do head -c 2M /dev/urandom > tree/$n; done; sync tree/*")
    tree = Path(cluster.path("tree"))
    contents = {path.name: path.read_bytes() for path in tree.iterdir()}
    wait_for("a version of each file", lambda: cli("versions", "list", tree).stdout.count(" current ") == 4)

    as_user(ALICE, cluster.mnt, "rm -r tree; $holdfast versions restore tree --last")
    assert {path.name: path.read_bytes() for path in tree.iterdir()} == contents
    wait_for("the deleted inodes to be freed", lambda: usage(cli, "home") == recount(cluster.mnt))

    as_user(ALICE, cluster.mnt, "rm tree/1; head -c 1M /dev/zero > other; sync other")
    assert "the quota is exceeded" in as_user(ALICE, cluster.mnt, "$holdfast versions restore tree/1", check=False).stdout
    cli("meta", "check")


def test_the_tools_of_root_keep_the_owner_of_a_file_that_fills_its_quota(cluster, cli, work):
    cli("quota", "set", "home", "--user", ALICE, "--bytes", "5M")
    cli("quota", "set", "home", "--group", ALICE, "--bytes", "5M")
    as_user(ALICE, cluster.mnt, "yes | head -c 3M > file; chmod 600 file")
    run("cp", "-a", cluster.path("file"), work)
    run("tar", "-C", work, "-cf", f"{work}/archive", "file")

    copies = [f"rsync -aI {work}/file .", f"tar -xf {work}/archive", f"cp -a {work}/file second", f"mv {work}/file third"]
    for tool in ["sed -i 1s/y/n/ file", *copies]:
        assert run("sh", "-ec", tool, cwd=cluster.mnt).stderr == ""
        assert {(path.stat().st_uid, path.stat().st_gid) for path in Path(cluster.mnt).iterdir()} == {(ALICE, ALICE)}, tool
    assert REFUSAL in as_user(ALICE, cluster.mnt, "head -c 1 /dev/zero >> file", check=False).stderr
    cli("meta", "check")


@pytest.mark.full
def test_an_editor_of_root_that_gives_its_copy_away_first_fails_and_keeps_the_file(cluster, cli):
    cli("quota", "set", "home", "--user", ALICE, "--bytes", "5M")
    as_user(ALICE, cluster.mnt, "yes | head -c 3M > file")

    edit = run("perl", "-pi", "-e", "s/y/n/ if $. == 1", "file", cwd=cluster.mnt, check=False)
    assert edit.returncode != 0 and REFUSAL in edit.stderr
    assert Path(cluster.path("file")).read_bytes() == b"y\n" * (3 * MIB // 2) and os.stat(cluster.path("file")).st_uid == ALICE


@pytest.mark.full
def test_a_rightful_refusal_beside_other_deletions_costs_no_later_save(cluster, cli):
    def save(mib):
        return as_user(ALICE, cluster.mnt, f"rm -f checkpoint; head -c {mib}M /dev/zero > checkpoint; sync checkpoint", check=False).stderr

    def delete_others():
        while not is_done.wait(0.2):
            as_user(BOB, cluster.mnt, "echo text > other; sync other; rm other")

    cli("quota", "set", "home", "--user", ALICE, "--bytes", "30M")
    is_done = threading.Event()
    with ThreadPoolExecutor() as pool:
        deleting = pool.submit(delete_others)
        try:
            assert save(20) == ""
            with open(cluster.path("checkpoint"), "rb"):
                assert REFUSAL in save(20)
            assert [save(20) for _ in range(3)] == [""] * 3
        finally:
            is_done.set()
        deleting.result()


def upload_in_one_part(s3, key, size):
    """Returns the function that completes the upload."""
    upload = {"Bucket": "home", "Key": key, "UploadId": s3.create_multipart_upload(Bucket="home", Key=key)["UploadId"]}
    etag = s3.upload_part(**upload, PartNumber=1, Body=bytes(size))["ETag"]
    return lambda: s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"ETag": etag, "PartNumber": 1}]})


def test_a_deleted_file_makes_room_for_an_upload_and_for_chgrp(cluster, cli):
    cli("quota", "set", "home", "--group", TEAM, "--bytes", "12M")
    as_user(BOB, cluster.mnt, "head -c 10M /dev/zero > next; sync next")
    s3 = client(cluster, create_key(cluster, "--uid", ALICE, "--gid", TEAM))
    s3.put_object(Bucket="home", Key="first", Body=bytes(10 * MIB))
    complete = upload_in_one_part(s3, "second", 10 * MIB)
    with pytest.raises(ClientError, match=f"QuotaExceeded.*group {TEAM} has used {10 * MIB} of {12 * MIB} bytes"):
        complete()

    os.unlink(cluster.path("first"))
    complete()
    s3.delete_object(Bucket="home", Key="second")
    as_user(BOB, cluster.mnt, f"chgrp {TEAM} next")
    cli("meta", "check")


@pytest.mark.parametrize("bucket", ["home", "flat"])
def test_a_version_counts_for_its_owner_only_while_it_is_current(cluster, cli, bucket):
    root = cluster.s3()
    root.create_bucket(Bucket="flat")
    root.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    cli("quota", "set", bucket, "--user", ALICE, "--bytes", "10M")
    s3 = client(cluster, create_key(cluster, "--uid", ALICE))
    old = s3.put_object(Bucket=bucket, Key="old", Body=bytes(8 * MIB))["VersionId"]
    marker = s3.delete_object(Bucket=bucket, Key="old")["VersionId"]
    hidden = s3.put_object(Bucket=bucket, Key="shrunk", Body=bytes(8 * MIB))["VersionId"]
    small = s3.put_object(Bucket=bucket, Key="shrunk", Body=b"")["VersionId"]
    s3.put_object(Bucket=bucket, Key="new", Body=bytes(8 * MIB))

    for key, version in [("old", marker), ("shrunk", small)]:
        with pytest.raises(ClientError, match=f"QuotaExceeded.*user {ALICE}"):
            s3.delete_object(Bucket=bucket, Key=key, VersionId=version)
    s3.delete_object(Bucket=bucket, Key="shrunk", VersionId=hidden)
    assert usage(cli, bucket)["user", ALICE] == (8 * MIB, 2)

    s3.delete_object(Bucket=bucket, Key="new")
    s3.delete_object(Bucket=bucket, Key="old", VersionId=marker)
    assert s3.head_object(Bucket=bucket, Key="old")["VersionId"] == old
    cli("meta", "check")


def test_the_default_limit_spares_the_user_that_the_gateway_runs_as(work):
    service = 41999
    os.chown(work, service, service)
    c = Cluster(work, osds=1, mount=False)
    # The capability lets the user reach the binary.
    as_service = f"setpriv --reuid {service} --regid {service} --clear-groups --inh-caps +dac_read_search --ambient-caps +dac_read_search"
    c.command = lambda up=c.command: [*as_service.split(), *up()]
    try:
        c.start()
        command(c, "quota", "set", "home", "--default-user", "--bytes", "2M")
        for size in (17 * MIB, 3 * MIB):
            client(c, create_key(c)).put_object(Bucket="home", Key=f"shared{size}", Body=bytes(size))
            with pytest.raises(ClientError, match=f"QuotaExceeded.*user {ALICE} has used 0 of {2 * MIB} bytes"):
                client(c, create_key(c, "--uid", ALICE)).put_object(Bucket="home", Key="own", Body=bytes(size))

        command(c, "quota", "set", "home", "--user", service, "--bytes", "20M")
        with pytest.raises(ClientError, match=f"QuotaExceeded.*user {service}"):
            c.s3().put_object(Bucket="home", Key="more", Body=b"x")
        command(c, "meta", "check")
    finally:
        c.destroy()


def test_clones_and_exports_and_bad_input(cluster, cli, work):
    as_user(ALICE, cluster.mnt, "mkdir d; echo text > d/file")
    cli("quota", "set", "home", "--user", "root", "--files", "5k")
    cli("quota", "set", "home", "--group", TEAM, "--bytes", "1.5G")
    before = owners(cli, "home")
    for flags, reason in [
        (["--user", "nobody-at-all", "--bytes", "1G"], "knows no such user"),
        (["--group", "nobody-at-all", "--bytes", "1G"], "knows no such group"),
        (["--user", "4294967295", "--bytes", "1G"], "an id below"),
        (["--user", "", "--bytes", "1G"], "an id below"),
        (["--user", ALICE, "--bytes", "lots"], "lots"),
        (["--user", ALICE], "--bytes"),
        (["--user", ALICE, "--path", "d", "--bytes", "1G"], "cannot be used with"),
    ]:
        refused = cli("quota", "set", "home", *flags, check=False)
        assert refused.returncode == 2 and reason in refused.stderr, refused.stderr
    assert "no bucket absent" in cli("quota", "set", "absent", "--user", ALICE, "--bytes", "1G", check=False).stderr
    assert f"no quota is set for user {ALICE}" in cli("quota", "remove", "home", "--user", ALICE, check=False).stderr
    assert "not on a Holdfast mount" in run(HOLDFAST, "quota", "show", work, check=False).stderr
    assert owners(cli, "home") == before

    cli("bucket", "clone", "home", "copy")
    assert owners(cli, "copy") == {}
    settings, file = json.loads(cli("cluster", "export").stdout), Path(work, "settings.json")
    home = next(bucket for bucket in settings["buckets"] if bucket["name"] == "home")
    for wrong, reason in [({"kind": "user"}, "the kind of an owner"), (home["owner_quotas"][0], "listed twice")]:
        broken = {**home, "name": "copy", "owner_quotas": [*home["owner_quotas"], wrong]}
        file.write_text(json.dumps({**settings, "buckets": [broken]}))
        assert reason in cli("cluster", "import", file, check=False).stderr
    file.write_text(json.dumps({**settings, "buckets": [{**home, "name": "copy"}]}))
    cli("cluster", "import", file, "--without-quotas")
    assert owners(cli, "copy") == {}
    cli("cluster", "import", file)
    wait_for("the census", lambda: owners(cli, "copy") == {owner: {**quota, "bucket": "copy"} for owner, quota in before.items()})
    assert usage(cli, "copy") == recount(cluster.mnt)

    cli("bucket", "delete", "copy", "--recursive", "--yes")
    cli("quota", "remove", "home", "--user", "root")
    assert "has no quota in home now" in cli("quota", "remove", "home", "--group", TEAM).stdout
    assert json.loads(cli("quota", "list", "--owners", "--json").stdout) == []
    cli("meta", "check")


@pytest.mark.full
def test_the_files_of_an_earlier_release_are_counted_after_the_upgrade(work):
    with migrated(work, "queued") as c:
        c.start()

        def cli(*args, **options):
            return command(c, *args, **options)

        cli("quota", "set", "home", "--default-user", "--bytes", "1T")
        wait_for("deleted files to be freed", lambda: usage(cli, "home") == recount(c.mnt))
        cli("meta", "check")


@pytest.mark.full
@pytest.mark.timeout(900)
def test_one_user_on_eight_mounts_is_stopped_through_a_failover_and_the_others_go_on(lab):
    lab.cluster()
    mounts, leader, limit = [lab.mount(f"m{number}") for number in range(8)], lab.leader(), 96 * MIB
    cli = lab.followers()[0].cli
    os.chmod(mounts[0].mnt, 0o1777)
    cli("quota", "set", "shared", "--default-user", "--bytes", limit, "--files", "100k")
    work = "mkdir -p {0}; for n in $(seq 20); do seq $n 9000 > {0}/$n; done; sync {0}/*"

    with ThreadPoolExecutor(16) as pool:
        filling = [pool.submit(fill, ALICE, mount.mnt, mount.name) for mount in mounts]
        working = [pool.submit(as_user, BOB + number, mount.mnt, work.format(f"other{number}")) for number, mount in enumerate(mounts)]
        wait_for("a part of the quota to be used", lambda: usage(cli, "shared").get(("user", ALICE), (0,))[0] > 8 * MIB)
        leader.kill()
        sizes = [job.result() for job in filling]
        assert [job.result().stderr for job in working] == [""] * 8

    print(f"accepted {sum(sizes) / MIB} MiB under a limit of {limit / MIB} MiB")
    assert limit - MIB <= sum(sizes) <= limit + 8 * 8 * MIB
    for number, (mount, size) in enumerate(zip(mounts, sizes, strict=True)):
        assert Path(mounts[number - 1].path(mount.name)).read_bytes() == b"y\n" * (size // 2)
        assert shown(ALICE, mount.mnt) == {("user", ALICE): (sum(sizes), limit)}
        assert REFUSAL in as_user(ALICE, mount.mnt, "head -c 2M /dev/zero > more; rm more", check=False).stderr
        assert as_user(BOB + number, mount.mnt, work.format(f"later{number}")).stderr == ""

    as_user(ALICE, mounts[0].mnt, "rm more m?")
    assert fill(ALICE, mounts[0].mnt, "again") == limit
    wait_for("the usage to equal a recount", lambda: usage(cli, "shared") == recount(mounts[1].mnt))
    cli("meta", "check")


def test_a_user_of_roots_mount_is_told_of_sudo_and_quota_show(work):
    os.chmod(work, 0o755)
    with Site(work) as site:
        node = site.node("a", "--init", "--osds", 1).start()
        mount = site.mount("m", "a", "home", site.token(node, "--client"), "-o", "allow_other").start()

        for asked in ["status --data .", "top --data .", "quota list --data .", "cache warm ."]:
            why = as_user(ALICE, mount.mnt, f"$holdfast {asked}", check=False).stderr
            assert "with sudo" in why and "`holdfast quota show`" in why, asked
