"""The RPM: its files, and its scripts in a root of the test's own."""
import os
import re
import shutil
from pathlib import Path

import pytest

from cluster import HOLDFAST, REPO, run
from support.systemd import packages

# A release has checksums and CHANGELOG.md instead. The tests' package has no notices.
KNOWN_ERRORS = {"no-signature", "no-changelogname-tag", "zero-length /usr/share/doc/holdfast/THIRD-PARTY-NOTICES.txt"}
# A script's calls of systemctl reach only this file.
SYSTEMCTL = '#!/bin/sh\necho "$*" >> /systemctl.log\n'
# It runs in a mount namespace of its own, on an overlay of this machine's root.
LIFE_CYCLE = """
mkdir layers root
mount -t tmpfs none layers
mkdir layers/upper layers/work
mount -t overlay none -o lowerdir=/,upperdir=layers/upper,workdir=layers/work root
for dir in run etc/holdfast var/lib/holdfast var/lib/holdfast-service; do mkdir -p root/$dir; mount -t tmpfs none root/$dir; done
mount -t proc none root/proc
mknod -m 666 layers/null c 1 3; touch root/dev/null; mount --bind layers/null root/dev/null
mkdir -p root/run/systemd/system
rm -f root/etc/default/holdfast root/usr/bin/systemctl
install systemctl root/usr/bin
sed -i /^holdfast:/d root/etc/passwd root/etc/group root/etc/shadow root/etc/gshadow

step() {
  echo "== $1"
  : > root/systemctl.log
  rpm --root "$PWD/root" --nodeps "${@:2}" 2>&1
  cat root/systemctl.log
}
step install --install "$0"
chroot root sh -ec 'getent passwd holdfast; holdfast --version; /sbin/mount.holdfast --version'
echo kept > root/etc/holdfast/notes; echo kept > root/var/lib/holdfast/data
step upgrade --upgrade "$1"
step remove --erase holdfast
cat root/etc/holdfast/notes root/var/lib/holdfast/data
find root/usr/bin root/usr/sbin root/usr/lib/systemd/system root/usr/share/doc -maxdepth 1 -name '*holdfast*'
"""


@pytest.fixture(scope="module")
def rpm(module_work):
    if not shutil.which("rpmbuild"):
        pytest.skip("needs rpm from `scripts/deps.sh .venv clients`")
    return run(REPO / "packaging/rpm.sh", packages.current(), module_work, timeout=600).stdout.strip()


@pytest.mark.full
def test_the_rpm_has_the_files_of_the_debian_package(rpm):
    listing = run("dpkg-deb", "--contents", packages.current()).stdout.replace("vendor-completions", "site-functions")
    in_deb = {(words[5][1:], words[0], "root") for words in map(str.split, listing.splitlines()) if not words[0].startswith("d")}
    rows = run("rpm", "-qp", "--queryformat", r"[%{FILENAMES} %{FILEMODES:perms} %{FILEUSERNAME}\n]", rpm).stdout.splitlines()
    in_rpm = {tuple(row.split()) for row in rows}

    directories = {row for row in in_rpm if row[1].startswith("d")}
    assert in_rpm - directories == in_deb and all("holdfast" in name for name, _, _ in directories)
    assert "libc.so.6(GLIBC_2.34)" in run("rpm", "-qp", "--requires", rpm).stdout


@pytest.mark.full
def test_rpmlint_finds_only_what_is_known(rpm):
    if not shutil.which("rpmlint"):
        pytest.skip("needs rpmlint from `scripts/deps.sh .venv clients`")
    report = run("rpmlint", rpm, check=False, timeout=600).stdout
    assert "1 packages and 0 specfiles checked" in report
    assert set(re.findall(r": E: (.*\S)", report)) <= KNOWN_ERRORS, report


@pytest.mark.full
@pytest.mark.root
def test_installing_upgrading_and_removing_keep_the_data_and_the_settings(rpm, work):
    run("dpkg-deb", "--raw-extract", packages.current(), f"{work}/next")
    run("sed", "-i", "/^Version:/s/$/.1/", f"{work}/next/DEBIAN/control")
    run("dpkg-deb", "-Znone", "--build", f"{work}/next", f"{work}/next.deb")
    newer = run(REPO / "packaging/rpm.sh", f"{work}/next.deb", work, timeout=600).stdout.strip()
    Path(work, "systemctl").write_text(SYSTEMCTL)

    output = run("unshare", "--mount", "--propagation", "private", "bash", "-ec", LIFE_CYCLE, rpm, newer, cwd=work, timeout=600).stdout
    installed, upgraded, removed = (
        [line for line in part.splitlines()[1:] if not line.startswith("rpm: ")] for part in output.split("== ")[1:])
    assert "daemon-reload" in installed and any(line.startswith("holdfast:") and "/var/lib/holdfast" in line for line in installed)
    assert run(HOLDFAST, "--version").stdout.strip() in installed and "failed" not in output
    assert upgraded.count("daemon-reload") == 2 and not any(line.startswith(("stop", "disable")) for line in upgraded)
    assert removed == ["stop holdfast-mount@*.service", "disable holdfast-mount@.service",
                       "disable --now holdfast.service holdfast-node.service", "daemon-reload", "kept", "kept"]


@pytest.mark.parametrize("version,status", [("2.34", 0), ("2.4", 0), ("2.35", 1)])
def test_a_release_needs_no_newer_glibc_than_that_of_rhel_9(work, version, status):
    Path(work, "versions").write_text(f"GLIBC_{version} {{ global: f; }};")
    build = ["gcc", "-shared", "-nostdlib", "-fPIC", "-x", "c", "-"]
    run(*build, "-Wl,--version-script=versions", "-o", "library.so", input="void f(void) {}", cwd=work)
    run(*build, "-x", "none", "library.so", "-o", "user.so", input="void f(void); void g(void) { f(); }", cwd=work)

    checked = run(REPO / "packaging/refuse-new-glibc.sh", os.path.join(work, "user.so"), check=False)
    assert checked.returncode == status and (f"needs glibc {version}" in checked.stderr) == bool(status)
