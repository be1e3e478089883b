#!/usr/bin/env python3
"""Builds target/ci/holdfast exactly as the test runner does, so that `make test` reuses every library. `make demo` runs it."""
import os

from testrunner import CARGO, REPO, cargo

if __name__ == "__main__":
    os.chdir(REPO)
    os.execvpe(CARGO, [CARGO, *cargo.ONLY_HOLDFAST, *cargo.OPTIONS], cargo.WITH_CLIPPY | cargo.HUGE_PAGES | os.environ)
