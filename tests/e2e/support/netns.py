"""Anonymous network namespaces.

Only file descriptors and processes keep them alive, so they need no names and vanish with the test. The machine's own network is unchanged.
"""
import contextlib
import ctypes
import os
import shutil
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

from cluster import run

CLONE_NEWNET = 0x40000000
IP = shutil.which("ip", path=os.environ.get("PATH", "") + ":/usr/sbin:/sbin") or "ip"
LIBC = ctypes.CDLL(None, use_errno=True)


def in_new_thread(syscall, arguments, then):
    """Changes the namespace of a temporary thread, and returns the result of `then` on it."""
    def work():
        if syscall(*arguments) != 0:
            raise OSError(ctypes.get_errno(), f"{syscall.__name__}: {os.strerror(ctypes.get_errno())}")
        return then()

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(work).result()


class Namespace:
    def __init__(self):
        self.fd = in_new_thread(LIBC.unshare, [CLONE_NEWNET], lambda: os.open("/proc/thread-self/ns/net", os.O_RDONLY))
        self.path = f"/proc/{os.getpid()}/fd/{self.fd}"
        # Unlike `ip netns exec`, this keeps the mount namespace, so the test sees the FUSE mounts.
        self.prefix = ["nsenter", f"--net={self.path}"]
        self.relays = []

    def ip(self, *commands):
        run(*self.prefix, IP, "-batch", "-", input="\n".join(commands) + "\n")

    def listen(self, ip):
        """A TCP listener on a free port inside the namespace."""
        return in_new_thread(LIBC.setns, [self.fd, CLONE_NEWNET], lambda: socket.create_server((ip, 0)))

    def connect(self, ip, port, timeout=60):
        """A TCP connection from inside the namespace."""
        return in_new_thread(LIBC.setns, [self.fd, CLONE_NEWNET], lambda: socket.create_connection((ip, port), timeout))

    def forward(self, ip, port):
        """Returns a loopback address of the machine that leads to an address inside the namespace."""
        listener = socket.create_server(("127.0.0.1", 0))
        thread = threading.Thread(target=self._accept, args=(listener, ip, port), daemon=True)
        thread.start()
        self.relays.append((listener, thread))
        return f"127.0.0.1:{listener.getsockname()[1]}"

    def _accept(self, listener, ip, port):
        with contextlib.suppress(OSError):  # `close` shuts the listener down
            while True:
                near = listener.accept()[0]
                try:
                    far = self.connect(ip, port)
                except OSError:
                    near.close()
                else:
                    threading.Thread(target=relay, args=(near, far), daemon=True).start()

    def close(self):
        for listener, thread in self.relays:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()
            listener.close()
        os.close(self.fd)
        self.fd = -1


def relay(near, far):
    def copy(source, sink):
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 18):
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_WR)

    with near, far:
        far.settimeout(None)
        back = threading.Thread(target=copy, args=(far, near), daemon=True)
        back.start()
        copy(near, far)
        back.join()
