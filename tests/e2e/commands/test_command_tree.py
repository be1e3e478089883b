"""The commands that an operator guesses, the released spellings, and the ways to name a cluster."""
import datetime
import json
import os
import re
import textwrap

import pytest

from cluster import HOLDFAST, REPO, run, wait_for
from support.loopback import Site, address, cli
from support.releases import interface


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


def test_conflicting_variables_warn_and_a_deletion_names_its_cluster(site):
    other = site.process("other", "up", "data", "--s3", "0").start()
    remote = {"HOLDFAST_CLUSTER": address("a"), "HOLDFAST_TOKEN_FILE": str(site.admin)}
    assert "HOLDFAST" not in holdfast("bucket create doomed", HOLDFAST_DATA=site.a.data, **remote).stderr
    said = holdfast("bucket delete doomed --recursive", HOLDFAST_DATA=other.data, **remote).stderr
    assert f"HOLDFAST_DATA={other.data} is ignored" in said and f"cluster: {address('a')} (from HOLDFAST_CLUSTER)" in said
    said = holdfast(f"admin osd add {site.work}/disk --dry-run", HOLDFAST_DATA=other.data, **remote).stderr
    assert "HOLDFAST_CLUSTER is ignored" in said and f"cluster: {other.data} (from HOLDFAST_DATA)" in said
    assert holdfast(f"bucket list --data {other.data}", HOLDFAST_DATA=other.data, **remote).stderr == ""


@pytest.mark.parametrize("kind,flags", [("node", []), ("client", ["--client"]), ("admin", ["--admin"])])
def test_a_new_token_says_its_kind(site, kind, flags):
    said = cli(site.a, "cluster", "token", "create", "laptop", *flags).stderr
    assert f"created the {kind} token" in said and ("full control" in said) == (kind == "node")


def test_a_token_file_may_have_other_text(site):
    def inspect(text):
        (site.work / "edited").write_text(text)
        return holdfast(f"cluster token inspect {site.work}/edited", check=False)

    made = cli(site.a, "cluster", "token", "--admin")
    token, former = made.stdout.strip(), site.admin.read_text()
    wrapped, expected = textwrap.fill(token, 72), inspect(token).stdout
    for text in [made.stdout + made.stderr, made.stderr + made.stdout, f"# {former}{token} # the new one\r\n", f"{wrapped}\n{made.stderr}",
                 f"# ops\n{wrapped}", f'export HOLDFAST_TOKEN="{token}"', f"$ cat holdfast-admin-1\n{token}"]:
        assert expected and inspect(text).stdout == expected
    for text, why in [(former + token, "several tokens"), (f"{token[:-5]}\n{made.stderr}", "damaged"), (f"# {token}", "empty")]:
        assert why in inspect(text).stderr


def test_an_admin_token_warns_before_it_expires(site):
    file = site.work / "brief"

    def warned():
        result = holdfast(f"status --json --cluster {address('a')} --token-file {file}", check=False)
        if result.returncode:
            file.write_text(cli(site.a, "cluster", "token", "--admin", "--expires", "4s").stdout)
        return "expires at" in result.stderr and "AdminTokenExpiring" in result.stdout

    wait_for("both warnings", warned)
    assert holdfast(f"status --cluster {address('a')} --token-file {site.admin}").stderr == ""


def test_urls_pipes_dates_and_never_are_accepted(site):
    assert "home" in holdfast(f"bucket list --cluster https://{address('a')}/ --token-file -", input=site.admin.read_text()).stdout
    year = datetime.date.today().year + 2
    for text, hour in [("", 0), (" 18:00", 18), ("T18:00:00+02:00", 16)]:
        site.token(site.a, "--client", "--expires", f"{year}-06-30{text}")
        end_ns = json.loads(cli(site.a, "token", "list", "--json").stdout)[-1]["expires_ns"]
        assert end_ns // (3600 * 10**9) == datetime.datetime(year, 6, 30, hour, tzinfo=datetime.UTC).timestamp() // 3600
    for text in ["2020-01-01", f"{year}-02-30", "never"]:
        assert cli(site.a, "token", "create", "--admin", "--expires", text, check=False).returncode == 2
    holdfast(f"up {site.work}/unused --outage-timeout never --check")


def test_a_supervised_mount_keeps_a_piped_token_through_a_restart(site):
    token = site.token(site.a, "--client", "--expires", "never")
    flags = ["--token-file", "-", "--supervise", "--outage-timeout", "never"]
    mount = site.process("m", "mount", f"https://{address('a')}/home", "mnt", *flags, mount=True)
    command = mount.command()
    mount.command = lambda: ["sh", "-c", 'exec "$@" < "$0"', str(token), *command]
    assert "restarted" in holdfast(f"admin restart {mount.start().mnt}").stdout
    mount.stop()


def test_a_stopped_node_without_a_vote_gets_fitting_advice(site):
    spare = site.joiner("b", site.token(site.a), "--roles", "meta").start()
    spare.stop()
    listed, checked = (cli(spare, *line.split(), check=False) for line in ["bucket list", "meta check"])
    assert "start this node as before" in listed.stderr
    assert checked.returncode == 1 and checked.stdout == "" and "run the check on a voter" in checked.stderr
