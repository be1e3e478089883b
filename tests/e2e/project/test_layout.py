"""The layout of the Python tests, which docs/dev/TESTING.md describes."""
import re

from cluster import REPO
from testrunner import suites

IMPORT_OF_A_TEST = re.compile(r"^ *(?:from|import) [\w., ]*\btest_\w+", re.MULTILINE)


def test_nothing_imports_a_test_module():
    sources = [path for root in ("tests", "scripts", "bench/harness") for path in (REPO / root).rglob("*.py")]
    found = {str(path): lines for path in sources if (lines := IMPORT_OF_A_TEST.findall(path.read_text()))}
    assert not found, "move the shared code to tests/e2e/support"


def test_each_form_of_import_is_recognised():
    for line in ("import test_a", "import os, test_a as a", "    from test_a import b", "from s3.test_a import b", "from s3 import test_a"):
        assert IMPORT_OF_A_TEST.search(line), line


def test_the_file_name_alone_selects_the_suite():
    for folder in ("", "hosts/", "s3/"):
        assert suites.matching(f"tests/e2e/{folder}test_zones.py::test_repair[a/test_devices]").name == "faults-zones"
