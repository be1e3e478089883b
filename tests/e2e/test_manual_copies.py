"""Runs the commands of the pages for importing and backup, and checks the generated references."""
import contextlib
import os
import shutil
import sys
from pathlib import Path

import pytest

from cluster import HOLDFAST, REPO, run
from s3_access import gateway
from test_manual import CONTENT, Reader
from transcripts import blocks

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
        reader.follow("operate/back-up.md", "Back up files")
        Path(reader.path("link")).write_bytes(CONTENT[::-1])
        assert "dir/file" in reader.follow("use/move-in.md", "Verify the files")
    with empty_cluster(work) as reader:
        reader.follow("recover/the-whole-cluster.md", "Restore files")
        check_tree(Path(reader.mnt))


@pytest.mark.root
@pytest.mark.parametrize("fault", ["stopped", "killed", "detached before rsync"])
def test_the_backup_of_a_mount_that_is_down_fails_and_deletes_nothing(work, fault):
    with empty_cluster(work) as reader:
        make_tree(Path(reader.mnt))
        reader.follow("operate/back-up.md", "Back up files")
        script = reader.localize(blocks("operate/back-up.md", "Back up files", "sh"))
        if fault == "stopped":
            reader.stop()
        elif fault == "killed":
            reader.process.kill()
            reader.process.wait(30)
        else:
            script = f'rsync() {{ umount -l {reader.mnt}; command rsync "$@"; }}\n{script}'
        # As from cron: a failed line does not end the script.
        result = run("bash", "-c", script, cwd=work, env=reader.env, check=False)
        run("umount", "-l", reader.mnt, check=False)
        assert result.returncode != 0 and result.stderr, result
        check_tree(Path(work, "backup/files"))


@pytest.mark.root
def test_objects_are_imported_and_backed_up(work):
    keys = ["a", "a/b", "caf\u00e9 1.txt"]
    with gateway(f"{work}/other") as other, empty_cluster(work) as reader:
        config = reader.localize(blocks("use/move-in.md", "From another S3 service", "ini")).replace("https://s3.example.com", other.endpoint)
        for name, cluster in [("OTHER", other), ("HOLDFAST", reader)]:
            config = config.replace(f"{name}_KEY", cluster.keys[0]).replace(f"{name}_SECRET", cluster.keys[1])
        assert config.count("endpoint = http://127.0.0.1:") == config.count("endpoint = ") == 2
        Path(work, "rclone.conf").write_text(config)
        source, target = other.s3(), reader.s3()
        source.create_bucket(Bucket="photos")
        for key in keys:
            source.put_object(Bucket="photos", Key=key, Body=key.encode(), ContentType="image/png", Metadata={"camera": "x1"})
        reader.follow("use/move-in.md", "From another S3 service")
        reader.follow("operate/back-up.md", "Back up objects")
        for client, bucket in [(target, "photos"), (source, "photos-backup")]:
            for key in keys:
                copy = client.get_object(Bucket=bucket, Key=key)
                assert (copy["Body"].read(), copy["ContentType"], copy["Metadata"]["camera"]) == (key.encode(), "image/png", "x1")


def test_the_generated_references_match_the_binary():
    run(sys.executable, REPO / "scripts/reference-docs.py", "--check", env=os.environ | {"HOLDFAST": HOLDFAST})
