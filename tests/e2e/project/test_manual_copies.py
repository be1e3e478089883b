"""Runs the commands of the pages for importing and backup, and checks the generated references."""
import contextlib
import os
import shutil
import sys
from pathlib import Path

import pytest

from cluster import HOLDFAST, REPO, run
from support.manual import CONTENT, Reader
from support.s3.access import client, create_key, gateway
from support.transcripts import blocks

HOLE_BYTES = 64 << 20


@contextlib.contextmanager
def empty_cluster(work):
    """Serves the manual's mount point from a new cluster."""
    reader = Reader(work, "data", "srv/files", RCLONE_CONFIG=f"{work}/rclone.conf")
    try:
        reader.enter("mkdir -p /srv/files\nholdfast up ./data --mount /srv/files --s3 127.0.0.1:9000")
        yield reader
    finally:
        reader.destroy()
        shutil.rmtree(reader.data, ignore_errors=True)


def configure_rclone(reader, other):
    config = reader.localize(blocks("use/move-in.md", "From another S3 service", "ini")).replace("https://s3.example.com", other.endpoint)
    for name, cluster in [("OTHER", other), ("HOLDFAST", reader)]:
        config = config.replace(f"{name}_KEY", cluster.keys[0]).replace(f"{name}_SECRET", cluster.keys[1])
    assert config.count("endpoint = http://127.0.0.1:") == config.count("endpoint = ") == 2
    Path(reader.work, "rclone.conf").write_text(config)


def make_tree(root):
    (root / "dir/empty").mkdir(parents=True)
    file = root / "dir/file"
    file.write_bytes(CONTENT)
    os.link(file, root / "link")
    (root / "symlink").symlink_to("dir/file")
    with open(root / "sparse", "wb") as sparse:
        sparse.seek(HOLE_BYTES)
        sparse.write(b"end")
    os.chown(file, 1234, 5678)
    file.chmod(0o640)
    os.setxattr(file, "user.colour", b"blue")
    os.utime(file, ns=(10**18, 10**18 + 1))


def check_tree(root):
    file = root / "dir/file"
    stat = file.stat()
    assert (stat.st_uid, stat.st_gid, stat.st_mode & 0o777, stat.st_mtime_ns) == (1234, 5678, 0o640, 10**18 + 1)
    assert file.read_bytes() == CONTENT and os.getxattr(file, "user.colour") == b"blue"
    assert file.samefile(root / "link") and os.readlink(root / "symlink") == "dir/file" and (root / "dir/empty").is_dir()
    sparse = (root / "sparse").stat()
    assert sparse.st_size == HOLE_BYTES + 3 and sparse.st_blocks * 512 < 1 << 20


@pytest.mark.root
def test_files_are_imported_backed_up_and_restored_into_a_new_cluster(work):
    make_tree(Path(work, "mnt/old"))
    with empty_cluster(work) as reader:
        reader.follow("use/move-in.md", "From a filesystem")
        reader.kill()
        reader.start()
        check_tree(Path(reader.mnt))
        assert reader.follow("use/move-in.md", "Verify the files") == ""
        reader.follow("operate/back-up.md", "Record the source")
        reader.follow("operate/back-up.md", "Back up files")
        Path(reader.path("link")).write_bytes(CONTENT[::-1])
        assert "dir/file" in reader.follow("use/move-in.md", "Verify the files")
    with empty_cluster(work) as reader:
        reader.follow("recover/the-whole-cluster.md", "Restore files")
        check_tree(Path(reader.mnt))


@pytest.mark.root
@pytest.mark.parametrize("fault", ["stopped", "killed", "detached before rsync", "founded again"])
def test_the_backup_of_a_mount_that_is_down_fails_and_deletes_nothing(work, fault):
    with empty_cluster(work) as reader:
        make_tree(Path(reader.mnt))
        reader.follow("operate/back-up.md", "Record the source")
        reader.follow("operate/back-up.md", "Back up files")
        script = reader.localize(blocks("operate/back-up.md", "Back up files", "sh"))
        if fault == "stopped":
            reader.stop()
        elif fault == "founded again":
            reader.stop()
            shutil.rmtree(reader.data)
            reader.start()
        elif fault == "killed":
            reader.process.kill()
            reader.process.wait(30)
        else:
            script = f'rsync() {{ umount -l {reader.mnt}; command rsync "$@"; }}\n{script}'
        # As from cron: a failed line does not end the script.
        result = run("bash", "-c", script, cwd=work, env=reader.env, check=False)
        run("umount", "-l", reader.mnt, check=False)
        assert result.returncode != 0 and result.stdout + result.stderr, result
        check_tree(Path(work, "backup/files"))

        # An empty record would match the empty output of a source that is down.
        record = reader.localize(blocks("operate/back-up.md", "Record the source", "sh"))
        run("bash", "-c", record, cwd=work, env=reader.env, check=False)
        assert len(Path(work, "backup/cluster-id").read_text().strip()) == 32


