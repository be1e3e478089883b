"""Debian's kernel packages for the emulated machines. They are unpacked, never installed.

A package is fetched once, from the mirrors that this machine's apt uses, and kept in target/kernels.
"""
import os
import platform
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from cluster import REPO

KEPT = REPO / "target/kernels"
# The release of Debian that has each series of Linux.
RELEASES = {"5.10": "bullseye", "6.1": "bookworm"}
KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"


def unpack(series: str, target: Path) -> None:
    pattern = f"linux-image-{series}.*.deb"
    if not any(KEPT.glob(pattern)):
        fetch(RELEASES[series])
    subprocess.run(["dpkg-deb", "--extract", next(KEPT.glob(pattern)), target], check=True)


def sources(release: str) -> str:
    """The main and the security archive of `release`, on the mirrors of this machine's own release."""
    system = platform.freedesktop_os_release()
    if (system["ID"], platform.machine()) != ("debian", "x86_64"):
        pytest.skip(f"needs Debian on amd64, or the kernel package of {release} in {KEPT}")

    # This option lists the sources even before the first `apt-get update`.
    command = ["apt-get", "indextargets", "--no-release-info", "--format", "$(RELEASE) $(REPO_URI)"]
    mirrors = dict(line.split() for line in subprocess.check_output(command, text=True).splitlines())
    suffixes = [suffix for suffix in ("", "-security") if system["VERSION_CODENAME"] + suffix in mirrors]
    lines = [f"deb [signed-by={KEYRING}] {mirrors[system['VERSION_CODENAME'] + suffix]} {release}{suffix} main\n" for suffix in suffixes]
    return "".join(lines)


def fetch(release: str) -> None:
    """Private lists keep the other release out of this machine's apt."""
    with tempfile.TemporaryDirectory() as scratch:
        state = Path(scratch)
        state.chmod(0o755)
        (state / "lists/partial").mkdir(parents=True)
        (state / "sources.list").write_text(sources(release))
        (state / "apt.conf").write_text(f"""
            Dir::Etc::SourceList "{state}/sources.list"; Dir::Etc::SourceParts "-";
            Dir::State::lists "{state}/lists"; Dir::State::status "/dev/null"; Dir::Cache "{state}";
        """)

        def apt(*command: str) -> str:
            environment = os.environ | {"APT_CONFIG": str(state / "apt.conf"), "LC_ALL": "C"}
            return subprocess.check_output(command, cwd=state, env=environment, text=True, timeout=1200)

        apt("apt-get", "update", "-qq")
        [package] = re.findall(r"Depends: (linux-image-\S+)", apt("apt-cache", "depends", "linux-image-cloud-amd64"))
        apt("apt-get", "download", "-qq", package)

        KEPT.mkdir(parents=True, exist_ok=True)
        [downloaded] = state.glob("*.deb")
        Path(shutil.move(downloaded, KEPT / f"{release}.part")).rename(KEPT / downloaded.name)
