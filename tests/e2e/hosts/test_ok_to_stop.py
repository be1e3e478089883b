"""`holdfast cluster ok-to-stop`."""
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster import wait_for
from support.disks.hosts import answer
from support.loopback import Site, cli


@pytest.mark.full
def test_the_exit_code_says_whether_the_others_keep_every_bucket_available(work):
    with Site(work) as site:
        a, b, c = site.three_voters()
        cli(a, "fs", "create", "safe", "--code", "4+2")
        a.s3().put_object(Bucket="safe", Key="large", Body=bytes(1 << 20))
        for name in "abc":
            wait_for(f"{name} may stop", lambda name=name: not answer(b, name))
        assert cli(c, "cluster", "ok-to-stop", "c").stdout == "node c can stop now\n"
        assert "there is no node d" in cli(a, "cluster", "ok-to-stop", "d", check=False).stderr

        cli(a, "fs", "create", "scratch", "--code", "6+0")
        a.s3().put_object(Bucket="scratch", Key="large", Body=bytes(4 << 20))
        wait_for("the stripes without parity", lambda: "would have too few shards to be read" in answer(a, "b"))

        c.kill()
        wait_for("the lost voter", lambda: re.search(r"1 of 3 voters would be left.*host c.*safe \(4\+2\)", answer(a, "b")))
        assert answer(a, "c") == ""
        b.kill()
        wait_for("the lost quorum", lambda: "no leader answers" in cli(a, "cluster", "ok-to-stop", "a", check=False).stderr, 120)


@pytest.mark.full
def test_only_one_of_the_nodes_that_ask_together_may_stop(work):
    with Site(work) as site, ThreadPoolExecutor(3) as pool:
        nodes = dict(zip("abc", site.three_voters(), strict=True))
        for name in nodes:
            wait_for(f"{name} may stop", lambda name=name: not answer(nodes["a"], name))
        answers = dict(pool.map(lambda name: (name, answer(nodes[name], name, "--reserve")), nodes))
        [holder] = [name for name in nodes if not answers[name]]
        other = min(set(nodes) - {holder})
        assert "has reserved the next stop" in answer(nodes[other], other) and not answer(nodes[other], holder, "--reserve")
        nodes[holder].stop()
        assert answer(nodes[other], other, "--reserve")
        nodes[holder].start()
        wait_for("the next reservation", lambda: not answer(nodes[holder], other, "--reserve"))
