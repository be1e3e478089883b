"""`holdfast snapshot` and the directory .snapshots, as a user sees them."""
import errno
import json
import os
import pathlib
import shutil
import subprocess
import threading

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support.backups import listed, snapshot
from support.servers.etcd_servers import Site, trim

pytestmark = pytest.mark.root

MIB = 1 << 20


def tree(root):
    """Everything that a snapshot must keep, by path. Hard links show as the first path of their inode."""
    found, first = {}, {}
    for path in sorted(pathlib.Path(root).rglob("*")):
        st, name = path.lstat(), str(path.relative_to(root))
        data = os.readlink(path) if path.is_symlink() else path.read_bytes() if path.is_file() else None
        xattrs = {key: os.getxattr(path, key) for key in os.listxattr(path, follow_symlinks=False)}
        found[name] = (st.st_mode, st.st_uid, st.st_mtime_ns, st.st_blocks, first.setdefault(st.st_ino, name), xattrs, data)
    return found


def make_project(root):
    project = pathlib.Path(root, "project")
    (project / "src").mkdir(parents=True)
    (project / "big").write_bytes(os.urandom(6 * MIB))
    (project / "src/small").write_text("small")
    os.link(project / "src/small", project / "link")
    os.symlink("src/small", project / "symlink")
    with open(project / "sparse", "wb") as sparse:
        sparse.seek(9 * MIB)
        sparse.write(b"end")
    os.setxattr(project / "big", "user.note", b"kept")
    os.chown(project / "src", 1234, 1234)
    os.chmod(project / "src", 0o750)
    return project


def test_a_snapshot_undoes_rm_rf_and_its_space_returns(cluster):
    c, project = cluster, make_project(cluster.path())
    snapshot(c, "create", "home", "before")
    wanted, kept = tree(project), pathlib.Path(c.path(".snapshots/before/project"))
    shutil.rmtree(project)
    assert os.listdir(c.mnt) == [] and os.listdir(c.path(".snapshots")) == ["before"]
    wait_for("the files to be reaped", lambda: listed(c)[0]["unique_bytes"] >= 6 * MIB)
    c.restart()
    assert tree(kept) == wanted and c.status()["snapshots"]["held_bytes"] >= 6 * MIB
    assert "snapshots  1, holding 6.0 MiB" in run(HOLDFAST, "status", c.data).stdout

    changes = [lambda: open(kept / "big", "r+b"), (kept / "big").unlink, (kept / "new").mkdir, lambda: (kept / "big").chmod(0),
               lambda: (kept / "big").rename(c.path("out")), lambda: os.mkdir(c.path(".snapshots/new")),
               lambda: os.setxattr(kept / "big", "user.x", b""), lambda: os.truncate(kept / "big", 0)]
    for change in changes:
        with pytest.raises(OSError) as refused:
            change()
        assert refused.value.errno == errno.EROFS

    run("cp", "-a", kept, c.path("copy"))
    assert (pathlib.Path(c.path("copy/big")).read_bytes(), listed(c)[0]["unique_bytes"] < MIB) == (wanted["big"][-1], True)
    done = json.loads(snapshot(c, "restore", "home", "before", "--path", "project", "--json").stdout)
    assert (done["restored"], done["removed"], tree(project)) == (7, 0, wanted)
    snapshot(c, "delete", "home", "before/", done["before"])
    assert not kept.exists() and tree(project) == wanted
    run(HOLDFAST, "admin", "meta", "check", "--data", c.data)
    shutil.rmtree(project)
    shutil.rmtree(c.path("copy"))
    wait_for("the space to return", lambda: c.status()["space"]["live"] < MIB and not any(c.status()["snapshots"].values()))


