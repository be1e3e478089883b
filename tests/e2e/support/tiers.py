"""Selects the tests that a tier, or a user other than root, runs. See docs/dev/TESTING.md."""
import os

import pytest

IS_ROOT = os.geteuid() == 0


def require_root(action):
    if not IS_ROOT:
        pytest.skip(f"needs root: {action}")


def full(*values):
    """A parameter set that only a long suite runs."""
    return pytest.param(*values, marks=pytest.mark.full)


# A cluster that misses a block device reads every device of the machine, and cannot exit while one of those reads hangs.
# Tests that hang a device, or start without one, therefore run one after the other.
serial_devices = pytest.mark.xdist_group("devices")
