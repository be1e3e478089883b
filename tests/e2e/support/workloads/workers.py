"""Keeps programs running through the failures of their mount."""
import itertools
import os
import signal
import subprocess

from cluster import wait_for
from support.workloads import loss_programs

RUNS = itertools.count(1)


class Worker:
    """A program that is started again after it has failed. Each run has a file for its output, outside the mount."""
    endings = (loss_programs.STOPPED, -signal.SIGBUS)

    def __init__(self, rig):
        self.rig, self.process, self.runs, self.earlier_steps = rig, None, [], 0
        rig.callback(self.kill)

    def lines(self, number):
        return [line.split() for line in (self.rig.work / f"run.{number}").read_text().split("\n")[:-1]]

    def steps(self):
        return self.earlier_steps + len(self.lines(self.runs[-1])) if self.runs else 0

    def has_failed(self):
        assert self.process.poll() in (None, *self.endings), self.process.args
        return self.process.returncode is not None

    def keep_running(self):
        if self.process is None or self.has_failed():
            self.earlier_steps = self.steps()
            self.runs.append(next(RUNS))
            with open(self.rig.work / f"run.{self.runs[-1]}", "w") as output:
                self.process = subprocess.Popen(list(map(str, self.command(self.runs[-1]))), stdout=output, start_new_session=True)

    def kill(self):
        if self.process and self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait(120)
        self.process = None


def progress(workers):
    """Each program does a step that began after this call."""
    def all_have():
        for worker in workers:
            worker.keep_running()
        return all(worker.steps() >= count + 2 for worker, count in zip(workers, before, strict=True))

    before = [worker.steps() for worker in workers]
    wait_for("progress of all programs", all_have, 120)
