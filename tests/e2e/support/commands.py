"""Checks that a command is refused."""
import os
import subprocess

from cluster import HOLDFAST
from support.loopback import cli


def refusal(node, *args):
    result = cli(node, *args, check=False)
    assert result.returncode in (1, 2), result
    return result.stderr


def tree(root):
    out = {}
    for base, dirs, files in os.walk(root):
        for n in dirs + files:
            p = os.path.join(base, n)
            st = os.lstat(p)
            out[os.path.relpath(p, root)] = (st.st_mode, st.st_size if os.path.isfile(p) else 0, st.st_mtime_ns if os.path.isfile(p) else 0)
    return out


def refused(*args, says, cwd=None, env=None, unchanged=None):
    before = tree(unchanged) if unchanged else None
    r = subprocess.run([HOLDFAST, *map(str, args)], capture_output=True, text=True, timeout=60, cwd=cwd, env=env)
    said = r.stderr.strip()
    assert r.returncode != 0, f"accepted: {r.stdout}"
    assert says.lower() in said.lower(), said
    assert "panicked" not in said and "\n\n\n" not in said
    if unchanged:
        assert tree(unchanged) == before, "it changed something"
    return said