def test_mistakes_are_explained_and_change_nothing(cluster):
    snapshot(cluster, "create", "home", "one")
    for args, said in [
        (("create", "home", "one"), "already has a snapshot named one"),
        (("create", "nowhere", "one"), "there is no bucket nowhere"),
        (("create", "home", "a/b"), "without a slash"),
        (("delete", "home", "two"), "no snapshot named two"),
        (("restore", "home", "one", "--path", "missing"), "does not contain missing"),
        (("restore", "home", "one", "--path", ""), "--path"),
        (("schedule", "home", "--every", "1h"), "--keep"),
        (("schedule", "home", "--every", "1h", "--keep", "1m"), "at least one interval"),
        (("schedule", "home", "--every", "1s", "--keep", "30d"), "at most 2000"),
        (("schedule", "home", "--every", "1h", "--remove"), "no schedule"),
    ]:
        result = snapshot(cluster, *args, check=False)
        assert result.returncode != 0 and said in result.stderr, (args, result.stderr)
    assert [entry["name"] for entry in listed(cluster)] == ["one"]


def test_schedules_take_and_expire_only_their_own_snapshots(cluster):
    snapshot(cluster, "create", "home", "by-hand")
    snapshot(cluster, "schedule", "home", "--every", "1s", "--keep", "2s")
    assert snapshot(cluster, "schedule", "home", "--every", "1 day", "--keep", "7d").stdout.split() == "EVERY KEEP 1s 2s 1d 7d".split()
    cluster.restart()
    wait_for("five more snapshots", lambda: cluster.metrics()["holdfast_meta_scheduled_snapshots_total"] >= 5)
    snapshot(cluster, "schedule", "home", "--every", "1s", "--remove")
    intervals = [entry["every_s"] for entry in listed(cluster)]
    assert intervals.count(None) == 1 and 86400 in intervals and intervals.count(1) in (2, 3)


def test_a_flat_bucket_is_read_through_a_mount_and_restored_by_prefix(cluster):
    s3, point = cluster.s3(), os.path.join(cluster.work, "flat")
    s3.create_bucket(Bucket="photos")
    for key in ["2025/a", "2025/b", "20250", "other"]:
        s3.put_object(Bucket="photos", Key=key, Body=b"old", ContentType="image/png")
    etag = s3.head_object(Bucket="photos", Key="2025/a")["ETag"]
    snapshot(cluster, "create", "s3://photos", "s")
    s3.delete_object(Bucket="photos", Key="2025/a")
    for key in ["2025/b", "2025/c", "20250"]:
        s3.put_object(Bucket="photos", Key=key, Body=b"new")
    os.mkdir(point)
    run(HOLDFAST, "mount", cluster.data, point, "--bucket", "photos", "-o", "snapdir=history", "--background")
    try:
        assert os.listdir(f"{point}/history") == ["s"] and not os.path.exists(f"{point}/.snapshots")
        root = pathlib.Path(point, "history/s")
        files = {str(path.relative_to(root)): path.read_bytes() if path.is_file() else None for path in root.rglob("*")}
        assert files == {"2025": None, "2025/a": b"old", "2025/b": b"old", "20250": b"old", "other": b"old"}
    finally:
        run("umount", point)
    snapshot(cluster, "restore", "photos", "s", "--path", "2025/")
    keys = [entry["Key"] for entry in s3.list_objects_v2(Bucket="photos")["Contents"]]
    bodies = {key: s3.get_object(Bucket="photos", Key=key)["Body"].read() for key in keys}
    assert bodies == {"2025/a": b"old", "2025/b": b"old", "20250": b"new", "other": b"old"}
    head = s3.head_object(Bucket="photos", Key="2025/a")
    assert (head["ETag"], head["ContentType"]) == (etag, "image/png")


def test_a_restore_does_not_revive_the_headers_of_overwritten_data(cluster):
    s3 = cluster.s3()
    s3.put_object(Bucket="home", Key="file", Body=b"old", ContentEncoding="gzip", Metadata={"md5": "old"})
    pathlib.Path(cluster.path("file")).write_text("plain")
    snapshot(cluster, "create", "home", "s")
    os.unlink(cluster.path("file"))
    snapshot(cluster, "restore", "home", "s")
    got = s3.get_object(Bucket="home", Key="file")
    assert (got["Body"].read(), got.get("ContentEncoding"), "md5" in got["Metadata"]) == (b"plain", None, False)


