"""Moves a directory of photos to a mount whose client has just lost its network, and counts the files that are left."""

import contextlib
import hashlib
import os
import signal
import subprocess
import time
from pathlib import Path

from cluster import run
from support.multihost import PATIENCE, Lab

from ..common import Report
from ..network.system import System
from .runner import OTHER, WORKER

PHOTOS = 8
PHOTO_BYTES = 300_000
# From the cut to the start of `mv`. The mount cannot have noticed the cut yet.
LEAD_SECONDS = 1


def move_photos(lab: Lab, system: System, outage_s: int) -> Report:
    """The exit code is `None` if `mv` still hangs long after the outage. A file can be in both places."""
    source = Path(lab.work, "photos")
    source.mkdir()
    for number in range(PHOTOS):
        (source / f"{number}.jpg").write_bytes(os.urandom(PHOTO_BYTES))
    photos = local_files(source)

    # A mount may accept changes without its servers in a directory that it has been writing to.
    system.mount(WORKER)
    run(*system.inside(WORKER), "sh", "-c", "mkdir inbox && echo first > inbox/first")

    exit_code = move_during_outage(lab, system, source, outage_s)
    # The mount gets time to reconnect and to send its changes, before another client asks for them.
    time.sleep(outage_s / 2)

    at_source, on_mount = photos & local_files(source), photos & mounted_files(system)
    return {"exit_code": exit_code, "at_source": len(at_source), "on_mount": len(on_mount), "lost": len(photos - at_source - on_mount)}


def move_during_outage(lab: Lab, system: System, source: Path, outage_s: int) -> int | None:
    client = system.clients[WORKER]

    # The shell enters the mount before the cut, and waits there. Otherwise the exit code could be that of a failed chdir.
    script = 'kill -STOP $$ && exec mv "$0" inbox/'
    mover = lab.spawn([*system.inside(WORKER), "sh", "-c", script, source], Path(client.dir, "mv.log"))
    os.waitid(os.P_PID, mover.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    client.isolate()
    time.sleep(LEAD_SECONDS)
    mover.send_signal(signal.SIGCONT)
    time.sleep(outage_s - LEAD_SECONDS)
    client.rejoin()

    with contextlib.suppress(subprocess.TimeoutExpired):
        return int(mover.wait(PATIENCE))
    return None


def local_files(directory: Path) -> set[str]:
    """The lines that `sha256sum` would print for the files, once they are on the mount."""
    return {f"{hashlib.sha256(path.read_bytes()).hexdigest()}  inbox/photos/{path.name}" for path in directory.glob("*")}


def mounted_files(system: System) -> set[str]:
    """The same, through a new mount of the other client. A file that cannot be read is missing."""
    system.mount(OTHER)
    return set(run(*system.inside(OTHER), "sh", "-c", "ls inbox >/dev/null && { sha256sum inbox/photos/* || true; }").stdout.splitlines())
