"""What the servers of a mount do for each operation: kernel events, the traffic of their disk, and their own metrics."""

import os
from collections.abc import Callable, Collection
from pathlib import Path
from typing import NamedTuple

from .common import counters, cpu_seconds
from .disks import traffic
from .events import Events, Unavailable, tracepoint_ids
from .setups import Servers
from .workloads import Done

# From linux/fuse.h.
OPCODES = {
    **{"lookup": 1, "getattr": 3, "setattr": 4, "open": 14, "read": 15, "write": 16, "release": 18},
    **{"fsync": 20, "getxattr": 22, "flush": 25, "create": 35, "statx": 52},
}
CALLS = "read write writev pread64 pwritev pwritev2 fdatasync io_uring_enter epoll_wait futex recvfrom sendto".split()
# The forms of system calls that only look for work. Their number depends on timing.
POLLS = {"poll": "timeout_msecs == 0", "epoll_wait": "timeout == 0", "io_uring_enter": "to_submit == 0 && min_complete == 0"}
# Rust's allocator calls only these functions of mimalloc.
ALLOCATORS = "mi_(?:(?:m|z|re)alloc(?:_aligned)?|w[mz]alloc_small)"
METRICS = {"rpcs": "rpc_calls", "log_records": "meta_log_wal_records"}


class Tracepoint(NamedTuple):
    """Adds to the count `name`."""

    name: str
    event: str
    condition: str = ""
    # Otherwise the condition selects the mount or the disk, and the event counts in every process.
    is_per_thread: bool = True


def kernel_device(path: Path) -> int:
    """The number of a filesystem's device as tracepoints record it."""
    device = path.stat().st_dev
    return os.major(device) << 20 | os.minor(device)


def tracepoints(mount: Path, disk: Path) -> list[Tracepoint]:
    on_mount, on_disk = f"connection == {kernel_device(mount)}", f"dev == {kernel_device(disk)}"
    return [
        Tracepoint("fuse", "fuse/fuse_request_send", on_mount, False),
        *(Tracepoint(f"fuse.{name}", "fuse/fuse_request_send", f"{on_mount} && opcode == {n}", False) for name, n in OPCODES.items()),
        Tracepoint("writes", "block/block_rq_issue", f'{on_disk} && bytes > 0 && rwbs ~ "*W*"', False),
        Tracepoint("unwritten", "ext4/ext4_ext_handle_unwritten_extents", on_disk, False),
        Tracepoint("calls", "raw_syscalls/sys_enter"),
        *(Tracepoint(f"calls.{call}", f"syscalls/sys_enter_{call}", f"!({POLLS[call]})" if call in POLLS else "") for call in CALLS),
        *(Tracepoint("polls", f"syscalls/sys_enter_{call}", condition) for call, condition in POLLS.items()),
        Tracepoint("handoffs", "io_uring/io_uring_queue_async_work"),
        # The two low bits mean an interruptible or an uninterruptible sleep. A preempted thread has neither.
        Tracepoint("sleeps", "sched/sched_switch", "prev_state & 3"),
    ]


class Probe(Events):
    """Counts for servers that have `disk` to themselves."""

    def __init__(self, servers: Servers, disk: Path) -> None:
        super().__init__()
        self.servers, self.disk = servers, disk

    def trace(self, names: Collection[str] | None = None) -> None:
        """Adds these kernel events, or all that the kernel has."""
        wanted = [point for point in tracepoints(self.servers.mount, self.disk) if names is None or point.name in names]
        ids, threads = tracepoint_ids(point.event for point in wanted), self.servers.threads()
        for point in wanted:
            if point.event in ids:
                self.add_tracepoint(point.name, ids[point.event], threads if point.is_per_thread else [], point.condition)
            elif names is not None:
                raise Unavailable(f"the kernel has no tracepoint {point.event}")

    def trace_allocations(self) -> None:
        """Each allocation then traps into the kernel, which disturbs the counts that depend on timing."""
        self.add_functions("allocations", self.servers.client.binary, ALLOCATORS, self.servers.threads())

    def count(self, workload: Callable[[], Done]) -> dict[str, float]:
        """The counts per operation while the workload runs."""
        return self._count(workload)[0]

    def count_until_settled(self, workload: Callable[[], Done]) -> dict[str, float]:
        """Also waits for the background work that the workload causes, and adds its device traffic as `later_kib`."""
        counts, operations, at_end = self._count(workload)
        self.servers.settle()
        settled = traffic(self.disk)
        return counts | {"later_kib": sum(settled[name] - at_end[name] for name in ["read_kib", "write_kib"]) / operations}

    def _count(self, workload: Callable[[], Done]) -> tuple[dict[str, float], float, dict[str, float]]:
        # Reading the metrics is work for the servers, so it stays outside the other counts.
        before = self._metrics() | self._kernel()
        operations = workload().operations
        after = self._kernel() | self._metrics()
        counts = {name: (after[name] - before[name]) / operations for name in after}
        if "calls" in counts:
            counts["calls"] -= counts.get("polls", 0)
        return counts, operations, after

    def _kernel(self) -> dict[str, float]:
        return self.read() | traffic(self.disk) | {"cpu_us": 1e6 * sum(map(cpu_seconds, self.servers.processes))}

    def _metrics(self) -> dict[str, float]:
        values = counters(self.servers.processes, METRICS.values())
        return {name: values[metric] for name, metric in METRICS.items()}
