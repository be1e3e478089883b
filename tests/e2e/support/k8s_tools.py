"""The local Kubernetes cluster of scripts/, for tests."""
import shutil
import sys

import pytest

from cluster import REPO

sys.path.append(str(REPO / "scripts"))

import k8s_cluster  # noqa: E402


def tool(name):
    """A kubelet is of no use without the compiled sidecars."""
    step = ".from_go" if name == "kubelet" else ".from_debian"
    if not ((k8s_cluster.TOOLS / step).exists() and shutil.which(name, path=k8s_cluster.PATH)):
        pytest.skip("needs the programs of scripts/k8s-deps.sh")
    return k8s_cluster.which(name)
