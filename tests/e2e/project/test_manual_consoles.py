"""Follows the pages whose examples are transcripts, on one host and on several."""
import json
import os
import re
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from cluster import AWS, HOLDFAST, run, wait_for
from support import daily_questions
from support.loopback import SUBNET, Site, cli, status_when, voters
from support.manual import CONTENT, Reader, confirming_terminal, one_host
from support.s3.access import client, create_key, http, outcome
from support.transcripts import blocks, missing, replay

pytestmark = pytest.mark.root

# Holds a lock, and always has some data that is not synced.
BUILD = """import fcntl, os, sys, time
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT)
fcntl.flock(fd, fcntl.LOCK_EX)
while True:
    os.pwrite(fd, bytes(1 << 20), 0)
    time.sleep(0.25)
    os.fsync(fd)
"""


class Terminal:
    """One shell of a reader. It keeps `export` and `cd` for the later commands, and shows standard error too."""

    def __init__(self, reader):
        self.reader, self.prelude = reader, ""

    def __call__(self, _host, command):
        if command.startswith(("export ", "cd ")):
            self.prelude += self.reader.localize(command) + "\n"
            return ""
        with confirming_terminal() as terminal:
            script = f"exec 2>&1\n{self.prelude}{self.reader.localize(command)}"
            result = run("bash", "-c", script, cwd=self.reader.work, env=self.reader.env, stdin=terminal, check=False)
        # A page shows the message of a command that it expects to fail.
        assert result.returncode == 0 or re.search("denied", result.stdout, re.I), result
        return result.stdout.replace("Type yes: ", "Type yes: yes\n")


class Hosts(Site):
    """The machines of deploy/by-hand.md, each with a directory and a loopback address. They also stand in for packaged ones."""

    def __init__(self, work):
        super().__init__(work)
        self.running, self.terminals = {}, {}

    def __call__(self, host, command):
        command, host = command.replace("10.0.0.", SUBNET).replace("/srv/shared", "./mnt"), host or "a"
        (self.work / host).mkdir(exist_ok=True)
        if not command.startswith(("holdfast up", "holdfast mount")):
            return self.terminals.setdefault(host, Terminal(self.reader(host)))(host, command)
        for token in self.work.glob("a/*.token") if host != "a" else ():
            assert token.stat().st_mode & 0o077 == 0
            shutil.copy(token, self.work / host)
        self.running[host] = self.process(host, *command.split()[1:], mount=host == "x")
        return self.running[host].start(120).output + "\n"

    def reader(self, host: str) -> Reader:
        return Reader(self.work / host, "data", "mnt", **({} if host == "x" else {"HOLDFAST_DATA": str(self.work / host / "data")}))

    def form_cluster(self):
        output = replay("deploy/by-hand.md", "Form the cluster", self)
        assert all(f"{SUBNET}{n}:7400" in output for n in (1, 2, 3))
        return status_when(self.running["c"], lambda status: all(kind["hosts"] == 1 for kind in status["tolerance"].values()))

    def blur(self, text):
        """Hides the disks, the scope of the token, which node leads, and the names of this machine and its Python."""
        text = text.replace(f"{self.work}/x/mnt", "/srv/shared").replace("./mnt", "/srv/shared").replace(f" {socket.gethostname()} ", " x ")
        text = re.sub(r":/\S+/osd", ":osd", re.sub(r"(?m)(^data .* or )\d", r"\1N", text))
        text = re.sub(r"python[\d.]*", "python", text).replace(" rw:shared", " -")
        return re.sub(r"(?<=[ (])[abc](?=[ :)])", "NODE", re.sub(r"(?<= )(leader|voter)(?= +meta)", "VOTE", text))


def key_in(path):
    return tuple(re.findall(r"^aws_\w+ = (.*)", Path(path).read_text(), re.M))


def test_a_transcript_may_differ_in_figures_but_not_in_words_codes_or_tolerance():
    shown = ["space  1.5 GiB used in the code 4+2", "failures tolerated: 1 of the hosts", "taken ..."]
    assert missing(shown, "taken today\nspace 0 B used in the code 4+2\nmore\nfailures tolerated: 1 of the hosts") == []
    assert missing(shown, "space 0 B used in the code 2+2\nfailures tolerated: 0 of the hosts\nmade today") == shown


