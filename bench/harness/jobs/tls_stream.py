"""One TLS 1.3 stream through OpenSSL, from memory to memory: the baseline of the hosts job. The receiver prints JSON."""

import argparse
import contextlib
import json
import socket
import ssl
import time

PORT = 7500
MIB = 1 << 20


def send(ip: str, pem: str) -> None:
    """Sends zeros to one receiver after another."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_cert_chain(pem)
    block = bytes(MIB)
    with socket.create_server((ip, PORT)) as listener:
        print("ready", flush=True)
        while True:
            with context.wrap_socket(listener.accept()[0], server_side=True) as stream, contextlib.suppress(OSError):
                while True:
                    stream.sendall(block)


def receive(ip: str, pem: str, mib: int) -> None:
    with ssl.create_default_context(cafile=pem).wrap_socket(socket.create_connection((ip, PORT)), server_hostname=ip) as stream:
        buffer, received, start = bytearray(MIB), 0, time.monotonic()
        while received < mib * MIB:
            if not (count := stream.recv_into(buffer)):
                raise SystemExit("the sender closed the stream")
            received += count
        print(json.dumps({"mib_s": round(received / MIB / (time.monotonic() - start)), "cipher": stream.cipher()}))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ip", help="the sender's address")
    parser.add_argument("pem", help="a file with the sender's key and self-signed certificate")
    parser.add_argument("--receive", metavar="MIB", type=int, help="receive this much, instead of sending")
    args = parser.parse_args()
    if args.receive:
        receive(args.ip, args.pem, args.receive)
    else:
        send(args.ip, args.pem)


if __name__ == "__main__":
    main()
