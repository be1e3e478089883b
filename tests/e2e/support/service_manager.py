"""Stands in for the notification socket of systemd."""
import contextlib
import socket


@contextlib.contextmanager
def manager(work):
    """Yields the environment of a service, and a function that returns the messages so far."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as listener:
        listener.bind(f"{work}/notify")
        seen = []

        def messages():
            with contextlib.suppress(BlockingIOError):
                while True:
                    seen.append(listener.recv(4096).decode())
            return seen

        yield {"NOTIFY_SOCKET": f"{work}/notify", "HOLDFAST_SERVICE_RECORD": f"{work}/record.json"}, messages
