"""kill -9 under load: every fsynced byte and acknowledged object is there, nothing is half visible.

HOLDFAST_KILL_ROUNDS sets the rounds (10 here).
"""
import os

from cluster import Cluster
from support.workloads.kill_rounds import kill_rounds

ROUNDS = int(os.environ.get("HOLDFAST_KILL_ROUNDS", "10"))


def test_kill_9_under_load(work):
    kill_rounds(Cluster(work), ROUNDS)