def test_the_first_screen_of_the_readme(work: str) -> None:
    """scripts/fresh-chroot.sh runs the last two `make` commands. Links stand in for what they build."""
    for name, program in {"target/release/holdfast": HOLDFAST, ".venv/bin/aws": AWS}.items():
        Path(work, name).parent.mkdir(parents=True)
        Path(work, name).symlink_to(program)
    demo, quickstart, test, start = blocks("../README.md", "Try it", "sh").split("\n", 3)
    assert demo.startswith("make demo ") and quickstart.startswith("make quickstart ") and test.startswith("make test ")
    reader = Reader(work, "data", "mnt", PATH="/usr/bin:/bin")
    try:
        reader.enter(start.replace("\\\n", ""))
        assert "/_console/#link=" in replay("../README.md", "Try it", Terminal(reader))
    finally:
        reader.destroy()


def test_getting_a_deleted_file_back(work: str) -> None:
    with one_host(work) as reader:
        terminal = Terminal(reader)
        for heading in ["From a version", "From a snapshot"]:
            assert replay("use/undelete.md", heading, terminal) == "draft\n"


def test_the_daily_questions(work: str) -> None:
    os.chmod(work, 0o711)
    with one_host(work, HOLDFAST_TEST_FOLDERS_ARE_DEVICES="1") as reader:
        def blur(text):
            return daily_questions.blur(text.replace(work, ""))

        def compare(heading, repeat_seconds):
            replay(daily_questions.PAGE, heading, Terminal(reader), repeat_seconds, blur)

        daily_questions.ask(daily_questions.headings(), reader.enter, compare)


def test_forming_and_monitoring_several_hosts(work):
    with Hosts(work) as hosts:
        status = hosts.form_cluster()
        assert voters(status) == ["a", "b", "c"]
        assert {bucket["name"]: bucket["code"] for bucket in status["buckets"]} == {"home": "4+2", "shared": "4+2"}
        a, x = hosts.running["a"], hosts.running["x"]
        Path(x.path("kept")).write_bytes(CONTENT)
        for host in "abc":
            assert hosts.running[host].s3().get_object(Bucket="shared", Key="kept")["Body"].read() == CONTENT

        cli(a, "quota", "set", "shared", "--bytes", "2G")
        cli(a, "snapshot", "create", "shared", "first")
        cli(a, "admin", "meta", "backup", hosts.work / "backup")
        cli(a, "admin", "scrub")
        with subprocess.Popen([sys.executable, "-c", BUILD, x.path("build.log")], env={}) as build:
            try:
                for heading in ["Check the cluster", "Check a remote mount", "See what is busy", "Find out why a program hangs", "Metrics"]:
                    replay("operate/monitor.md", heading, hosts, repeat_seconds=90, blur=hosts.blur)
            finally:
                build.kill()

        assert "laptop" in hosts.reader("b").shell(blocks("secure/tokens.md", "Create a token", "sh"))
        assert "now allows home, lab" in hosts.reader("b").shell(blocks("secure/tokens.md", "Change a token's buckets", "sh"))
        asking = blocks("deploy/by-hand.md", "Upgrade several hosts", "sh")
        assert "can stop" in hosts.reader("a").shell(asking)


@pytest.mark.full
def test_restarting_a_mount(work):
    with Hosts(work) as hosts:
        hosts("a", "holdfast up ./data --osds 3 --listen 10.0.0.1:7400 --init")
        hosts("a", "holdfast fs create shared --data ./data && holdfast cluster token --client --data ./data > client.token")
        replay("deploy/by-hand.md", "Supervise a mount", hosts)
        x = hosts.running["x"]
        try:
            with open(x.path("open"), "wb", buffering=0) as file:
                file.write(b"before")
                assert "1 planned, 0 after a crash" in replay("use/mount.md", "Upgrading", hosts)
                file.write(b" and after")
            assert Path(x.path("open")).read_bytes() == b"before and after"
        finally:
            # A killed supervisor would leave its child running.
            x.stop()


def test_remote_administration(work):
    with Hosts(work) as hosts:
        hosts("a", "holdfast up ./data --osds 6 --code 4+2 --listen 10.0.0.1:7400 --init")
        page = "secure/tokens.md"
        for heading in ["Running commands from another machine", "Limiting a token", "Expiry and revocation"]:
            replay(page, heading, hosts)
        variables = blocks(page, "Running commands from another machine", "sh").replace("10.0.0.", SUBNET)
        assert "health     ok" in Reader(hosts.work / "a", "data", "mnt").shell(variables)

        def journal(host, command):
            (hosts.work / "a/log").write_text(hosts.running["a"].output + "\n")
            return hosts(host, command.replace("journalctl -u 'holdfast*' -o cat", "cat log"))

        replay(page, "The audit log", journal, repeat_seconds=30)