def test_a_full_cluster_names_its_snapshots_and_deletes_them(work):
    c = Cluster(work, osds=1, s3=False, options=["--capacity", "256M"]).start()
    try:
        run("dd", "if=/dev/zero", f"of={c.path('fill')}", "bs=1M", "count=400", "conv=fsync", check=False)
        snapshot(c, "create", "home", "s")
        os.unlink(c.path("fill"))
        wait_for("the warning", lambda: any(warning.startswith("snapshots hold") for warning in c.status()["warnings"]))
        snapshot(c, "delete", "home", "s")
        wait_for("free space", lambda: c.status()["space"]["state"] == "ok")
    finally:
        c.destroy()


def test_a_tree_with_its_own_directory_of_snapshots_can_be_copied_in(cluster, work):
    source = pathlib.Path(work, "source")
    (source / ".snapshots/1").mkdir(parents=True)
    (source / ".snapshots/1/info.xml").write_text("own")
    assert not os.path.exists(cluster.path(".snapshots"))
    snapshot(cluster, "create", "home", "first")
    assert os.listdir(cluster.path(".snapshots")) == ["first"]
    snapshot(cluster, "delete", "home", "first")
    run("cp", "-a", f"{source}/.", cluster.mnt)
    snapshot(cluster, "create", "home", "s")
    assert os.listdir(cluster.mnt) == [".snapshots"] and os.listdir(cluster.path(".snapshots")) == ["1"]
    shutil.rmtree(cluster.path(".snapshots"))
    assert pathlib.Path(cluster.path(".snapshots/s/.snapshots/1/info.xml")).read_text() == "own"


def test_a_snapshot_has_the_unsynced_writes_of_remote_mounts_and_survives_the_leader(lab):
    lab.cluster()
    x, y, leader, follower = lab.mount("x"), lab.mount("y"), lab.leader(), lab.followers()[0]
    project = make_project(x.path())
    with open(y.path("project/open"), "wb", buffering=0) as unsynced:
        unsynced.write(b"before")
        follower.cli("snapshot", "create", "shared", "s")
        unsynced.write(b" and after")
    wanted = tree(x.path(".snapshots/s/project"))
    assert wanted["open"][-1] == b"before" and wanted["big"][-1] == (project / "big").read_bytes()
    shutil.rmtree(project)
    leader.kill()
    lab.leader()
    assert tree(y.path(".snapshots/s/project")) == wanted
    follower.cli("snapshot", "restore", "shared", "s")
    follower.cli("snapshot", "delete", "shared", "s")
    assert tree(project) == wanted and not os.path.exists(y.path(".snapshots/s"))
    follower.cli("admin", "meta", "check")


@pytest.mark.full
def test_a_snapshot_lives_in_etcd_and_an_s3_store(work):
    with Site(work) as site:
        site.start_etcd()
        site.start_store()
        c = site.process().start()
        project = make_project(c.path())
        snapshot(c, "create", "home", "s")
        wanted = tree(project)
        shutil.rmtree(project)
        c.sync()
        trim(c)
        c.kill()
        shutil.rmtree(f"{c.data}/meta")
        c.start()
        assert tree(c.path(".snapshots/s/project")) == wanted
        snapshot(c, "restore", "home", "s")
        snapshot(c, "delete", "home", "s")
        assert tree(project) == wanted
        run(HOLDFAST, "admin", "meta", "check", "--data", c.data)


