"""An arm64 build of the `ci` profile, on an emulated machine with 16 KiB pages. HOLDFAST_ARM64 names a binary to use instead."""
import os
import shutil
import tempfile
from pathlib import Path

import pytest

from arm64_guest import CHECKS
from arm64_machine import LINKER, REPO, TARGET, TOOLS, Machine, cross_compile
from machine import output

pytestmark = [pytest.mark.full, pytest.mark.timeout(7200)]

PROBE = """
unsafe extern "C" { safe fn getpagesize() -> i32; }
fn main() {
    std::fs::File::open("/dev/fuse").unwrap();
    println!("{} has /dev/fuse and pages of {} bytes", std::env::consts::ARCH, getpagesize());
}
"""


@pytest.fixture
def machine():
    if missing := [tool for tool in TOOLS if not shutil.which(tool)]:
        pytest.skip(f"`scripts/deps.sh .venv arm64` on Debian 12 installs {', '.join(missing)}")
    with tempfile.TemporaryDirectory(prefix="holdfast-arm64.", dir=os.environ.get("HOLDFAST_TEST_DIR", "/var/tmp")) as work:
        yield Machine(Path(work))


def build():
    out = REPO / "target/arm64"
    cross_compile(os.environ.get("CARGO", "cargo"), "build", "--locked", "--profile", "ci", "-p", "holdfast", "--target-dir", out)
    return out / TARGET / "ci/holdfast"


def test_the_guest_has_large_pages_fuse_and_fio(machine):
    """It runs the fio jobs on ext4, which tells a fault of the machine from one of Holdfast."""
    source = machine.work / "probe.rs"
    source.write_text(PROBE)
    cross_compile("rustc", source, f"-Clinker={LINKER}", "-o", machine.root / "bin/probe")
    lines = machine.boot('probe; cd /work; python3 -c "from arm64_guest import *; fio(Path.cwd())" && echo fio verifies')
    assert {"aarch64 has /dev/fuse and pages of 16384 bytes", "fio verifies"} <= set(lines)


def test_holdfast_mounts_serves_s3_and_opens_a_fixture_from_x86(machine):
    output("aarch64-linux-gnu-strip", "-o", machine.root / "bin/holdfast", os.environ.get("HOLDFAST_ARM64") or build())
    fixture = machine.root / "work/fixture"
    fixture.mkdir()
    output("tar", "-xf", REPO / "tests/fixtures/level9/compressed.tar.xz", "-C", fixture)
    lines = machine.boot("cd /work; python3 -m arm64_guest")
    assert [name for name in CHECKS if f"passed: {name}" not in lines] == []
