"""Operates a cluster with the commands of the manual."""
import contextlib
import os
import pathlib
import re
import shutil
import socket
from collections.abc import Iterator

from cluster import AWS, HOLDFAST, Cluster, run, wait_for
from support.transcripts import TIME, blocks, missing, steps

CONTENT = bytes(range(256)) * 4096
# The lines that start or stop Holdfast. A reader keeps the process itself, in place of the service.
CONTROL = (r"^((?:target/release/)?holdfast up .*|holdfast init .*"
           r"|systemctl (?:stop|start|try-restart|enable --now) holdfast(?: holdfast-node)?)$")
CONFIGURED = "holdfast up --config /etc/holdfast/node.toml"


@contextlib.contextmanager
def confirming_terminal(answer=b"yes"):
    """A terminal at which the user answers one question."""
    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, answer + b"\n")
        yield terminal
    finally:
        os.close(keyboard)
        os.close(terminal)


class Reader(Cluster):
    """A cluster operated by following the manual."""

    def __init__(self, work, data, mount, **env):
        path = os.pathsep.join([os.path.dirname(HOLDFAST), os.path.dirname(AWS), os.environ["PATH"]])
        super().__init__(work, dirs=[f"{work}/{data}"], env={"PATH": path, **env})
        self.env = {name: value for name, value in self.env.items() if not name.startswith("AWS_")} | {"AWS_EC2_METADATA_DISABLED": "true"}
        self.mnt = f"{work}/{mount}"
        self.up = None
        # It has only the settings that a page has added. Those of `holdfast init` are in `up`.
        self.settings = pathlib.Path(work, "etc/holdfast/node.toml")

    def command(self):
        config = f" --config {self.settings}" if self.settings.exists() else ""
        return ["env", "-C", self.work, "bash", "-c", f"exec {self.up}{config}"]

    def localize(self, text):
        text = re.sub(r'(?<=[ "=])/(mnt/|srv/|backup\b|dev/sd|etc/holdfast)', rf"{self.work}/\1", text)
        text = text.replace("--s3 127.0.0.1:9000", "--s3 127.0.0.1:0").replace("install -o holdfast ", "install ")
        text = text.replace("--console 127.0.0.1:9001", "--console 127.0.0.1:0")
        assert "/dev/sd" not in text.replace(f"{self.work}/dev/", ""), "an example would format a real disk"
        return text.replace("http://127.0.0.1:9000", str(self.endpoint))

    def shell(self, script):
        assert not re.search(r"\b(systemctl|apt|holdfast (init|join)) ", script), "an example would change this machine"
        with confirming_terminal() as terminal:
            return run("bash", "-ec", script, cwd=self.work, env=self.env, stdin=terminal).stdout

    def enter(self, script):
        """Runs commands in order. `holdfast up` keeps running."""
        output = ""
        for number, part in enumerate(re.split(CONTROL, self.localize(script), flags=re.M)):
            output += self.control(part) if number % 2 else self.shell(part)
        return output

    def control(self, line):
        if line.startswith("holdfast init "):
            for directory in (self.mnt, self.settings.parent):
                os.makedirs(directory, exist_ok=True)
            self.up = line.replace("init", "up", 1)
            return ""
        if line.startswith(("systemctl stop ", "systemctl try-restart ")) and self.process and self.process.poll() is None:
            self.stop()
        if line.startswith("systemctl stop "):
            return ""

        command = self.up if line.startswith("systemctl ") else line.replace(self.localize(CONFIGURED), self.up or "")
        with confirming_terminal() as terminal:
            self.up = f"{command} < {os.ttyname(terminal)}"
            output = self.start().output + "\n"
        self.up = command
        return output

    def follow(self, page, heading, figures_vary=False):
        script = blocks(page, heading, "sh")
        assert script, f"{page} has no commands under {heading}"
        with self.selecting_as_on(page):
            output = self.enter(script)
        self.expect(page, heading, output, figures_vary)
        return output

    @contextlib.contextmanager
    def selecting_as_on(self, page):
        """HOLDFAST_DATA stands in for the settings of the service, which the other pages assume."""
        before = self.env
        if page != "deploy/by-hand.md":
            self.env = before | {"HOLDFAST_DATA": self.data}
        try:
            yield
        finally:
            self.env = before

    def expect(self, page, heading, output, figures_vary=False):
        if figures_vary:
            seen = output.replace(self.work, "").replace(f" {socket.gethostname()}:", " a:").replace("Type yes: ", "Type yes: yes\n")
            lines = missing(blocks(page, heading, "text").splitlines(), seen)
            assert not lines, f"{page} shows {lines}, but the output is:\n{output}"
            return
        for line in self.localize(blocks(page, heading, "text")).splitlines():
            pattern = ".*".join(map(re.escape, re.split(rf"\.\.\.|{TIME}", line)))
            assert re.search(rf"\b{pattern}$", output, re.M), f"{page} shows {line!r}, but the output is:\n{output}"

    def wait_until_healthy(self):
        wait_for("repair", lambda: (status := self.status())["health"] == "ok" and status["repair"]["state"] == "idle")

    def lose_disk(self, number):
        shutil.rmtree(f"{self.work}/mnt/disk{number}/holdfast")

    def kept_file(self):
        return pathlib.Path(self.path("kept"))


@contextlib.contextmanager
def one_host(work: str, **env: str) -> Iterator[Reader]:
    """The cluster of deploy/one-host.md, without systemd. tests/e2e/systemd has the real one."""
    reader = Reader(work, "mnt/disk1/holdfast", "srv/files", HOLDFAST_DATA=f"{work}/mnt/disk1/holdfast", **env)
    init, enable, _ = (command for _, command, _ in steps("deploy/one-host.md", "Set up the service"))
    try:
        reader.enter(f"mkdir -p /mnt/disk{{1..6}}\n{init}\n{enable}")
        yield reader
    finally:
        reader.destroy()
