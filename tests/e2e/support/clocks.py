"""Shifts the wall clock of a process."""
from pathlib import Path

from cluster import run

YEAR = 365 * 86400


class Clock:
    """The wall clock of the processes that run with `env`."""

    def __init__(self, work):
        self.file, library = Path(work, "clock-shift"), f"{work}/shifted_clock.so"
        run("gcc", "-std=gnu23", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("shifted_clock.c"))
        self.env = {"LD_PRELOAD": library, "SHIFTED_CLOCK": str(self.file)}
        self.shifted, self.skipped = 0, 0

    def shift(self, seconds):
        """Makes the wall clock wrong by this much."""
        self.shifted = seconds
        self.store()

    def skip(self, seconds):
        """Lets time pass, as a suspension of the machine does."""
        self.skipped += seconds
        self.store()

    def store(self):
        # A process that read an empty file would see the true time.
        staged = self.file.with_suffix(".new")
        staged.write_text(f"{self.shifted + self.skipped} {self.skipped}")
        staged.replace(self.file)