@pytest.mark.full
def test_the_examples_of_the_command_line_page(work):
    with one_host(work) as reader:
        os.mkdir(reader.path("docs"))
        cli(reader, "snapshot", "create", "home", "monday")
        for heading in ["Durations", "Paths in a bucket", "Destructive commands"]:
            replay("reference/command-line.md", heading, Terminal(reader))


def test_a_team_gets_a_limited_bucket(work):
    with one_host(work) as reader:
        Path(work, "keep.json").write_text(blocks("use/buckets.md", "Give a team a limited bucket", "json"))
        assert "home" not in replay("use/buckets.md", "Give a team a limited bucket", Terminal(reader))
        team = client(reader, key_in(f"{work}/design.credentials"))
        assert [outcome(call, Bucket="design") for call in (team.delete_bucket_policy, team.delete_bucket)] == ["AccessDenied"] * 2
        assert [outcome(team.put_object, Bucket=name, Key="a", Body=CONTENT) for name in ("design", "home")] == ["ok", "AccessDenied"]
        cli(reader, "quota", "set", "design", "--bytes", "1M")
        wait_for("the limit", lambda: outcome(team.put_object, Bucket="design", Key="b", Body=CONTENT) == "QuotaExceeded")


@pytest.mark.full
def test_bucket_policies(work):
    page, heading = "secure/keys-and-policies.md", "Give a key one prefix"
    with one_host(work) as reader:
        terminal = Terminal(reader)

        def execute(host, command):
            if "policy.json" in command:
                key_id, _ = key_in(f"{work}/alice.credentials")
                Path(work, "policy.json").write_text(blocks(page, heading, "json").replace("ACCESS_KEY_ID", key_id))
            return terminal(host, command)

        replay(page, heading, execute)
        assert os.listdir(reader.mnt) == ["alice"] and Path(reader.path("alice/hello.txt")).read_text() == "hello\n"
        alice = client(reader, key_in(f"{work}/alice.credentials"))
        assert [outcome(alice.list_objects_v2, Bucket="home", Prefix=prefix) for prefix in ("alice/", "")] == ["ok", "AccessDenied"]

        root, writer = reader.s3(), client(reader, create_key(reader))
        root.put_object(Bucket="home", Key="public/a", Body=b"a")
        public, https_only, no_deletes = re.split(r"^(?={)", blocks(page, "More examples", "json"), flags=re.M)[1:]

        def set_policy(statement):
            root.put_bucket_policy(Bucket="home", Policy=json.dumps({"Version": "2012-10-17", "Statement": [json.loads(statement)]}))

        set_policy(https_only)
        assert outcome(writer.get_object, Bucket="home", Key="public/a") == "AccessDenied"
        set_policy(no_deletes)
        assert outcome(writer.delete_object, Bucket="home", Key="public/a") == "AccessDenied"
        assert outcome(writer.delete_bucket_policy, Bucket="home") == "AccessDenied"
        set_policy(public)
        assert [http(reader, "GET", f"/home/{key}").status for key in ("public/a", "alice/hello.txt")] == [200, 403]
        reader.enter(blocks("use/s3.md", "Clients", "sh") + blocks(page, "Public access block", "sh"))
        assert http(reader, "GET", "/home/public/a").status == 403


@pytest.mark.full
def test_versions_locks_and_rules(work):
    with one_host(work) as reader:
        headings = ["Clients", "Keep versions", "Lock objects", "Expire objects"]
        reader.enter("".join(blocks("use/s3.md", heading, "sh") for heading in headings))
        s3 = reader.s3()
        version = s3.put_object(Bucket="records", Key="a", Body=b"a")["VersionId"]
        assert outcome(s3.delete_object, Bucket="records", Key="a", VersionId=version) == "AccessDenied"
        [rule] = s3.get_bucket_lifecycle_configuration(Bucket="records")["Rules"]
        assert rule["NoncurrentVersionExpiration"] == {"NoncurrentDays": 90}
