"""What a copy into a team's directory and a data loader cost on a remote mount."""
import os
from pathlib import Path

import pytest

from cluster import HOLDFAST, run

pytestmark = pytest.mark.root


def count(mount, name):
    lines = mount.run(HOLDFAST, "admin", "metrics", "--data", mount.mnt).stdout.splitlines()
    return sum(int(line.split()[1]) for line in lines if line.startswith(f"holdfast_{name}_total "))


def access_below(directory):
    return run("sh", "-c", "find . -mindepth 1 | sort | xargs getfacl -n", cwd=directory).stdout


def test_copies_into_directories_with_a_default_acl_are_queued_and_have_the_local_acls(lab, tmp_path):
    lab.cluster(hosts="a", osds=1, code="1+0")
    writer, reader = lab.mount("x"), lab.mount("y")
    source, local = tmp_path / "source", tmp_path / "local"
    for number in range(150):
        (source / f"d{number // 50}").mkdir(parents=True, exist_ok=True)
        (source / f"d{number // 50}/f{number}").write_text("text")
    run("setfacl", "-m", "u:5:r", *source.glob("d0/f1*"))
    local.mkdir()

    for name, entry in ("group", "d:g::rwx"), ("named", "d:g:77:rwx"):
        script = f"mkdir {name} && setfacl -m {entry} {name} && cp -a {source} {name}/kept && cp -r {source} {name}/inherited"
        before = count(writer, "vfs_batches")
        for place in local, writer.mnt:
            run("sh", "-c", script, cwd=place)

        # Time also ends a batch, so a slow machine has more than one.
        assert count(writer, "vfs_batches") - before <= 40
        assert access_below(writer.path(name)) == access_below(reader.path(name)) == access_below(local / name)


def test_small_files_that_are_read_in_short_calls_take_one_fetch_each(lab):
    lab.cluster(hosts="a", osds=1, code="1+0")
    writer = lab.mount("x")
    photos = {str(number): os.urandom(90_000 + 500 * number) for number in range(120)}
    for name, data in photos.items():
        Path(writer.path(name)).write_bytes(data)
    writer.run(HOLDFAST, "admin", "sync", writer.mnt)

    reader = lab.mount("y")
    # In the order of their creation, the next files would be fetched ahead.
    names = list(reversed(photos))

    def read(names, size):
        before = [count(reader, name) for name in ("objects_gets", "objects_get_bytes")]
        for name in names:
            with open(reader.path(name), "rb", buffering=0) as file:
                data = b"".join(file.read(4096) for _ in range(size // 4096))
            assert data == photos[name][:size]
        return [count(reader, name) - old for name, old in zip(("objects_gets", "objects_get_bytes"), before, strict=True)]

    _, fetched = read(names[:20], 4096)
    assert fetched <= 20 * 65536

    fetches, fetched = read(names[20:], 40 * 4096)
    assert fetches <= 120
    assert fetched <= 1.2 * sum(len(photos[name]) for name in names[20:])
