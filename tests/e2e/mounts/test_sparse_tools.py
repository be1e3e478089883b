"""Programs that read `st_blocks` or seek for data make exact copies."""
import os
import subprocess
import sys
from pathlib import Path

import pytest

from cluster import run

pytestmark = pytest.mark.root

MIB = 1 << 20
SIZE = 64 * MIB
# It needs a process of its own. A child of the mapping's process would close its descriptor, and that writes the pages back.
MAPPER = """
import mmap, sys
with open(sys.argv[1], "r+b") as file, mmap.mmap(file.fileno(), 0) as pages:
    pages[20 << 20 : (20 << 20) + 5] = b"first"
    pages[-4:] = b"last"
    print("stored", flush=True)
    sys.stdin.read()
"""
COPIERS = [
    "cp {0} {1}/",
    "cp --sparse=always --reflink=never {0} {1}/",
    "tar -C $(dirname {0}) -cS $(basename {0}) | tar -C {1} -x",
    "rsync -S {0} {1}/",
]


@pytest.mark.parametrize("flags", ["-S --preallocate", "--preallocate", "-S --preallocate --inplace"])
def test_rsync_cuts_back_what_it_has_preallocated(shared, tmp_path, flags):
    for size in (1, 2, 4095, 4097, MIB + 1):
        (tmp_path / str(size)).write_bytes(b"x" * size)
    (tmp_path / "holes").write_bytes(bytes(MIB) + b"x" + bytes(MIB))

    target = shared.path(tmp_path.name)
    run("rsync", "-a", *flags.split(), f"{tmp_path}/", target)
    run("diff", "-r", tmp_path, target)


def test_an_allocation_counts_until_it_is_cut_off_or_closed(shared):
    path = Path(shared.path("allocated"))
    with open(path, "wb", buffering=0) as file:
        os.posix_fallocate(file.fileno(), 0, MIB)
        os.posix_fallocate(file.fileno(), MIB, MIB)
        assert path.stat().st_blocks * 512 == 2 * MIB
        file.write(bytes(4096))
        assert path.stat().st_blocks * 512 == 2 * MIB
        file.truncate(MIB)
        assert path.stat().st_blocks * 512 == MIB

    shared.drop_caches()
    assert path.stat().st_blocks * 512 == 4096


def check_copies_of_a_mapped_file(written, read, target):
    """Each program meets a file whose only data is in dirty pages."""
    for number, copier in enumerate(COPIERS):
        name = f"mapped{number}"
        Path(written, name).touch()
        os.truncate(Path(written, name), SIZE)
        assert Path(read, name).stat().st_blocks == 0

        with subprocess.Popen([sys.executable, "-c", MAPPER, Path(written, name)], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as mapper:
            assert mapper.stdout.readline() == b"stored\n"
            run("sh", "-ec", copier.format(Path(read, name), target))

        is_equal = Path(target, name).read_bytes() == bytes(20 * MIB) + b"first" + bytes(44 * MIB - 9) + b"last"
        assert is_equal, copier
        assert Path(target, name).stat().st_blocks * 512 < SIZE // 4, copier


def test_a_copy_has_the_stores_of_a_mapping(shared, tmp_path):
    check_copies_of_a_mapped_file(shared.mnt, shared.mnt, tmp_path)


def test_a_copy_on_another_mount_has_them_too(lab, tmp_path):
    lab.cluster("a", code="1+1")
    check_copies_of_a_mapped_file(lab.mount("x").mnt, lab.mount("y").mnt, tmp_path)
