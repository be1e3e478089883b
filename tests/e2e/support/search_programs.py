"""Finds and builds the programs of the search through the real kernel."""
import os
from pathlib import Path

from cluster import HOLDFAST, REPO, run
from support.servers.etcd_servers import program
from support.workloads.kernel_search import Programs

RACES = os.environ.get("RACES", str(REPO / "target/release/races"))


def build_programs(work):
    library = f"{work}/pauses.so"
    run("gcc", "-std=gnu23", "-O1", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("pauses.c"))
    return Programs(HOLDFAST, RACES, library, program("etcd"))
