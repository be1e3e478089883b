"""The Debian packages of this tree and of the previous release. Each is kept under target/ until its binary or packaging/ changes."""
import fcntl
import hashlib
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from cluster import HOLDFAST, REPO, run
from support.packages import ANY_BUILD
from support.releases.fixtures import RELEASE, require_release

KEPT = REPO / "target/systemd-packages"
# What packaging/build.sh reads.
SOURCES = ["packaging", "docs", "fio-jobs", "README.md", "CHANGELOG.md", "LICENSE", "book.toml"]
# test_package.py checks the real notices, which take a call of cargo.
NO_NOTICES = '#!/bin/sh\nmkdir -p "$1" && touch "$1/THIRD-PARTY-NOTICES.txt"\n'
# A GCC from outside Debian can put its own libgcc first, and no package owns that file. The releases' build.sh fails on it.
SYSTEM_LIBRARIES = {"LD_LIBRARY_PATH": f"/lib/{os.uname().machine}-linux-gnu"}


def current():
    def copy_sources(target):
        run("cp", "-r", *SOURCES, target, cwd=REPO)
        (target / "packaging/notices.py").write_text(NO_NOTICES)

    recipe = b"".join(path.read_bytes() for path in sorted((REPO / "packaging").iterdir()) if path.is_file())
    return kept("current", HOLDFAST, recipe, copy_sources)


def released():
    def copy_sources(target):
        archive = subprocess.check_output(["git", "archive", RELEASE, *SOURCES], cwd=REPO)
        subprocess.run(["tar", "-x"], input=archive, cwd=target, check=True)

    return kept(RELEASE, require_release(), b"", copy_sources)


def kept(name, binary, recipe, copy_sources):
    stat = os.stat(binary)
    out = KEPT / name / hashlib.sha256(f"{stat.st_size} {stat.st_mtime_ns}".encode() + recipe).hexdigest()[:16]
    KEPT.mkdir(parents=True, exist_ok=True)

    with open(KEPT / f"{name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not out.exists():
            shutil.rmtree(out.parent, ignore_errors=True)
            build(binary, copy_sources, out)
    return next(out.glob("*.deb"))


def build(binary, copy_sources, out):
    """Symbols and compression would take most of the time."""
    out.parent.mkdir()
    with tempfile.TemporaryDirectory(dir=out.parent) as scratch:
        source = Path(scratch)
        copy_sources(source)
        run("strip", "-o", source / "holdfast", binary)

        quick = ANY_BUILD | {"GZIP": "-1", "DPKG_DEB_COMPRESSOR_LEVEL": "0"}
        run(source / "packaging/build.sh", source / "holdfast", source / "out", env=quick | SYSTEM_LIBRARIES, timeout=600)
        next(source.glob("out/*.tar.gz")).unlink()
        (source / "out").rename(out)
