"""scripts/run_tests.py, on a tiny workspace with the real cargo and pytest."""
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from testrunner import cargo, releases, suites
from testrunner.selection import Selection

from cluster import REPO, run, wait_for

SEEDS, FEW_SEEDS = next(iter(suites.SHORT_RUNS.items()))
# Each test appends its name to target/ran. Files in target/ make tests fail or wait, without changing the tree.
PYTHON = """
import os, pathlib, subprocess, time, pytest
from testrunner.releases import binary as require_release
target = pathlib.Path("target")
@pytest.fixture(autouse=True)
def noted(request):
    print(request.node.name, file=open(target / "ran", "a"), flush=True)
    yield
    (target / f"cleaned-{request.node.name}").touch()
    assert not (target / "fail-teardown").exists()
@pytest.mark.xdist_group("group")
def test_first():
    if (target / "crash").exists():
        os._exit(1)
def test_second():
    while (target / "wait").exists():
        time.sleep(0.01)
    if (target / "fail-python").exists():
        (target / "fail-python").unlink()
        pytest.fail("planted in Python")
def test_skips():
    pytest.skip("no such device")
@pytest.mark.full
def test_long():
    pass
@pytest.fixture
def old():
    return require_release()
@pytest.mark.full
def test_old(old):
    assert subprocess.check_output(old) == b"one"
"""
RUST = """#![cfg(test)]
use std::{fs, io::Write};
fn note(name: &str) {
    fs::File::options().append(true).create(true).open("../../target/ran").unwrap().write_all(format!("{name}\\n").as_bytes()).unwrap();
}
#[test]
fn short() {
    note("short");
    assert!(fs::remove_file("../../target/fail-rust").is_err(), "planted in Rust");
}
#[test]
#[ignore = "full: an example"]
fn long() {
    note("long");
}
mod seeds;
"""
PACKAGES = {
    "fs/cli": "holdfast", "bench/faultdisk": "faultdisk", "bench/races": "races",
    "bench/features": "holdfast-bench-features", "fs/vfs": "vfs",
}
FILES = {
    ".gitignore": "target\n__pycache__\n",
    "rustfmt.toml": "disable_all_formatting = true\n",
    "Cargo.toml": f'[workspace]\nresolver = "3"\nmembers = {list(PACKAGES)}\n[profile.ci]\ninherits = "dev"\ndebug = false\n',
    **{f"{path}/Cargo.toml": f'[package]\nname = "{name}"\nedition = "2024"\n' for path, name in PACKAGES.items()},
    **{f"{path}/src/main.rs": "fn main() {}\n" for path in PACKAGES if path != "fs/vfs"},
    "fs/vfs/examples/sdk_client.rs": "fn main() {}\n",
    "fs/vfs/src/lib.rs": RUST,
    "fs/vfs/src/seeds.rs": f'#[test]\nfn many() {{ super::note(&std::env::var("{SEEDS}").unwrap_or("all".into())) }}\n',
    "tests/e2e/test_new.py": PYTHON,
    "scripts/deps.sh": "#!/bin/sh\n",
    "scripts/lint-python.sh": "#!/bin/sh\n",
    "scripts/lint-javascript.sh": "#!/bin/sh\n",
    "target/ran": "",
}


