"""An edit of the credentials file takes effect or stops the startup. The old key is never restored silently."""
import os
import pathlib
import types

import pytest

from cluster import HOLDFAST, Cluster, run
from signer import Signer, raw

NEW = ("NEWKEY", "new/secret+key=")
TEXT = f"[default]\naws_access_key_id = {NEW[0]}\naws_secret_access_key = {NEW[1]}\n"


@pytest.fixture(scope="module")
def formatted(module_work):
    cluster = Cluster(module_work, dirs=[f"{module_work}/a", f"{module_work}/b"], mount=False).start()
    cluster.stop()
    cluster.files = [pathlib.Path(directory, "credentials") for directory in cluster.dirs]
    cluster.old_keys, cluster.old_text = cluster.keys, cluster.files[0].read_text()
    return cluster


@pytest.fixture
def stopped(formatted):
    for file in formatted.files:
        file.write_text(formatted.old_text)
        run("touch", "-d", "1 hour ago", file)
    yield formatted
    formatted.destroy()


def assert_rotated(cluster):
    cluster.start()
    for keys, status in [(NEW, 200), (cluster.old_keys, 403)]:
        headers, _ = Signer(types.SimpleNamespace(keys=keys, endpoint=cluster.endpoint)).headers("GET", "/", "UNSIGNED-PAYLOAD")
        assert raw(cluster, "GET", "/", headers)[0] == status
    assert cluster.files[0].read_bytes() == cluster.files[1].read_bytes()


def refusal(cluster):
    before = [file.read_bytes() for file in cluster.files]
    result = run(*cluster.command(), check=False, timeout=60)
    assert result.returncode == 1 and NEW[1] not in result.stdout + result.stderr
    assert [file.read_bytes() for file in cluster.files] == before
    return result.stderr


@pytest.mark.parametrize("content", [
    TEXT.encode("utf-8-sig"),
    TEXT.replace("\n", "\r\n").encode("utf-16"),
    f"; geändert\n[default] # main\nAWS_ACCESS_KEY_ID: {NEW[0]}\nAWS_SECRET_ACCESS_KEY={NEW[1]}\ns3 =\n  a = b".encode("latin-1"),
], ids=["byte-order mark", "utf-16", "other spellings"])
def test_rotated_keys_replace_the_old_ones(stopped, content):
    stopped.files[0].write_bytes(content)
    assert_rotated(stopped)
    assert f"{stopped.files[1]} differ" in stopped.output


@pytest.mark.parametrize("text,message", [
    (TEXT.replace(NEW[1], f'"{NEW[1]}"'), "line 3: aws_secret_access_key: remove the quotes"),
    (TEXT.replace(NEW[0], f"{NEW[0]}  # rotated"), "line 2: aws_access_key_id: move the comment"),
    (TEXT.replace("[default]\n", ""), "line 1: put a line [default]"),
    (TEXT + "aws_access_key_id = OTHER\n", "line 4: aws_access_key_id is set a second time"),
    (TEXT + "export AWS_ACCESS_KEY_ID=OTHER\n", "line 4: expected"),
    (TEXT.replace("aws_secret", "aws_secert"), "no aws_secret_access_key"),
], ids=["quotes", "comment", "no profile", "twice", "export", "typo"])
def test_an_edit_that_does_not_parse_stops_the_startup(stopped, text, message):
    stopped.files[0].write_text(text)
    error = refusal(stopped)
    assert message in error and str(stopped.files[0]) in error


def test_an_edited_copy_is_reported_and_kept(stopped):
    stopped.files[1].write_text(TEXT)
    error = refusal(stopped)
    assert all(str(file) in error for file in stopped.files)
    stopped.files[0].write_text(TEXT)
    assert_rotated(stopped)


def test_no_file_with_contents_or_secrets_is_readable_by_other_users(work):
    c = Cluster(work, osds=1, mount=False, options=["--access-log", f"{work}/access.log"])
    os.mkdir(c.data)
    umask = os.umask(0o022)
    try:
        c.start().s3().put_object(Bucket="home", Key="private-name", Body=b"private-contents")
        pathlib.Path(work, "replaced").touch()
        for backup in ("backup", "replaced"):
            run(HOLDFAST, "admin", "meta", "backup", f"{work}/{backup}", "--data", c.data)
        c.stop()
        run(HOLDFAST, "admin", "meta", "restore", f"{work}/backup", "--yes", "--data", c.data)
    finally:
        os.umask(umask)
        c.destroy()
    assert b"private-name" in pathlib.Path(work, "backup").read_bytes()
    public = {path.name for path in pathlib.Path(work).rglob("*") if path.is_file() and path.stat().st_mode & 0o077}
    # These hold only ids and counters.
    assert public <= {"holdfast.json", "holdfast.json.room", "lock", "scrub.json", "superblock", "log", "log.room"}
