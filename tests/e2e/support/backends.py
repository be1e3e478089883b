"""One process with a gateway, on its own disks, with its log in etcd, or with its data in an S3 store."""
import contextlib
import tempfile

import pytest

from cluster import Cluster
from support.servers.etcd_servers import Site

LOCAL, ETCD, STORE = "local", pytest.param("etcd", marks=pytest.mark.full), pytest.param("store", marks=pytest.mark.full)
BACKENDS = [LOCAL, ETCD, STORE]


@contextlib.contextmanager
def running(backend, work, **settings):
    work = tempfile.mkdtemp(prefix=f"{backend}-", dir=work)
    with Site(work) as site:
        if backend == "etcd":
            site.start_etcd()
            c = site.process(**settings)
        elif backend == "store":
            settings.pop("osds", None)
            c = site.start_store().cluster(work, "fs", **settings)
        else:
            c = Cluster(work, **settings)
        site.callback(c.destroy)
        yield c.start()
