"""Help text, and arguments as people type them."""
import functools
import json
import os
import re
import subprocess
import sys

import pytest

from cluster import HOLDFAST, Cluster, run


@functools.cache
def help_of(*command, columns=80):
    return run(HOLDFAST, *command, "--help", env={**os.environ, "COLUMNS": str(columns)}, stdin=subprocess.DEVNULL).stdout


def commands(*parent):
    yield parent
    listing = "".join(re.findall(r"[Cc]ommands:\n((?:.+\n)+)", help_of(*parent)))
    for name in re.findall(r"^  (\S+)", listing, re.M):
        if name != "help":
            yield from commands(*parent, name)


def test_help_fits_the_terminal_and_has_an_example():
    found = list(commands())
    assert ("disk", "replace") in found
    for command in found:
        text = help_of(*command)
        assert max(map(len, text.splitlines())) <= 80, text
        assert re.search(r"^(Examples?|Start here):$", text, re.M), text
    assert 80 < max(map(len, help_of("up", columns=110).splitlines())) <= 110


@pytest.mark.parametrize("command,warning", [
    ("up", "destroys their contents"),
    ("up", "permanently lost"),
    ("admin osd replace", "erases its current contents"),
    ("admin osd add", "destroys its contents"),
    ("admin meta restore", "discards all changes since the backup"),
    ("admin meta confirm", "permanent deletion"),
])
def test_destructive_commands_say_what_they_destroy(command, warning):
    assert warning in " ".join(help_of(*command.split()).split())


@pytest.mark.parametrize("memory,address", [("1GB", ":0"), ("512MB", "0"), ("1Gi", "127.0.0.1:0")])
def test_common_spellings_of_sizes_and_ports(work, memory, address):
    cluster = Cluster(work, osds=1, mount=False, s3=False, options=["--memory", memory, "--s3", address])
    try:
        assert cluster.start().endpoint.startswith("http://127.0.0.1:")
    finally:
        cluster.destroy()


@pytest.mark.parametrize("address", ["65536", ":65536", ":"])
def test_an_invalid_port_is_refused(work, address):
    result = run(HOLDFAST, "up", f"{work}/data", "--s3", address, check=False)
    assert result.returncode == 2 and "127.0.0.1:9000" in result.stderr
    assert os.listdir(work) == []


def test_the_data_directory_as_argument_option_or_variable(work):
    def holdfast(*args, variable="", check=True):
        return run(HOLDFAST, *args, env={**os.environ, "HOLDFAST_DATA": variable}, check=check)

    first, second = (Cluster(work, osds=1, dirs=[f"{work}/{name}"], mount=False, s3=False) for name in "ab")
    try:
        expected = first.start().status()["cluster"]
        second.start()
        for args, variable in [([first.data], ""), ([], first.data), ([first.data], second.data), (["--data", first.data], second.data)]:
            assert json.loads(holdfast("status", "--json", *args, variable=variable).stdout)["cluster"] == expected
        holdfast("fs", "create", "by-variable", variable=first.data)
        holdfast("fs", "create", "by-option", "--data", first.data, variable=second.data)
        assert {b["name"] for b in json.loads(holdfast("fs", "list", first.data, "--json").stdout)} == {"home", "by-variable", "by-option"}
        for args in [("status",), ("fs", "create", "nowhere"), ("status", first.data, "--data", second.data)]:
            assert holdfast(*args, check=False).returncode == 2
    finally:
        first.destroy()
        second.destroy()


# Runs a command as `nobody` next to a mock of another cluster's admin socket, and reports whether the command connected to it.
# The binary is run through a descriptor because `nobody` may not have access to its directory.
AS_NOBODY = """
import json, os, select, socket, subprocess, sys
other = socket.socket(socket.AF_UNIX)
other.bind("\\0holdfast/" + "0" * 32)
other.listen()
binary = os.open(sys.argv[1], os.O_RDONLY)
result = subprocess.run([f"/proc/self/fd/{binary}", *sys.argv[2:]], pass_fds=[binary], user=65534, group=65534, stderr=subprocess.PIPE)
print(json.dumps([result.returncode, result.stderr.decode(), bool(select.select([other], [], [], 0)[0])]))
"""


class IsolatedCluster(Cluster):
    """A cluster in its own network namespace, where no other cluster's abstract socket is visible."""

    def command(self):
        return ["unshare", "--net", *super().command()]


@pytest.mark.root
@pytest.mark.parametrize("mode,command", [(0o700, "status --data data"), (0o755, "status --data data"), (0o700, "admin sync mnt")])
def test_another_user_may_only_sync_and_contacts_no_other_cluster(work, mode, command):
    cluster = IsolatedCluster(work, osds=1, s3=False)
    try:
        cluster.start()
        os.chmod(work, 0o755)
        os.chmod(cluster.data, mode)
        enter = ["nsenter", "--net", "--target", cluster.process.pid]
        result = run(*enter, sys.executable, "-c", AS_NOBODY, HOLDFAST, *command.split(), cwd=work)
        code, message, contacted = json.loads(result.stdout)
        assert not contacted
        if command.startswith("admin sync"):
            assert code == 0, message
        else:
            assert code == 1 and "the user who runs" in message
    finally:
        cluster.destroy()
