"""Runs MinIO's client `mc`."""
import os
import shutil
import sys
from pathlib import Path

import pytest

from cluster import HOLDFAST, run
from support.s3.access import command

PATH = os.pathsep.join([os.path.dirname(HOLDFAST), f"{sys.prefix}/mc/bin", os.environ["PATH"]])
needs_mc = pytest.mark.skipif(not shutil.which("mc", path=PATH), reason="mc is not installed")


def shell(work, script, **aliases):
    """Each alias is a server with its root key. `holdfast` administers the one named `new`."""
    hosts = {f"MC_HOST_{name}": server.endpoint.replace("//", f"//{':'.join(server.keys)}@") for name, server in aliases.items()}
    environment = {"PATH": PATH, "HOME": work, "MC_UPDATE": "off", **hosts}
    environment |= {"HOLDFAST_DATA": aliases["new"].data} if "new" in aliases else {}
    return run("bash", "-eo", "pipefail", "-c", script, cwd=work, env=environment, timeout=300)


def import_all(work, old, new):
    """Exports everything anew, and imports it."""
    shell(work, "rm -rf export old-*.zip; mc admin cluster iam export old; mc admin cluster bucket export old\n"
                "for archive in old-*.zip; do unzip -q $archive -d export; done", old=old)
    return command(new, "cluster", "import", "--from-minio", Path(work, "export"), "--minio-root-user", old.key)
