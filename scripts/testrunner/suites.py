"""Assigns tests to suites. A long test belongs to the first suite that matches its name, and the last suite matches every name."""
import re
from dataclasses import dataclass
from fnmatch import fnmatchcase

# Repetitions in the default suite. A file that names one of these variables runs again in its long suite, with its own larger default.
SHORT_RUNS = {"HOLDFAST_SIM_SEEDS": "40", "HOLDFAST_KILL_ROUNDS": "3", "HOLDFAST_CUTS": "4", "HOLDFAST_FUZZ_INPUTS": "1000"}


@dataclass(frozen=True)
class Suite:
    name: str
    patterns: tuple[str, ...] = ()
    # Concurrent pytest tests. Tests that keep a core busy, or that must renew short leases, get fewer neighbours.
    workers: int = 3
    # Sets of scripts/deps.sh, besides `test`.
    tools: tuple[str, ...] = ()
    # Its Rust tests are compiled again, with the `scale` profile.
    is_optimised: bool = False


def e2e(names: str) -> tuple[str, ...]:
    """Patterns for the end-to-end tests whose names continue with one of these words after `test_`."""
    return tuple(f"tests/e2e/test_{name}*" for name in names.split())


# Its tests mostly wait for disks and timers, so it has more workers than a small machine has cores.
DEFAULT = Suite("default", workers=5)
ROLLING = Suite("compatibility-rolling", e2e("rolling_upgrade.py::*nodes_"), workers=2)
# It also takes every other long test that runs a released binary.
BINARIES = Suite("compatibility-binaries", e2e("rolling_upgrade synced_writes kernel_search.py::*previous_release"))
LONG = [
    Suite("simulation", ("bench/sim/*",)),
    Suite("scale-clone", ("meta/server/*::a_clone_of_a_million_files_*",), is_optimised=True),
    Suite("scale-rest", ("objstore/*", "meta/*", "fs/*", "bench/*", "doctests")),
    Suite("compatibility-fixtures", e2e("compatibility upgrade")),
    Suite("compatibility-migration", e2e("migration")),
    ROLLING,
    BINARIES,
    Suite("faults-disks", e2e("devices faulty_devices lost_osds metadata_copies power_cut crash.py host_environments")),
    Suite("faults-repair", e2e("repair reencoding scan disk_reports")),
    Suite("faults-lost-disks", e2e("lost_disks dead_disks disk_records offline_disks")),
    Suite("faults-nodes", e2e("nodes multihost_data cluster_voters ok_to_stop operating remote_administration")),
    Suite("faults-zones", e2e("zones"), workers=2),
    Suite("faults-failover", e2e("failover outages pauses clocks locks delegated_locks delegations mounting"), workers=2),
    Suite("faults-recovery", e2e("restore backup_holds stale_metadata snapshot_restores manual")),
    Suite("faults-restarts-local", e2e("restarts.py::*local"), workers=2),
    Suite("faults-restarts-remote", e2e("restarts"), workers=2),
    Suite("faults-events", e2e("events")),
    Suite("faults-losses", e2e("losses"), workers=2),
    Suite("faults-programs-crashed", e2e("loss_programs.py::*-crash-"), workers=2),
    Suite("faults-programs-evicted", e2e("loss_programs"), workers=2),
    Suite("faults-shared-databases", e2e("shared_databases"), workers=2),
    Suite("faults-successors", e2e("successors"), workers=2, tools=("databases",)),
    Suite("space", e2e("space lost_space stalled_mounts background_copies footprint memory quotas owner_quotas"), workers=2),
    Suite("mounts", e2e("cache several_mounts shares model main_job latency kernel_counts posix_differences"), workers=2),
    Suite("threads", e2e("many_cores"), workers=2),
    Suite("stripes", e2e("large_stripes codes compaction"), workers=2),
    Suite("compression", e2e("compression.py"), workers=2),
    Suite("versions", e2e("tree_versions undelete history_limits"), workers=2),
    Suite("replicas", e2e("replicas"), workers=2),
    Suite("security", e2e("disk_encryption sign_in rotation"), workers=2),
    Suite("etcd", e2e("etcd")),
    Suite("store-recovery", e2e("store_recovery"), tools=("minio",)),
    Suite("store-operations", e2e("store"), tools=("minio",)),
    Suite("clients-minio", e2e("s3_minio"), workers=2, tools=("clients", "minio")),
    Suite("clients-s3", e2e("s3"), tools=("clients", "minio")),
    Suite("install-tarball", e2e("package.py::test_the_tarball package.py::test_a_release_has"), workers=1, tools=("dist",)),
    Suite("install-cargo", e2e("package.py::test_cargo_install"), workers=1),
    Suite("clients-tools", e2e("exports prometheus status_page package image config snapshot"), workers=2, tools=("clients",)),
    Suite("clients-console", e2e("console"), workers=2, tools=("clients",)),
    Suite("clients-manual", e2e("book"), workers=1, tools=("clients",)),
    Suite("clients-mpi", e2e("mpi"), workers=1, tools=("mpi",)),
    Suite("clients-qemu", e2e("disk_images"), workers=1, tools=("qemu-img",)),
    Suite("fleet", e2e("fleet_memory"), workers=1),
    Suite("benchmarks-clusters", e2e("bench_clusters"), workers=1, tools=("cluster-peers",)),
    Suite("benchmarks-rest", e2e("bench cluster_scripts protection_costs"), workers=2, tools=("minio",)),
    Suite("systemd-upgrade", e2e("systemd_upgrade"), workers=1, tools=("systemd",)),
    Suite("systemd-pages", e2e("systemd_pages"), workers=2, tools=("systemd", "minio")),
    Suite("systemd-hosts", e2e("systemd"), workers=2, tools=("systemd",)),
    Suite("kubernetes-driver", e2e("csi helm"), workers=2, tools=("kubernetes-tests",)),
    Suite("kubernetes-demo", e2e("kubernetes.py::test_the_demo"), workers=1, tools=("kubernetes-tests",)),
    Suite("kubernetes-cluster", e2e("kubernetes"), workers=1, tools=("kubernetes-tests",)),
    Suite("kernel-search", e2e("kernel_search"), workers=1),
    Suite("arm64", ("tests/kernel/test_arm64*",), workers=1, tools=("arm64",)),
    Suite("exports", ("tests/kernel/test_kernel_clients*",), workers=1, tools=("exports",)),
    Suite("nfs-failover", ("tests/kernel/test_nfs_failover*",), workers=1, tools=("exports",)),
    Suite("kernel-oldest-threads", ("tests/kernel/*[[-]no_io_uring*",), workers=1, tools=("kernel",)),
    Suite("kernel-oldest-ring", ("tests/kernel/*[[-]5.10*",), workers=1, tools=("kernel",)),
    Suite("kernel-remote", ("tests/kernel/*[[]remote*",), workers=1, tools=("kernel",)),
    Suite("kernel-local", ("tests/kernel/*",), workers=1, tools=("kernel",)),
    Suite("sanitizers-address", ("sanitizers::address",)),
    Suite("sanitizers-thread", ("sanitizers::thread",), tools=("sanitizers",)),
    Suite("other", ("*",), workers=2),
]
ALL = [DEFAULT, *LONG]
# These files have tests that wait for long, and come late in the alphabet. At the end of a run, they would leave the cores idle.
START_FIRST = e2e("snapshots space stale_metadata store unmount upgrade zones")


