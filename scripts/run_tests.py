#!/usr/bin/env python3
"""Builds what the selected tests need, and runs them. See docs/dev/TESTING.md.

  scripts/run_tests.py                                        the default suite
  scripts/run_tests.py faults etcd                            long suites; `long` is all of them, and `full` adds the default suite
  scripts/run_tests.py fs/vfs/tests -k fsync                  Rust tests
  scripts/run_tests.py tests/e2e/test_repair.py -k bit_rot    end-to-end tests
"""
import argparse
import fcntl
import os
import signal
import sys
import textwrap

from testrunner import REPO, cargo, journal, suites
from testrunner.run import LINTS, RUST_CHECKS, Run
from testrunner.selection import Selection, is_within


def arguments() -> tuple[argparse.Namespace, Selection]:
    known = textwrap.fill(f"suites: {', '.join(suite.name for suite in suites.ALL)}", 120, break_on_hyphens=False)
    parser = argparse.ArgumentParser(description=__doc__, epilog=known, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("words", nargs="*", metavar="SUITE|PATH|TEST")
    parser.add_argument("-k", default="", metavar="TEXT", help="only tests with TEXT in their names; 'a or b' selects both")
    parser.add_argument("--only", choices=["lint", "units", "e2e"], help="only the lints, the Rust tests or pytest's tests")
    parser.add_argument("--resume", action="store_true", help="leave out the tests that have passed on this tree")
    parser.add_argument("--any-tree", action="store_true", help="with --resume: also those that passed before the last edits")
    parser.add_argument("--failed", action="store_true", help="only the tests whose last result is a failure")
    parser.add_argument("--retry", action="store_true", help="run each failed test once more, alone; a pass is reported as flaky")
    parser.add_argument("--no-install", action="store_true", help="install no packages, and build no earlier release")
    parser.add_argument("--list", action="store_true", help="print the selected tests with their suites")
    args = parser.parse_intermixed_args()
    if args.any_tree and not args.resume:
        parser.error("--any-tree needs --resume")
    selection = Selection([], [], args.k, args.only)
    for word in args.words:
        path, separator, test = word.partition("::")
        if named := suites.named(word):
            selection.suites += named
        elif any(is_within(check.name, word) for check in LINTS + RUST_CHECKS):
            selection.paths.append(word)
        elif os.path.exists(path):
            selection.paths.append(os.path.relpath(os.path.realpath(path), REPO) + separator + test)
        else:
            parser.error(f"{word} is neither a suite nor a path\n{known}")
    if not args.words and not args.failed:
        selection.suites = [suites.DEFAULT]
    return args, selection


def run_selection(args: argparse.Namespace, selection: Selection) -> bool:
    earlier = list(journal.read().values())
    if args.failed:
        selection.narrow_to_failed(earlier)
        if not selection.failed:
            print("No failure is recorded.\n0 passed, 0 failed, 0 skipped")
            return True
    run = Run(selection, installs=not args.no_install)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        # nohup ignores SIGHUP.
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, run.processes.interrupt)
    chosen = run.find_tests(builds_programs=not args.list)
    names = [test.name for tests in chosen.values() for test in tests]
    unmatched = [path for path in selection.paths if not any(is_within(name, path) for name in names)]
    # A filter may empty one of several paths, and a failed test may have been renamed.
    if not run.problems and (not names or (unmatched and not args.k and not args.failed)):
        run.problems["selection"] = f"No test matches {' '.join(unmatched) or 'the arguments'}."
    if args.list:
        print(*(f"{suite.name} {test.name}" for suite, tests in chosen.items() for test in tests), sep="\n")
        return not run.problems or run.finish()
    standing = [r for r in earlier if args.resume and r.outcome in ("passed", "flaky") and (args.any_tree or r.tree == run.tree)]
    for suite, tests in chosen.items():
        run.run_suite(suite, tests, {result.name for result in standing if result.suite == suite.name}, args.retry)
    return run.finish()


def main() -> int:
    args, selection = arguments()
    os.chdir(REPO)
    os.environ.update(cargo.WITH_CLIPPY | os.environ, AWS_EC2_METADATA_DISABLED="true")
    # Many container images set this. Each start of the AWS CLI, moto or pytest would then compile its sources again.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    journal.LOGS.mkdir(parents=True, exist_ok=True)
    with open(journal.LOGS / "lock", "w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit("tests are already running in this checkout; a second run would replace their binaries")
        return 0 if run_selection(args, selection) else 1


if __name__ == "__main__":
    sys.exit(main())