@pytest.mark.root
def test_objects_are_imported_and_backed_up(work):
    keys = ["a", "a/b", "caf\u00e9 1.txt"]
    with gateway(f"{work}/other") as other, empty_cluster(work) as reader:
        configure_rclone(reader, other)
        source, target = other.s3(), reader.s3()
        source.create_bucket(Bucket="photos")
        for key in keys:
            source.put_object(Bucket="photos", Key=key, Body=key.encode(), ContentType="image/png", Metadata={"camera": "x1"})
        reader.follow("use/move-in.md", "From another S3 service")
        reader.follow("operate/back-up.md", "Record the source")
        reader.follow("operate/back-up.md", "Back up objects")
        for s3, bucket in [(target, "photos"), (source, "photos-backup")]:
            for key in keys:
                copy = s3.get_object(Bucket=bucket, Key=key)
                assert (copy["Body"].read(), copy["ContentType"], copy["Metadata"]["camera"]) == (key.encode(), "image/png", "x1")


@pytest.mark.full
@pytest.mark.root
def test_a_lost_cluster_is_rebuilt_from_its_backups(work):
    page = "recover/the-whole-cluster.md"
    reader = Reader(work, "mnt/disk1/holdfast", "srv/files", RCLONE_CONFIG=f"{work}/rclone.conf")
    reader.enter("mkdir -p /mnt/disk{1..6}")
    with gateway(f"{work}/other") as other, contextlib.ExitStack() as stack:
        stack.callback(reader.destroy)
        reader.follow("deploy/by-hand.md", "One host")
        make_tree(Path(reader.mnt))
        # `dir/file` has a hard link outside this quota.
        reader.enter("holdfast quota set home --path dir --files 7 --data /mnt/disk1/holdfast")
        reader.enter("holdfast bucket create design --data /mnt/disk1/holdfast")
        make_tree(Path(work, "backup/design"))
        key, s3 = create_key(reader, "app"), reader.s3()
        s3.create_bucket(Bucket="photos")
        s3.put_bucket_versioning(Bucket="photos", VersioningConfiguration={"Status": "Enabled"})
        for body in (b"older", CONTENT):
            s3.put_object(Bucket="photos", Key="a", Body=body)
        configure_rclone(reader, other)
        for heading in ["Record the source", "Back up files", "Back up objects", "Back up the settings"]:
            reader.follow("operate/back-up.md", heading)
        assert Path(work, "backup/settings.json").stat().st_mode & 0o077 == 0
        reader.stop()
        for number in range(1, 7):
            reader.lose_disk(number)

        reader.follow(page, "Start an empty cluster")
        assert os.listdir(reader.mnt) == []
        reader.follow(page, "Restore the settings")
        assert "dir" not in reader.follow(page, "Restore files")
        reader.follow(page, "Restore another tree")
        reader.enter("holdfast mount /mnt/disk1/holdfast /srv/design --bucket design --background")
        check_tree(Path(work, "srv/design"))
        configure_rclone(reader, other)
        reader.follow(page, "Restore objects")
        reader.follow(page, "Restore the quotas")
        check_tree(Path(reader.mnt))
        assert "/dir" in reader.enter("holdfast quota list --data /mnt/disk1/holdfast")
        app = client(reader, key)
        assert app.get_object(Bucket="photos", Key="a")["Body"].read() == CONTENT
        assert app.get_bucket_versioning(Bucket="photos")["Status"] == "Enabled"
        assert len(app.list_object_versions(Bucket="photos")["Versions"]) == 1


def test_the_generated_references_match_the_binary():
    run(sys.executable, REPO / "scripts/reference-docs.py", "--check", env=os.environ | {"HOLDFAST": HOLDFAST})
