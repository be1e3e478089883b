"""What a process does for its service manager: priorities, the status line, and the start of a mount before its nodes."""
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, filesystem, run, wait_for
from support.loopback import Site
from support.service_manager import manager


def test_lines_in_the_journal_carry_their_priority(work):
    Path(work, "mnt").mkdir()
    Path(work, "mnt/hidden").touch()
    command = [HOLDFAST, "up", f"{work}/mnt/hidden", "--mount", f"{work}/mnt"]
    with open(f"{work}/journal", "w") as journal:
        found = os.fstat(journal.fileno())
        env = {**os.environ, "JOURNAL_STREAM": f"{found.st_dev}:{found.st_ino}"}
        subprocess.run(command, stderr=journal, env=env, timeout=60, check=False)

    warning, error = Path(work, "journal").read_text().splitlines()
    assert warning.startswith("<4>") and "is not empty, so the mount hides its files" in warning
    assert error.startswith("<3>holdfast: ")
    assert "<" not in run(*command, env=env, check=False).stderr


def test_a_node_says_what_it_waits_for_and_why_it_has_failed(work):
    with Site(work) as site, manager(work) as (env, messages):
        node = site.node("a", "--init", "--supervise")
        node.env |= env
        node.start()
        wait_for("readiness", lambda: "READY=1" in messages())
        assert messages()[0].startswith("STATUS=waiting for a leader") and messages()[-2:] == ["STATUS=", "READY=1"]
        node.stop()

        assert run(HOLDFAST, "up", f"{work}/other", env=node.env, check=False).returncode == 1
        assert messages()[-1].startswith("STATUS=this service belongs to the cluster")


@pytest.mark.root
def test_the_service_of_a_mount_protects_its_mount_point_and_waits_for_the_nodes(work):
    # The filesystem takes the immutable directory with it.
    with filesystem(work, 16, "x") as disk, Site(work) as site, manager(work) as (env, messages):
        node = site.node("a", "--init").start()
        mount = site.mount(os.path.relpath(disk, work), "a", "home", site.token(node, "--client"), "--supervise")
        node.stop()
        assert "cannot mount" in mount.refusal()
        Path(mount.mnt, "probe").mkdir()
        Path(mount.mnt, "probe").rmdir()

        def start_the_node_late():
            wait_for("the wait", lambda: any(line.startswith("STATUS=waiting for a node") for line in messages()))
            with pytest.raises(PermissionError):
                Path(mount.mnt, "early").touch()
            node.start()

        mount.env |= env
        with ThreadPoolExecutor(1) as pool:
            late = pool.submit(start_the_node_late)
            mount.start(120)
            late.result()
        Path(mount.mnt, "file").write_text("kept")
        mount.stop()
        assert os.listdir(mount.mnt) == []


@pytest.mark.root
def test_a_refused_service_leaves_its_mount_point_as_it_was(work):
    def is_writable():
        return run("sh", "-c", "mkdir probe && rmdir probe", cwd=disk, check=False).returncode == 0

    with filesystem(work, 16, "x") as disk, manager(work) as (env, _):
        for command in [
            ["up", f"{disk}/holdfast", "--mount", disk], ["up", f"{work}/data", "--mount", disk, "-o", "mistyped", "--supervise"],
            ["mount", "127.0.0.1:1/home", disk, "--token-file", f"{work}/missing", "--cache-dir", f"{disk}/cache", "--cache-size", "64M"],
        ]:
            assert run(HOLDFAST, *command, env=os.environ | env, check=False, timeout=60).returncode == 1 and is_writable(), command

        # A remote mount records no cluster, which would keep a service from founding one.
        os.unlink(env["HOLDFAST_SERVICE_RECORD"])
        cluster = Cluster(work, osds=1, mount=False, env=env, options=["--mount", disk, "--supervise"])
        try:
            cluster.start().stop()
        finally:
            cluster.destroy()
        assert not is_writable()
