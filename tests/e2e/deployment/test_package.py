"""The files of a release, unpacked outside the source tree."""
import gzip
import json
import os
import pathlib
import re
import select
import shutil
import signal
import tarfile

import pytest

from cluster import AWS, HOLDFAST, REPO, Cluster, run
from support.loopback import Site, address, cli
from support.manual import Reader
from support.packages import ANY_BUILD, assert_has_notices
from support.s3.access import Authority
from support.syscalls import pidfd_open, pidfd_send_signal
from support.transcripts import blocks

QUICK_START = "start/quick-start.md"


def test_man_pages_and_completions(work):
    run(HOLDFAST, "generate", "man", f"{work}/man1")
    assert "erases its current contents" in pathlib.Path(work, "man1/holdfast-disk-replace.1").read_text()
    pages = {page.name: page.read_text().replace("\\-", "-") for page in pathlib.Path(work, "man1").iterdir()}
    assert all(".SH EXIT STATUS\n" in text and ".SH SEE ALSO\n" in text and "EXTRA" not in text for text in pages.values())
    assert ".SH FILES\n" in pages["holdfast-up.1"] and "mount.holdfast(8)" in pages["holdfast-mount.1"]
    assert pages["holdfast-disk-replace.1"].endswith("holdfast(1), holdfast-disk(1)\n")
    script = run(HOLDFAST, "generate", "completions", "bash").stdout
    complete = 'COMP_WORDS=(holdfast disk rep); COMP_CWORD=2; _holdfast holdfast rep disk; echo "${COMPREPLY[@]}"'
    assert run("bash", input=f"{script}\n{complete}").stdout == "replace\n"


def test_alerts_use_existing_metrics_and_link_to_existing_sections(work):
    certificate, key = Authority(work).issue("gateway")
    flags = ["--listen", "127.0.0.1:0", "--init", "--tls-cert", certificate, "--tls-key", key]
    cluster = Cluster(work, osds=1, mount=False, options=flags)
    try:
        cluster.start()
        # A family without series is not exported.
        run(HOLDFAST, "quota", "set", "home", "--bytes", "1G", "--files", "10", "--data", cluster.data)
        run(HOLDFAST, "webhook", "create", "unused", "--url", cluster.endpoint, "--data", cluster.data)
        exported = {name.partition("{")[0] for name in cluster.metrics()}
    finally:
        cluster.destroy()
    with Site(work) as site:
        token = site.token(site.node("a", "--init", "--osds", 1).start(), "create", "copy", "--replica", "--bucket", "home")
        target = site.process("b", "up", "data", "--osds", 1, "--s3", "0").start()
        cli(target, "replica", "create", "copy", "--from", f"{address('a')}/home", "--token-file", token)
        exported |= {name.partition("{")[0] for name in target.metrics()}
    alerts = (REPO / "packaging/alerts.yml").read_text().split("- alert:")[1:]
    assert alerts
    for alert in alerts:
        used = set(re.findall(r"holdfast_\w+", alert))
        assert used and used <= exported
        page, anchor = re.search(r"runbook_url: .*/(docs/.*)#(.*)", alert).groups()
        assert f"##-{anchor}" in (REPO / page).read_text().lower().replace(" ", "-").splitlines()


def test_a_test_build_says_so_beside_its_usual_version_and_is_not_packaged(work):
    version = run(HOLDFAST, "--version")
    assert re.fullmatch(r"holdfast \S+( \(\S+\))?\n", version.stdout) and run(HOLDFAST, "version").stderr == version.stderr
    if pathlib.Path(HOLDFAST).parent.name != "ci":
        pytest.skip("needs the runner's own build")
    assert "test build" in version.stderr

    for script in ("build.sh", "image.py", "dist.sh"):
        refused = run(REPO / "packaging" / script, HOLDFAST, f"{work}/out", check=False)
        assert refused.returncode == 1 and "make build" in refused.stderr and os.listdir(work) == [], refused

    release = pathlib.Path(work, "release")
    release.write_text(f"#!/bin/sh\nprintf '{version.stdout}'\n")
    release.chmod(0o755)
    run(REPO / "packaging/refuse-test-build.sh", release)


