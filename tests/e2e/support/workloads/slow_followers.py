"""Readers with the lowest priority follow a log. Each wakes long before it runs, so the log can grow in between.

It uses only the standard library, because tests/kernel runs it on older kernels.
"""
import os
import random
import time

from .several_mounts import background, descriptors

FOLLOWERS = 3
RECORD = b"x" * 100


def follower(fd):
    offset = 0

    def step():
        nonlocal offset
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
        data = os.pread(fd, 1 << 16, offset)
        assert 0 not in data, f"zeros among {len(data)} bytes at {offset}"
        offset += len(data)

    return step


def see_no_zeros(reading, writing, flags, rounds):
    """`reading` and `writing` are one directory, on the same mount or on two. The followers inherit their descriptors."""
    rng = random.Random(0)
    with (
        descriptors([writing], "log", os.O_CREAT | os.O_TRUNC | flags) as [writer],
        descriptors([reading] * FOLLOWERS, "log", os.O_RDONLY) as readers,
        background(*map(follower, readers)),
    ):
        for _ in range(rounds):
            time.sleep(rng.uniform(0, 0.003))
            # The mount then has the next append while it serves a follower.
            os.write(writer, RECORD)
            os.write(writer, RECORD)
