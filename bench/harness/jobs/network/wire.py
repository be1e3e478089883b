"""wire.py SECONDS DEVICE DEVICE: creates two TAP devices, and carries Ethernet frames between them with that delay in each direction.

It needs no netem in the kernel. Unlike a TCP relay, it also serves systems whose servers announce their own addresses.
"""

import contextlib
import fcntl
import os
import select
import struct
import sys
import time
from collections import deque
from pathlib import Path

TUNSETIFF, TUNSETOFFLOAD = 0x400454CA, 0x400454D0
IFF_TAP, IFF_NO_PI, IFF_VNET_HDR = 0x2, 0x1000, 0x4000
TUN_F_CSUM, TUN_F_TSO4 = 0x1, 0x2
FRAME_BYTES_MAX = 1 << 17


def create(name: str) -> int:
    """With offloads, 64 KiB of a TCP stream cross as one frame."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI | IFF_VNET_HDR))
    fcntl.ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4)
    return device


def carry(one: int, other: int, delay: float) -> None:
    opposite = {one: other, other: one}
    in_flight: deque[tuple[float, int, bytes]] = deque()

    while True:
        # Unlike poll, select does not round up to milliseconds.
        timeout = max(in_flight[0][0] - time.monotonic(), 0) if in_flight else None
        for device in select.select([one, other], [], [], timeout)[0]:
            in_flight.append((time.monotonic() + delay, opposite[device], os.read(device, FRAME_BYTES_MAX)))

        while in_flight and in_flight[0][0] <= time.monotonic():
            _, device, frame = in_flight.popleft()
            with contextlib.suppress(OSError):  # The device is down.
                os.write(device, frame)


def main() -> None:
    delay, *names = sys.argv[1:]
    one, other = map(create, names)

    # Frames must not wait for a core, or for the default slack of 50 µs.
    with contextlib.suppress(PermissionError):
        os.nice(-20)
    Path("/proc/self/timerslack_ns").write_text("1")

    print("ready", flush=True)
    carry(one, other, float(delay))


if __name__ == "__main__":
    main()
