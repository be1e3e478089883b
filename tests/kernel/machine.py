"""An emulated machine with one of Debian's kernels, two disks and no network.

The root filesystem is an initramfs with busybox, cryptsetup, Python, holdfast, the kernel search and guest.py.
"""
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import debian_kernels
from support.workloads.kernel_search import Programs

HERE = Path(__file__).resolve().parent
PYTHON = "/usr/bin/python3"
PYTHONPATH = f"{HERE}:{HERE.parent / 'e2e'}"
CRYPTSETUP = "/sbin/cryptsetup"
TOOLS = ("dpkg-deb", "qemu-system-x86_64", "busybox", "strip", CRYPTSETUP, PYTHON)
# They are loaded in this order, unless they are part of the kernel.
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
    return subprocess.run(command, cwd=cwd, check=True, stdout=subprocess.PIPE, text=True, timeout=2400).stdout


def emulator(kernel: Path, arguments: str, cpu: str = "Westmere", memory_mib: int = 1024, has_real_time: bool = False) -> list[str | Path]:
    """The command for a machine without devices. Without Westmere's AES instructions, TLS is very slow.

    A machine that holds a lease of a process outside it needs the real time.
    """
    return [
        "qemu-system-x86_64", "-accel", "tcg", "-cpu", cpu, "-m", str(memory_mib),
        "-nodefaults", "-nic", "none", "-display", "none", "-no-reboot",
        # The guest's clock counts instructions while it is busy, so other work on the host cannot make it miss a deadline.
        *([] if has_real_time else ["-icount", "shift=1"]),
        "-kernel", next(kernel.glob("boot/vmlinuz-*")),
        "-append", f"console=ttyS0 quiet panic=-1 no_timer_check mitigations=off cryptomgr.notests {arguments}",
        "-serial", "file:console",
    ]


def python_files() -> list[str]:
    """The source, bytecode and extension files that guest.py loads."""
    script = (
        "import encodings.idna, guest, runpy, sys\n"
        "for m in list(sys.modules.values()): print(getattr(m, '__file__', ''), getattr(m, '__cached__', ''), sep='\\n')"
    )
    return [f for f in output("env", f"PYTHONPATH={PYTHONPATH}", PYTHON, "-BS", "-c", script).splitlines() if os.path.isfile(f)]


def libraries(programs: list[str]) -> set[str]:
    # The guest has no loader cache, so it needs the system's libraries and not those of a GCC in another directory.
    system = os.environ | {"LD_LIBRARY_PATH": f"/lib/{os.uname().machine}-linux-gnu"}
    # ldd fails for a static program, and still lists the others.
    return set(re.findall(r"(/\S+) \(0x", subprocess.run(["ldd", *programs], env=system, capture_output=True, text=True).stdout))


class Machine:
    def __init__(self, work: Path, series: str, engine: str, programs: Programs) -> None:
        """With the engine `threads`, the guest refuses io_uring."""
        self.work, self.engine = work, engine
        debian_kernels.unpack(series, work / "kernel")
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
        command = [
            *emulator(self.work / "kernel", f"phase={phase} engine={self.engine} {variables}", cpu), "-initrd", "initramfs",
            "-drive", "file=disk,format=raw,if=none,id=disk,cache=unsafe", "-device", "nvme,drive=disk,serial=disk",
            "-drive", "file=blank,format=raw,if=none,id=blank,cache=unsafe", "-device", "nvme-ns,drive=blank,nsid=2,shared=off",
            "-serial", "file:results",
        ]
        try:
            output(*command, cwd=self.work)
        finally:
            print((self.work / "console").read_text(errors="replace"))
        return dict(json.loads(line) for line in (self.work / "results").read_text().splitlines())