def test_a_restore_keeps_locked_versions(cluster):
    s3, key = cluster.s3(), {"Bucket": "vault", "Key": "file"}
    s3.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
    s3.put_object(**key, Body=b"old")
    snapshot(cluster, "create", "vault", "s")
    locked = [(name, s3.put_object(Bucket="vault", Key=name, Body=b"new", ObjectLockLegalHoldStatus="ON")) for name in ["file", "later"]]
    snapshot(cluster, "restore", "vault", "s")
    assert s3.get_object(**key)["Body"].read() == b"old" and s3.list_objects_v2(Bucket="vault")["KeyCount"] == 1
    assert all(s3.get_object(Bucket="vault", Key=name, VersionId=put["VersionId"])["Body"].read() == b"new" for name, put in locked)
    run(HOLDFAST, "admin", "meta", "check", "--data", cluster.data)


def test_restic_backs_up_a_snapshot_while_the_bucket_changes(cluster):
    project, stop = make_project(cluster.path()), threading.Event()
    snapshot(cluster, "create", "home", "s")
    wanted = {name: entry[-1] for name, entry in tree(project).items()}

    def churn():
        while not stop.is_set():
            shutil.rmtree(project)
            make_project(cluster.path())

    restic = ["restic", "--no-cache", "--repo", f"{cluster.work}/repo"]
    env, writer = {**os.environ, "RESTIC_PASSWORD": "test"}, threading.Thread(target=churn)
    run(*restic, "init", env=env)
    writer.start()
    try:
        run(*restic, "backup", "project", cwd=cluster.path(".snapshots/s"), env=env)
    finally:
        stop.set()
        writer.join()
    run(*restic, "restore", "latest", "--target", f"{cluster.work}/out", env=env)
    assert {name: entry[-1] for name, entry in tree(f"{cluster.work}/out/project").items()} == wanted


@pytest.mark.full
def test_postgresql_recovers_from_a_copy_of_a_snapshot(cluster):
    programs = max(pathlib.Path("/usr/lib/postgresql").glob("*/bin"), default=None)
    if programs is None:
        pytest.skip("PostgreSQL is not installed")
    live, copy, sockets = cluster.path("db"), f"{cluster.work}/copy", f"{cluster.work}/sockets"
    os.chmod(cluster.work, 0o755)
    for directory in (live, sockets):
        os.mkdir(directory, 0o700)
        shutil.chown(directory, "nobody")

    def postgres(program, *args):
        return run(programs / program, *args, user="nobody", cwd="/", timeout=300).stdout

    def query(sql):
        return int(postgres("psql", "-h", sockets, "-Atc", sql, "postgres"))

    def start(data):
        # Without fsync, only the snapshot itself orders the log and the tables.
        settings = f"-c listen_addresses= -c fsync=off -c shared_buffers=1MB -k {sockets}"
        postgres("pg_ctl", "-D", data, "-w", "-l", f"{sockets}/log", "-o", settings, "start")

    postgres("initdb", "--no-sync", "--data-checksums", "-D", live)
    start(live)
    try:
        postgres("pgbench", "-h", sockets, "-i", "postgres")
        bench = [programs / "pgbench", "-h", sockets, "-c", "4", "-T", "600", "postgres"]
        with subprocess.Popen(bench, user="nobody", cwd="/", stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as load:
            try:
                wait_for("transactions", lambda: query("select count(*) from pgbench_history") > 500)
                committed = query("select count(*) from pgbench_history")
                snapshot(cluster, "create", "home", "s")
            finally:
                load.terminate()
    finally:
        postgres("pg_ctl", "-D", live, "-w", "-m", "immediate", "stop")
    run("cp", "-a", cluster.path(".snapshots/s/db"), copy)
    os.unlink(f"{copy}/postmaster.pid")
    start(copy)
    try:
        sums = ["sum(abalance) from pgbench_accounts", "sum(bbalance) from pgbench_branches", "sum(delta) from pgbench_history"]
        assert len({query(f"select {what}") for what in sums}) == 1
        assert query("select count(*) from pgbench_history") >= committed
    finally:
        postgres("pg_ctl", "-D", copy, "-w", "-m", "immediate", "stop")
