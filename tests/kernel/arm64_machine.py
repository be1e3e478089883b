"""An emulated arm64 machine with 16 KiB pages, one disk and no network, and the compiler for it.

`scripts/deps.sh .venv arm64` unpacks their parts. The initramfs only mounts the disk, which has Debian's Python and fio.
"""
import lzma
import os
import shutil
import subprocess
from pathlib import Path

from machine import HERE, output

REPO = HERE.parents[1]
PARTS = Path(os.environ.get("VENV", REPO / ".venv"), "arm64").resolve()
TARGET = "aarch64-unknown-linux-gnu"
LINKER = "aarch64-linux-gnu-gcc"
TOOLS = ("qemu-system-aarch64", "busybox", LINKER, str(PARTS / "guest/usr/bin/fio"))
COMPILER_VARIABLES = {
    "RUSTC_WORKSPACE_WRAPPER": "",
    "CARGO_INCREMENTAL": "0",
    "CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER": LINKER,
}
# They are loaded in this order. FUSE is part of the kernel.
MODULES = ("virtio_blk", "crc16", "crc32c_generic", "mbcache", "jbd2", "ext4")

INIT = """#!/bin/busybox sh
/bin/busybox --install -s /bin
export PATH=/usr/bin:/bin PYTHONPATH=/tests
for module in /modules/*; do insmod $module; done
mount -t devtmpfs devtmpfs /dev
until [ -b /dev/vda ]; do sleep 0.1; done
mount -t ext4 /dev/vda /disk
mount -t proc proc /disk/proc
mount -t sysfs sysfs /disk/sys
mount -t devtmpfs devtmpfs /disk/dev
ip link set lo up
exec switch_root /disk /bin/busybox sh -c '/bin/busybox --install -s /bin; {command}; poweroff -f'
"""


def cross_compile(*command: str | Path) -> None:
    subprocess.run([*command, "--target", TARGET], cwd=REPO, env=os.environ | COMPILER_VARIABLES, check=True)


class Machine:
    """Files that are put into `root` before the boot appear on its disk."""

    def __init__(self, work: Path) -> None:
        self.work, self.root = work, work / "root"
        output("cp", "-a", PARTS / "guest", self.root)
        for name in ("dev", "proc", "run", "sys", "tests", "tmp", "work"):
            (self.root / name).mkdir(exist_ok=True)
        for source in (*HERE.glob("*.py"), *HERE.parent.glob("e2e/*.py")):
            shutil.copy(source, self.root / "tests")
        shutil.copytree(HERE.parent / "e2e/support", self.root / "tests/support")

    def build_initramfs(self, command: str) -> None:
        root = self.work / "early"
        for name in ("bin", "dev", "disk", "modules"):
            (root / name).mkdir(parents=True)
        shutil.copy(self.root / "bin/busybox", root / "bin")
        for number, name in enumerate(MODULES):
            [module] = (PARTS / "kernel").rglob(f"{name}.ko.xz")
            (root / f"modules/{number}.ko").write_bytes(lzma.decompress(module.read_bytes()))
        (root / "init").write_text(INIT.format(command=command))
        (root / "init").chmod(0o755)
        output("sh", "-c", "find . | busybox cpio -o -H newc -R 0:0 > ../initramfs", cwd=root)

    def boot(self, command: str) -> list[str]:
        """Runs a shell command that has no single quotes. Returns the lines of the console."""
        self.build_initramfs(command)
        output("/sbin/mkfs.ext4", "-q", "-b", "4096", "-m", "0", "-d", self.root, self.work / "disk", "16G")
        # This processor has 16 KiB pages, and lacks pointer authentication, which is slow to emulate.
        qemu: list[str | Path] = [
            "qemu-system-aarch64", "-machine", "virt", "-cpu", "neoverse-n1", "-accel", "tcg", "-smp", "2", "-m", "2048",
            "-nodefaults", "-nic", "none", "-display", "none", "-no-reboot", "-serial", "file:console",
            "-kernel", next(PARTS.glob("kernel/boot/vmlinuz-*")), "-initrd", "initramfs",
            "-append", "console=ttyAMA0 quiet panic=-1 mitigations=off cryptomgr.notests",
            "-drive", "file=disk,format=raw,if=none,id=disk,cache=unsafe", "-device", "virtio-blk-pci,drive=disk",
        ]
        console = self.work / "console"
        console.touch()
        try:
            output(*qemu, cwd=self.work)
        finally:
            print(text := console.read_text(errors="replace"))
        return text.splitlines()
