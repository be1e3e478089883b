"""Power cuts: all folders on one ext4 over one recording disk, cut at any record, torn and reordered.

What was acknowledged before the cut must be there: an fsynced file, a PUT, a created file, a rename. The control runs the same
checker with the product's own flushes suppressed and must find losses of each kind. HOLDFAST_CUTS sets the number of cuts.
"""
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.disks.power_cuts import CUTS, KINDS, cut_points, losses, record
from support.tiers import full

pytestmark = pytest.mark.root


@pytest.mark.timeout(900)
@pytest.mark.parametrize("compress", [False, full(True)])
def test_acknowledged_work_survives_power_cuts(work, compress):
    log, marks = record(work, compress=compress)

    def after(cuts):
        place = os.path.join(work, f"from{cuts[0][0]}")
        return [(cut, i, lost) for i, cut in cuts if (lost := losses(place, log, marks, cut, seed=i))]

    # Two at a time: each waits for its disk most of the time.
    cuts = list(enumerate(cut_points(marks, CUTS, seed=11)))
    with ThreadPoolExecutor(2) as two:
        bad = [b for found in two.map(after, [cuts[0::2], cuts[1::2]]) for b in found]
    assert not bad, f"{len(bad)} of {CUTS} cuts lost something acknowledged: {bad[:5]}"


@pytest.mark.timeout(600)
@pytest.mark.parametrize("compress", [False, full(True)])
def test_acknowledged_work_on_a_block_device_survives_power_cuts(work, compress):
    log, marks = record(work, device=True, compress=compress)
    bad = []
    for i, cut in enumerate(cut_points(marks, CUTS // 4, seed=12)):
        lost = losses(work, log, marks, cut, seed=i, device=True)
        if lost:
            bad.append((cut, i, lost))
    assert not bad, f"{len(bad)} of {CUTS // 4} cuts lost something acknowledged: {bad[:5]}"


@pytest.mark.timeout(600)
@pytest.mark.full
def test_the_checker_finds_losses_when_flushes_are_suppressed(work):
    log, marks = record(work, env={"HOLDFAST_UNSAFE_SKIP_FLUSH": "1"}, rounds=10)
    found = set()
    for i, cut in enumerate(cut_points(marks, 24, seed=5)):
        # A start that is refused shows nothing of what the checker can see: mostly all that was not flushed goes, which leaves an older state.
        found |= set(losses(work, log, marks, cut, seed=i, keep=0.5 if i % 4 == 3 else 0)) - {"start"}
        if found == set(KINDS):
            return
    raise AssertionError(f"the control found losses only of {sorted(found)}: the test above proves nothing for the others")
