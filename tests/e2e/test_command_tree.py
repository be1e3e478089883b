"""The commands that an operator guesses, the released spellings, and the ways to name a cluster."""
import json
import os
import re

import pytest

import interface
from cluster import HOLDFAST, REPO, run
from loopback import Site, address, cli


@pytest.fixture(scope="module")
def site(module_work):
    with Site(module_work) as site:
        site.a = site.node("a", "--init").start()
        site.admin = site.token(site.a, "create", "ops", "--admin")
        yield site


def holdfast(line, check=True, input="", **variables):
    return run(HOLDFAST, *line.split(), check=check, input=input, env={**os.environ, **variables})


def test_every_released_command_and_flag_exists():
    lines = {line for file in (REPO / "tests/fixtures").rglob("interface*.txt") for line in file.read_text().splitlines()}
    released = {line for line in lines if line.startswith(("command ", "flag "))}
    assert len(released) > 300 and sorted(released - set(interface.command_line())) == []
    assert len({holdfast(line).stdout for line in ["disk --help", "help admin osd", "admin help osd"]}) == 1


def test_the_help_is_grouped_and_mistakes_get_a_hint():
    listed = re.findall(r"^(\w+) commands:\n((?:.+\n)+)", holdfast("--help").stdout, re.M)
    groups = {heading: set(re.findall(r"^  (\S+)", body, re.M)) for heading, body in listed}
    assert groups["Data"] >= {"bucket", "snapshot", "quota"} and groups["Access"] >= {"key", "token", "client"}
    assert groups["Maintenance"] >= {"disk", "node", "meta", "scrub"}
    assert "Usage: holdfast bucket create [OPTIONS] <NAME>" in holdfast("bucket create --help").stdout
    assert holdfast("up -h").stdout.count("\n") < 60 < holdfast("up --help").stdout.count("\n")
    assert holdfast("version").stdout == holdfast("--version").stdout
    for line, hint in [("status", "--cluster"), ("backup", "meta backup"), ("sync", "admin sync"), ("--data x token", "revoke")]:
        result = holdfast(line, check=False)
        assert result.returncode == 2 and hint in result.stderr, result


def test_guessed_commands_work(site):
    def ask(line):
        return json.loads(cli(site.a, *line.split(), "--json").stdout)

    cli(site.a, "snapshot", "create", "home", "first")
    site.a.s3().put_object(Bucket="home", Key="big.bin", Body=b"abc")
    assert [ask(f"{word} list")[0]["id"] for word in ["disk", "osd", "admin osd"]] == ["osd.0"] * 3
    assert [node["host"] for node in ask("node list")] == ["a"] and ask("bucket info home")["shape"] == "tree"
    assert [(row["bucket"], row["name"]) for row in ask("snapshot list")] == [("home", "first")]
    assert re.match(r"BUCKET +NAME.*\nhome +first ", cli(site.a, "snapshot", "list").stdout)
    assert [ask(f"info {path}")["bytes"] for path in ["home:/big.bin", "s3://home/big.bin", "home:/ --snapshot first"]] == [3, 3, 0]


def test_the_cluster_may_be_named_before_the_command(site):
    flags = f"--cluster {address('a')} --token-file={site.admin}"
    for line in [f"{flags} disk list", f"disk {flags} list", f"admin {flags} osd list", f"--data {site.a.data} admin osd list"]:
        assert "osd.0" in holdfast(line).stdout
    assert "ops" in holdfast(f"{flags} cluster token list").stdout


def test_an_alias_stands_for_the_nodes_and_the_token(site):
    home = {"XDG_CONFIG_HOME": str(site.work / "config")}
    assert "needs an admin token" in holdfast(f"alias set prod {address('a')} --token-file {site.token(site.a)}", False, **home).stderr
    assert holdfast(f"alias set ../prod {address('a')} --token-file {site.admin}", False, **home).returncode == 2
    holdfast(f"alias set prod {address('a')} --token-file {site.admin}", **home)
    assert json.loads(holdfast("alias list --json", **home).stdout)[0]["cluster"] == [address("a")]
    assert "home" in holdfast("--cluster prod bucket list", **home).stdout
    assert "home" in holdfast("bucket list", HOLDFAST_CLUSTER="prod", **home).stdout
    holdfast("alias remove prod", **home)
    assert json.loads(holdfast("alias list --json", **home).stdout) == []