def test_every_linked_crate_has_a_notice(work):
    run(REPO / "packaging/notices.py", f"{work}/share/doc/holdfast")
    assert_has_notices(pathlib.Path(work))


@pytest.fixture(scope="module")
def packages(module_work):
    run(REPO / "packaging/build.sh", HOLDFAST, module_work, env=ANY_BUILD, timeout=240)
    return pathlib.Path(module_work)


class Service(Cluster):
    """Runs the unit's ExecStart with the example configuration, with all paths moved under the work directory."""

    def __init__(self, work, prefix):
        super().__init__(work, dirs=[f"{work}/var/lib/holdfast"])
        self.prefix, self.mnt = prefix, f"{work}/srv/files"
        os.makedirs(self.mnt)

    def command(self):
        start = re.search(r"^ExecStart=(.*)", (self.prefix / "lib/systemd/system/holdfast.service").read_text(), re.M)[1]
        args = re.search(r'^HOLDFAST_ARGS="(.*)"', (self.prefix / "share/holdfast/holdfast.env").read_text(), re.M)[1]
        words = start.replace("$HOLDFAST_ARGS", args).replace(":9000", ":0").split()
        return [self.work + word if word.startswith("/") else word for word in words]


@pytest.mark.full
@pytest.mark.root
@pytest.mark.parametrize("kind,prefix", [("deb", "usr"), ("tar.gz", "usr/local")])
def test_the_packaged_service_mounts_serves_s3_and_writes_a_report(packages, work, kind, prefix):
    [package] = packages.glob(f"*.{kind}")
    prefix = pathlib.Path(work, prefix)
    prefix.mkdir(parents=True)
    if kind == "deb":
        assert "libc6" in run("dpkg-deb", "--field", package, "Depends").stdout
        assert re.search(r"\((\w+)", run(HOLDFAST, "--version").stdout)[1] in run("dpkg-deb", "--field", package, "Version").stdout
        run("dpkg-deb", "--extract", package, work)
    else:
        run("tar", "-C", prefix, "--strip-components=1", "--no-overwrite-dir", "-xf", package)
    assert_has_notices(prefix)
    assert b"holdfast" in gzip.decompress((prefix / "share/man/man1/holdfast-up.1.gz").read_bytes())
    assert b"fstab" in gzip.decompress((prefix / "share/man/man8/mount.holdfast.8.gz").read_bytes())
    assert {"fio-jobs", "dashboard.json", "compose.yaml"} <= set(os.listdir(prefix / "share/holdfast"))
    assert (prefix / "share/holdfast/fio-jobs/seq-read.fio").is_file() and (prefix / "lib/systemd/system/holdfast-node.service").is_file()
    runbooks = re.findall(r"file://(.*)#", (prefix / "share/holdfast/alerts.yml").read_text())
    assert runbooks and all(os.path.isfile(work + page) for page in runbooks)
    for page in (prefix / "share/doc/holdfast").rglob("*.md"):
        assert [link for link in re.findall(r"\]\(([^):#]+)[#)]", page.read_text()) if not (page.parent / link).is_file()] == [], page
    service = Service(work, prefix)
    try:
        service.start().s3().put_object(Bucket="home", Key="hello", Body=b"packaged")
        # The supervisor and its child both die. Restart=on-failure then runs the same command over the dead mount.
        child = pidfd_open(service.status()["pid"])
        service.process.kill()
        service.process.wait()
        pidfd_send_signal(child, signal.SIGKILL)
        assert select.select([child], [], [], 60)[0]
        os.close(child)
        assert pathlib.Path(service.start().path("hello")).read_bytes() == b"packaged"
        for fs_type in ("holdfast", "fuse.holdfast", "fuseblk.holdfast"):
            point = pathlib.Path(work, fs_type)
            point.mkdir()
            run(prefix / f"sbin/mount.{fs_type}", service.data, point, "-o", "ro")
            assert (point / "hello").read_bytes() == b"packaged"
            run(prefix / "sbin/umount.fuse.holdfast", point)
            assert not point.is_mount()
        bench = ["bench", "ceiling", "--data", service.data, "--mount", service.mnt, "--out", "report", "--quick", "--job", "randread-qd1"]
        run(prefix / "bin/holdfast", *bench, cwd=work)
        assert "randread-qd1" in pathlib.Path(work, "report/report.md").read_text()
        service.stop()
    finally:
        service.destroy()