class Workspace:
    def __init__(self, root):
        self.root, self.runner = root, [sys.executable, root / "scripts/run_tests.py"]
        foreign = ("HOLDFAST", "FAULTDISK", "RACES", "SDK_CLIENT", "PYTEST", "CARGO_TARGET", "GIT_")
        env = {name: value for name, value in os.environ.items() if not name.startswith(foreign)}
        self.options = {"cwd": root, "env": env | {"VENV": sys.prefix, "HOLDFAST_TEST_WORKERS": "1"}}
        for name, text in FILES.items():
            self.write(name, text)
        shutil.copytree(REPO / "scripts/testrunner", root / "scripts/testrunner")
        for name in ("scripts/run_tests.py", "scripts/test-build.py", "tests/pytest.ini"):
            shutil.copy(REPO / name, root / name)
        run("sh", "-ec", "chmod +x scripts/*.sh; git init; cargo generate-lockfile --offline", **self.options)

    def write(self, name, text=""):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def ran(self):
        return sorted((self.root / "target/ran").read_text().split())

    def run(self, arguments, status, totals):
        """Returns the names of the tests that ran."""
        self.write("target/ran")
        result = run(*self.runner, *arguments.split(), check=False, timeout=400, **self.options)
        self.output = result.stdout
        last_line = "{} passed, {} failed, {} skipped".format(*totals)
        assert (result.returncode, self.output.splitlines()[-1:]) == (status, [last_line]), self.output + result.stderr
        return self.ran()


@pytest.fixture
def w(work):
    return Workspace(Path(work))


def test_failed_tests_run_again_and_a_pass_on_the_same_tree_is_flaky(w):
    w.write("target/fail-python")
    w.write("target/fail-rust")
    assert w.run("", 1, (5, 2, 1)) == [FEW_SEEDS, "short", "test_first", "test_second", "test_skips"]
    assert all(text in w.output for text in ["planted in Python", "planted in Rust", "SKIPPED 1: no such device"])
    assert all(f"planted in {language}" in w.output.partition("Slowest tests")[2] for language in ("Python", "Rust"))
    assert w.run("--failed fs", 0, (1, 0, 0)) == ["short"]
    assert "FLAKY fs/vfs/src::short" in w.output and "planted in Rust" in w.output
    w.write("a-fix")
    assert w.run("--failed", 0, (1, 0, 0)) == ["test_second"] and "FLAKY" not in w.output
    assert w.run("--failed", 0, (0, 0, 0)) == []


@pytest.mark.full
def test_an_interrupted_run_cleans_up_and_resumes_until_the_tree_changes(w):
    journal = w.root / "target/test-logs/results.jsonl"
    w.write("target/wait")
    with subprocess.Popen(w.runner, stdout=subprocess.PIPE, text=True, **w.options) as runner:
        try:
            wait_for("six results", lambda: "test_second" in w.ran() and journal.exists() and journal.read_text().count("\n") == 6, 400)
            assert "already running" in run(*w.runner, check=False, **w.options).stderr
        finally:
            runner.terminate()
        assert runner.communicate()[0].endswith("FAILED: incomplete\n6 passed, 0 failed, 0 skipped\n") and runner.returncode == 1
    assert (w.root / "target/cleaned-test_second").exists()
    (w.root / "target/wait").unlink()
    journal.write_text(journal.read_text() + '{"half a')
    assert w.run("--resume", 0, (7, 0, 1)) == ["test_second", "test_skips"] and "FLAKY" not in w.output
    w.write("an-edit")
    assert w.run("--only units --resume --any-tree", 0, (2, 0, 0)) == []
    assert w.run("--only units --resume", 0, (2, 0, 0)) == [FEW_SEEDS, "short"]


@pytest.mark.full
def test_paths_names_and_suites_select_tests(w):
    assert w.run("fs/vfs/ -k long", 0, (1, 0, 0)) == ["long"] and not (w.root / "target/ci/holdfast").exists()
    assert w.run("tests/e2e/test_new.py -k first", 0, (1, 0, 0)) == ["test_first"]
    assert w.run("scale other", 0, (4, 0, 0)) == ["all", "long", "test_long"]
    assert w.run("fs/vfs/src::short fs/vfs/src::shrot", 1, (1, 0, 0)) == ["short"] and "No test matches fs/vfs/src::shrot" in w.output
    assert w.run("fs/vfs -k nothing", 1, (0, 0, 0)) == []


def test_each_suite_of_rust_tests_builds_its_targets_when_it_runs_alone(monkeypatch):
    monkeypatch.chdir(REPO)
    targets = cargo.targets()

    def built(suite):
        return {target.name for target in targets if Selection(suites.named(suite), [], "", None).needs(target)}

    assert built("scale-clone") == {"meta/server/src"}
    assert built("scale-rest") > built("scale-clone")
    assert "bench/sim/tests/it" in built("simulation") - built("scale-rest")


