"""A TCP relay on loopback that stands for a slow link, a NAT or a TLS front."""
import contextlib
import selectors
import socket
import socketserver
import threading
import time

from cluster import run

PIECE = 16 << 10


def certificate(work, name, signer=None):
    """The paths of a new certificate and its key: an authority, or one for 127.0.0.1 that `signer` has signed."""
    paths = work / f"{name}.pem", work / f"{name}.key"
    flags = ["-CA", signer[0], "-CAkey", signer[1], "-addext", "subjectAltName=IP:127.0.0.1",
             "-addext", "basicConstraints=CA:FALSE"] if signer else []
    run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", f"/CN={name}",
        "-out", paths[0], "-keyout", paths[1], *flags)
    return paths


class Link(socketserver.ThreadingTCPServer):
    """All connections share `bytes_per_second`. With the SSL context `tls`, the link ends TLS and notes each protocol in `protocols`."""

    daemon_threads, request_queue_size = True, 256

    def __init__(self, port, tls=None):
        super().__init__(("127.0.0.1", 0), None)
        # A large buffer would acknowledge bytes long before they pass.
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 * PIECE)
        self.port, self.tls, self.protocols = port, tls, set()
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_address[1]}"
        self.bytes_per_second, self.wire = None, threading.Lock()
        # The connections that are open, those whose bytes are dropped, and the first piece that each of those has dropped.
        self.open, self.dead, self.tried = set(), set(), {}
        threading.Thread(target=self.serve_forever, args=(0.1,), daemon=True).start()

    def fail_over(self):
        """Drops all further bytes of the existing connections, without closing them."""
        self.dead |= self.open

    def finish_request(self, near, _):
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port)) as far:
            if self.tls:
                near = self.tls.wrap_socket(near, server_side=True)
                self.protocols.add(near.selected_alpn_protocol())
            self.open.add(near)
            try:
                self.relay(near, far)
            finally:
                self.open.discard(near)
                near.close()

    def relay(self, near, far):
        with selectors.DefaultSelector() as selector:
            selector.register(near, selectors.EVENT_READ, far)
            selector.register(far, selectors.EVENT_READ, near)
            while True:
                for key, _ in selector.select():
                    if not (data := key.fileobj.recv(PIECE)):
                        return
                    if near in self.dead:
                        self.tried.setdefault(near, data)
                        continue
                    if rate := self.bytes_per_second:
                        with self.wire:
                            time.sleep(len(data) / rate)
                    key.data.sendall(data)

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()