@pytest.fixture(scope="module")
def dist(module_work: str) -> pathlib.Path:
    if not shutil.which("busybox"):
        pytest.skip("needs BusyBox from `scripts/deps.sh .venv dist`")
    out = pathlib.Path(module_work, "dist")
    run(REPO / "packaging/dist.sh", HOLDFAST, out, env=ANY_BUILD, timeout=480)
    return out


@pytest.mark.full
def test_a_release_has_five_files_and_their_checksums(dist: pathlib.Path) -> None:
    version = run(HOLDFAST, "--version").stdout.split()[1]
    patterns = ["holdfast_*.deb", f"holdfast-{version}-linux-*.tar.gz", f"holdfast-image-{version}-linux-*.tar", f"holdfast-{version}.tgz"]
    [package], [tarball], [image], [chart] = (dist.glob(pattern) for pattern in patterns)
    [rpm] = dist.glob(f"holdfast-{version}*.rpm")
    names = {file.name for file in (package, rpm, tarball, image, chart)}
    assert set(os.listdir(dist)) == names | {"SHA256SUMS"}
    assert set(run("sha256sum", "-c", "SHA256SUMS", cwd=dist).stdout.splitlines()) == {f"{name}: OK" for name in names}
    with tarfile.open(image) as archive:
        assert json.load(archive.extractfile("manifest.json"))[0]["RepoTags"] == ["localhost/holdfast:latest"]
    with tarfile.open(chart) as archive:
        assert sorted(archive.getnames()) == run("git", "ls-files", "holdfast", cwd=REPO / "packaging/helm").stdout.split()
    refused = run(REPO / "packaging/dist.sh", HOLDFAST, dist, check=False)
    assert refused.returncode == 1 and "is not empty" in refused.stderr


def follow_the_quick_start(work: str, installation: str) -> None:
    """The shell commands of `installation` put `holdfast/bin` on the PATH."""
    reader = Reader(work, "data", "mnt", PATH=f"{os.path.dirname(AWS)}:/usr/bin:/bin")
    try:
        reader.env["PATH"] = reader.shell(installation + 'printf %s "$PATH"')
        reader.follow(QUICK_START, "Start a cluster")
        assert os.path.samefile(f"/proc/{reader.process.pid}/exe", f"{work}/holdfast/bin/holdfast")
        output = reader.follow(QUICK_START, "Use the mount and S3").splitlines()
        assert "hello" in output and "health     ok" in output
        reader.stop()
    finally:
        reader.destroy()


@pytest.mark.full
@pytest.mark.root
def test_the_tarball_runs_the_quick_start(dist: pathlib.Path, work: str) -> None:
    [tarball] = dist.glob("*.tar.gz")
    shutil.copy(tarball, work)
    follow_the_quick_start(work, blocks(QUICK_START, "Or unpack the tarball", "sh"))


@pytest.mark.full
@pytest.mark.root
@pytest.mark.timeout(7200)
def test_cargo_install_from_git_runs_the_quick_start(work: str) -> None:
    """It builds the last commit. The `ci` profile keeps that build short."""
    flags = ["--root", f"{work}/holdfast", "--profile", "ci", "--target-dir", REPO / "target/installed"]
    run(os.environ.get("CARGO", "cargo"), "install", "--locked", "--git", REPO.as_uri(), "holdfast", *flags, cwd=work, timeout=6000)
    follow_the_quick_start(work, 'PATH="$PWD/holdfast/bin:$PATH"\n')
