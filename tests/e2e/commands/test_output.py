"""What commands print must be safe to redirect, to pipe and to paste."""
import json
import os
import re
import subprocess
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run
from support.loopback import Site, cli


@pytest.fixture
def stopped(work):
    """A cluster in the directory `it's my data`, with its backup in `backup`."""
    cluster = Cluster(work, dirs=[Path(work, "it's my data")], osds=1, mount=False, s3=False)
    try:
        cli(cluster.start(), "meta", "backup", f"{work}/backup")
        cluster.stop()
        yield cluster
    finally:
        cluster.destroy()


def without_reader(*args):
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe:
        return subprocess.run([HOLDFAST, *args], stdout=pipe, stderr=subprocess.PIPE, text=True, timeout=120)


def words_of(command):
    return run("bash", "-c", f"printf '%s\\n' {command}").stdout.splitlines()


def test_a_file_with_a_printed_secret_is_private(work):
    with Site(work) as site:
        node = site.process("a", "up", "data", "--osds", 1, "--s3", "0", "--console", "0").start()
        for command in [["webhook", "create", "hook", "--url", node.endpoint], ["console"]]:
            secret = Path(work, command[0])
            run("sh", "-c", 'umask 022; "$@" > "$0"', secret, HOLDFAST, *command, "--data", node.data)
            assert secret.read_text() and secret.stat().st_mode & 0o777 == 0o600, command


def test_a_command_that_must_finish_outlasts_its_reader(stopped, work):
    restore = ["meta", "restore", f"{work}/backup"]
    for command in [[*restore, "--dry-run"], ["meta", "check"], [*restore, "--yes"]]:
        ended = without_reader(*command, "--data", stopped.data)
        assert ended.returncode == 0 and "panicked" not in ended.stderr, ended.stderr
    assert "meta confirm" in cli(stopped.start(), "status", check=False).stdout

    for command in [["meta", "holds", "--json"], ["status"], ["cluster", "export"]]:
        assert without_reader(*command, "--data", stopped.data).stderr == ""


def test_output_that_a_full_disk_loses_is_an_error():
    ended = run("sh", "-c", '"$0" version > /dev/full', HOLDFAST, check=False)
    assert ended.returncode == 1 and "cannot write the output: No space" in ended.stderr


def test_printed_commands_quote_their_paths(stopped, work):
    refusal = cli(stopped, "status", check=False).stderr
    assert words_of(re.search("start it with: (.*)", refusal)[1]) == ["holdfast", "up", stopped.data]

    restored = cli(stopped, "meta", "restore", f"{work}/backup", "--yes").stdout
    assert words_of(re.search("`(holdfast meta confirm.*)`", restored)[1])[-2:] == ["--data", stopped.data]


@pytest.mark.root
def test_root_is_told_to_give_away_only_the_data_directory(stopped, work):
    os.chmod(work, 0o755)
    run("chown", "-R", "7001", stopped.data)
    run("chown", "root", f"{stopped.data}/credentials")
    refusal = run("timeout", 60, HOLDFAST, "up", stopped.data, check=False).stderr
    assert words_of(re.search("`(chown .*?)`", refusal)[1]) == ["chown", "-R", "7001", stopped.data]


def test_exported_quotas_survive_a_reader_that_has_only_doubles(shared, work):
    cli(shared, "quota", "set", "home", "--user", 1001, "--bytes", "unlimited", "--files", "unlimited")
    cli(shared, "quota", "set", "home", "--user", 1002, "--bytes", str(2**60 + 1), "--files", 7)
    exported = cli(shared, "cluster", "export").stdout

    def through_doubles(text):
        return json.dumps(json.loads(text, parse_int=lambda digits: int(digits) if len(digits) < 16 else float(digits)))

    file = Path(work, "settings.json")
    for text in (exported, exported.replace('"unlimited"', str(2**64 - 1))):
        file.write_text(through_doubles(text))
        for user in (1001, 1002):
            cli(shared, "quota", "set", "home", "--user", user, "--bytes", "1G", "--files", 1)
        cli(shared, "cluster", "import", file)
        assert cli(shared, "cluster", "export").stdout == exported
