"""An emulated machine with Debian 12's Linux 6.1, two disks and no network.

The kernel package is unpacked, never installed.
The root filesystem is an initramfs with busybox, cryptsetup, Python, holdfast, the kernel search and guest.py.
"""
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

from support.workloads.kernel_search import Programs

HERE = Path(__file__).resolve().parent
PYTHON = "/usr/bin/python3"
PYTHONPATH = f"{HERE}:{HERE.parent / 'e2e'}"
CRYPTSETUP = "/sbin/cryptsetup"
TOOLS = ("apt-get", "qemu-system-x86_64", "busybox", "strip", CRYPTSETUP, PYTHON)
# They are loaded in this order.
MODULES = ("fuse", "ecb", "cbc", "cts", "xts", "sha512_generic", "dm-mod", "dm-crypt")

INIT = """#!/bin/busybox sh
/bin/busybox --install -s /bin
export PATH=/bin
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
for module in /modules/*; do insmod $module; done
ip link set lo up
until [ -b /dev/nvme0n1 ]; do sleep 0.1; done
mount -t ext4 /dev/nvme0n1 /disk
PYTHONPATH='{path}' {python} -S -m guest $phase
poweroff -n -f
"""


def output(*command: str | Path, cwd: Path | None = None) -> str:
    return subprocess.run(command, cwd=cwd, check=True, stdout=subprocess.PIPE, text=True, timeout=1200).stdout


def kernel_package() -> str | None:
    """The current 6.1 kernel in apt's lists, if this host uses Debian 12's archive."""
    listed = subprocess.run(["apt-cache", "depends", "linux-image-cloud-amd64"], capture_output=True, text=True)
    found = re.search(r"linux-image-6\.1\.\S+", listed.stdout)
    return found[0] if found else None


def python_files() -> list[str]:
    """The source, bytecode and extension files that guest.py loads."""
    script = (
        "import encodings.idna, guest, runpy, sys\n"
        "for m in list(sys.modules.values()): print(getattr(m, '__file__', ''), getattr(m, '__cached__', ''), sep='\\n')"
    )
    return [f for f in output("env", f"PYTHONPATH={PYTHONPATH}", PYTHON, "-BS", "-c", script).splitlines() if os.path.isfile(f)]


def libraries(programs: list[str]) -> set[str]:
    # ldd fails for a static program, and still lists the others.
    return set(re.findall(r"(/\S+) \(0x", subprocess.run(["ldd", *programs], capture_output=True, text=True).stdout))


class Machine:
    def __init__(self, work: Path, package: str, programs: Programs) -> None:
        self.work = work
        output("apt-get", "download", package, cwd=work)
        output("dpkg-deb", "--extract", next(work.glob("*.deb")), work / "kernel")
        self.build_initramfs(programs)
        output("/sbin/mkfs.ext4", "-q", "-b", "4096", "-m", "0", "-O", "encrypt", work / "disk", "512M")
        output("truncate", "--size", "512M", work / "blank")

    def build_initramfs(self, ours: Programs) -> None:
        root = self.work / "root"
        for name in ("bin", "dev", "disk", "mnt", "modules", "proc", "sys"):
            (root / name).mkdir(parents=True)
        files = ["/bin/busybox", CRYPTSETUP, PYTHON, *python_files()]
        programs = [ours.holdfast, ours.races, *(f for f in files if not f.endswith((".py", ".pyc")))]
        for file in {*files, *libraries(programs)}:
            copy = root / file.lstrip("/")
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(file, copy)
        for name, program in (("holdfast", ours.holdfast), ("races", ours.races), ("pauses.so", ours.pauses)):
            output("strip", "-o", root / "bin" / name, program)
        for module in (self.work / "kernel").rglob("*.ko"):
            if module.stem in MODULES:
                shutil.copy(module, root / "modules" / f"{MODULES.index(module.stem):02}.ko")
        (root / "init").write_text(INIT.format(path=PYTHONPATH, python=PYTHON))
        (root / "init").chmod(0o755)
        output("sh", "-c", "find . | busybox cpio -o -H newc -R 0:0 > ../initramfs", cwd=root)

    def boot(self, phase: str, variables: str = "", cpu: str = "qemu64") -> dict[str, str]:
        """Runs one phase of guest.py, which ends with a power cut. Returns "ok" or a traceback for each check."""
        # The guest's clock runs on while other tests take its CPU. Without root, nice only warns.
        command: list[str | Path] = [
            "nice", "-n", "-10",
            "qemu-system-x86_64", "-accel", "tcg", "-cpu", cpu, "-m", "1024",
            "-nodefaults", "-nic", "none", "-display", "none", "-no-reboot",
            "-kernel", next(self.work.glob("kernel/boot/vmlinuz-*")), "-initrd", "initramfs",
            "-append", f"console=ttyS0 quiet panic=-1 no_timer_check mitigations=off cryptomgr.notests phase={phase} {variables}",
            "-drive", "file=disk,format=raw,if=none,id=disk,cache=unsafe", "-device", "nvme,drive=disk,serial=disk",
            "-drive", "file=blank,format=raw,if=none,id=blank,cache=unsafe", "-device", "nvme-ns,drive=blank,nsid=2,shared=off",
            "-serial", "file:console", "-serial", "file:results",
        ]
        try:
            output(*command, cwd=self.work)
        finally:
            print((self.work / "console").read_text(errors="replace"))
        return dict(json.loads(line) for line in (self.work / "results").read_text().splitlines())