def named(word: str) -> list[Suite]:
    """A suite, a family of suites such as `faults`, or the words `long` and `full`."""
    return {"full": ALL, "long": LONG}.get(word) or [suite for suite in ALL if f"{suite.name}-".startswith(f"{word}-")]


def matches(name: str, patterns: tuple[str, ...]) -> bool:
    """Patterns leave out the folder of an end-to-end test, because a suite can span several subjects."""
    without_folder = re.sub(r"^tests/e2e/\w+/", "tests/e2e/", name)
    return any(fnmatchcase(without_folder, pattern) for pattern in patterns)


def matching(name: str) -> Suite:
    return next(suite for suite in LONG if matches(name, suite.patterns))


def of_target(name: str) -> list[Suite]:
    """The long suites that can have tests of a Rust target. A pattern with `::` takes single tests out of the target's own suite."""
    singles = [suite for suite in LONG for pattern in suite.patterns if "::" in pattern and fnmatchcase(name, pattern.partition("::")[0])]
    return [*singles, matching(name)]


def files_in_order(names: list[str]) -> list[str]:
    files = {name.partition("::")[0] for name in names}
    return sorted(files, key=lambda file: (not matches(file, START_FIRST), file.rpartition("/")[2]))


def repeats(source: str) -> bool:
    return any(variable in source for variable in SHORT_RUNS)


@dataclass(frozen=True)
class Test:
    name: str
    is_long: bool = False
    repeats: bool = False
    runs_release: bool = False
    # The tests of a group share a cluster, and may depend on their order.
    group: str = ""
    # Empty for a test that pytest runs.
    command: tuple[str, ...] = ()
    directory: str = "."

    def suites(self) -> list[Suite]:
        suite = matching(self.name)
        if self.runs_release and suite != ROLLING and not {"kubernetes-tests", "systemd"} & set(suite.tools):
            suite = BINARIES
        if self.is_long:
            return [suite]
        return [DEFAULT, suite] if self.repeats else [DEFAULT]