@pytest.mark.full
def test_an_optimised_suite_runs_an_executable_of_its_own_profile(w):
    w.write("Cargo.toml", FILES["Cargo.toml"] + '[profile.scale]\ninherits = "release"\n')
    w.write("fs/vfs/src/seeds.rs", '#[test]\n#[ignore]\nfn path() { super::note(&std::env::args().next().unwrap()) }\n')
    source = Path(suites.__file__).read_text()
    w.write("scripts/testrunner/suites.py", source.replace("meta/server/*::a_clone_of_a_million_files_*", "fs/vfs/*::path"))
    [executable] = w.run("scale-clone", 0, (1, 0, 0))
    assert Path(executable).is_relative_to(w.root / "target/scale")


@pytest.mark.full
def test_a_retry_tells_flaky_tests_from_broken_ones(w):
    w.write("target/fail-python")
    w.write("target/fail-rust")
    assert w.run("--retry", 0, (7, 0, 1)).count("test_second") == 2 and w.output.count("FLAKY") == 2
    w.write("target/fail-teardown")
    assert w.run("--retry tests/e2e/test_new.py::test_first", 1, (0, 1, 0)) == ["test_first"] * 2


@pytest.mark.full
def test_a_crashed_worker_fails_only_its_test(w):
    w.write("target/crash")
    assert w.run("--only e2e", 1, (1, 1, 1)) == ["test_first", "test_second", "test_skips"]


@pytest.mark.full
def test_warnings_and_files_that_do_not_compile_fail_the_run(w):
    w.write("fs/cli/src/main.rs", "fn main() { return; }\n")
    w.write("fs/vfs/src/seeds.rs", "broken")
    w.write("tests/e2e/test_broken.py", "import missing_module")
    w.run("", 1, (5, 0, 1))
    assert all(text in w.output for text in ["==== build", "==== collection", "missing_module", "==== clippy", "needless_return"])


def test_clippy_lints_the_code_of_a_library(w):
    w.write("fs/vfs/src/lib.rs", "/// Has no section on safety.\npub unsafe fn exported() {}\n")
    w.run("--only lint", 1, (3, 0, 0))
    assert "missing_safety_doc" in w.output


@pytest.mark.full
def test_the_tests_reuse_the_build_of_the_demo(w):
    def built():
        patterns = ("holdfast", "build/**/*.rlib")
        return {path: path.stat().st_mtime_ns for pattern in patterns for path in (w.root / "target/ci").glob(pattern)}

    # The runner of this test has set these, and `make demo` starts without them.
    w.options["env"] = {name: value for name, value in w.options["env"].items() if name not in cargo.WITH_CLIPPY}
    run(sys.executable, w.root / "scripts/test-build.py", **w.options)
    before = built()
    assert len(before) == 2 and not (w.root / "target/ci/faultdisk").exists()

    w.run("", 0, (7, 0, 1))
    assert built() == before


@pytest.mark.full
def test_the_previous_release_is_built_once_from_its_own_sources(w):
    commits = []
    for word in ("one", "two"):
        w.write("fs/cli/src/main.rs", f'fn main() {{ print!("{word}") }}\n')
        commit = "GIT_COMMITTER_DATE=2020-01-01T00:00:00 git -c user.name=test -c user.email=test@localhost commit -qm release"
        commits.append(run("sh", "-ec", f"git add .; {commit}; git rev-parse HEAD", **w.options).stdout.strip())
    w.write("scripts/testrunner/releases.py", Path(releases.__file__).read_text().replace(releases.COMMIT, commits[0]))
    for builds in (1, 0):
        assert w.run("compatibility", 0, (1, 0, 0)) == ["test_old"]
        assert len(list(w.root.glob("target/test-logs/latest/release-*.log"))) == builds
