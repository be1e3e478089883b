"""An emulated Debian machine with systemd, Linux 6.1 and the NFS and SMB servers. By default it has no network card.

`scripts/deps.sh .venv exports` makes its root. Commands reach systemd_agent.py through the second serial port.
"""
import json
import os
import shlex
import shutil
import socket
import subprocess
from pathlib import Path

import pytest

import debian_kernels
from cluster import REPO, wait_for
from machine import HERE, emulator, output
from support.systemd import packages

ROOT = Path(os.environ.get("VENV", REPO / ".venv"), "exports-root").resolve()
# The disk and the agent's socket, in the emulator's working directory.
DEVICES = [
    "-serial", "unix:agent,server=on,wait=on",
    "-drive", "file=disk,format=raw,if=none,id=disk,cache=unsafe", "-device", "nvme,drive=disk,serial=disk",
]
BOOT_ARGUMENTS = "root=/dev/nvme0n1 rw"
AGENT_UNIT = """[Unit]
After=dbus.service

[Service]
ExecStart=/usr/bin/python3 /root/systemd_agent.py
"""


def skip_unless_installed() -> None:
    if not (ROOT.is_dir() and shutil.which("qemu-system-x86_64")):
        pytest.skip("needs QEMU and the root from `scripts/deps.sh .venv exports`")


class Shell:
    """Runs scripts as root in the machine whose files are in `work`."""

    def __init__(self, work: Path) -> None:
        connection = socket.socket(socket.AF_UNIX)
        connection.connect(str(work / "agent"))
        self.port = connection.makefile("rw")

    def receive(self) -> tuple[int, str]:
        line = self.port.readline()
        assert line, "the machine has ended"
        return json.loads(line)

    def execute(self, script: str) -> tuple[int, str]:
        print(json.dumps(script), file=self.port, flush=True)
        return self.receive()

    def __call__(self, script: str) -> str:
        status, text = self.execute(script)
        print(f"$ {script}\n{text}", end="")
        assert status == 0, f"{script}\n{text}"
        return text

    def append(self, path: str, text: str) -> None:
        self(f"printf %s {shlex.quote(text)} >> {path}")


def build_root(work: Path) -> Path:
    root = work / "root"
    output("cp", "-a", ROOT, root)
    debian_kernels.unpack("6.1", work / "kernel")
    [modules] = work.glob("kernel/lib/modules/*")
    (root / "lib/modules").mkdir(exist_ok=True)
    modules.rename(root / "lib/modules" / modules.name)
    output("chroot", root, "depmod", modules.name)
    output("dpkg", "--root", root, "--install", packages.current())

    # The tests start one server at a time. Without udev, a login prompt would wait for its device.
    units = root / "etc/systemd/system"
    for wanted in [link for unit in ("multi-user.target", "timers.target", "nfs-server.service") for link in units.glob(f"{unit}.wants/*")]:
        wanted.unlink()
    (units / "getty.target").symlink_to("/dev/null")
    (units / "agent.service").write_text(AGENT_UNIT)
    (units / "multi-user.target.wants/agent.service").symlink_to("../agent.service")

    for name in ("systemd_agent.py", "export_checks.py"):
        shutil.copy(HERE / name, root / "root")
    return root


def write_disk(root: Path, work: Path, name: str, address: str) -> None:
    (root / "etc/hostname").write_text(f"{name}\n")
    (root / "etc/hosts").write_text(f"127.0.0.1 localhost\n{address} {name}\n")
    output("/sbin/mkfs.ext4", "-q", "-b", "4096", "-m", "0", "-d", root, work / "disk", "8G")


def build_disk(work: Path) -> None:
    root = build_root(work)
    write_disk(root, work, "a", "10.0.0.1")
    shutil.rmtree(root)


def start(work: Path) -> subprocess.Popen[bytes]:
    """The machine boots once a `Shell` connects. The agent's first message says that it is ready."""
    process = subprocess.Popen([*emulator(work / "kernel", BOOT_ARGUMENTS, memory_mib=2048), *DEVICES], cwd=work)
    wait_for("QEMU", lambda: (work / "agent").exists() or process.poll() is not None)
    return process
