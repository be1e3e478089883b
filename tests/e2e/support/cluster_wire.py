"""An independent client of docs/dev/formats/network.md, for input that `holdfast` itself never sends."""
import base64
import dataclasses
import json
import socket
import ssl
import struct
import tempfile
from pathlib import Path

REQUEST, REPLY, REFUSED, PING = 1, 2, 5, 6
RAFT, LEASE, META, SHARD, CLUSTER = range(5)


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 * (crc & 1))
    return crc ^ 0xFFFFFFFF


@dataclasses.dataclass
class Token:
    kind: str
    cluster: bytes
    id: int
    secret: bytes
    ca: bytes

    @classmethod
    def read(cls, path):
        _, kind, text = Path(path).read_text().strip().split("-", 2)
        raw = base64.urlsafe_b64decode(text + "==")
        return cls(kind, *struct.unpack_from("<x16sQ32s", raw), raw[57:-4])

    def encode(self):
        prefix, fields = f"holdfast-{self.kind}-".encode(), struct.pack("<B16sQ32s", 1, self.cluster, self.id, self.secret) + self.ca
        return prefix + base64.urlsafe_b64encode(fields + struct.pack("<I", crc32c(prefix + fields))).rstrip(b"=")


def tcp(address):
    host, port = address.split(":")
    return socket.create_connection((host, int(port)), 60)


def pem(label, der):
    return f"-----BEGIN {label}-----\n{base64.encodebytes(bytes(der)).decode()}-----END {label}-----\n"


def hpack_string(text):
    """A literal of up to 16 KiB. A length from 127 on continues in groups of 7 bits."""
    high, low = divmod(len(text) - 127, 128)
    return bytes([len(text)] if len(text) < 127 else [127, 128 | low, high]) + text.encode()


class Connection:
    """A TLS connection that verifies the node against the token's CA. `identity` has a DER `certificate` and `key`."""

    def __init__(self, address, token, identity=None, alpn="holdfast/2", tls=ssl.TLSVersion.TLSv1_3):
        context = ssl.create_default_context(cadata=token.ca)
        context.maximum_version = tls
        context.set_alpn_protocols([alpn])
        if identity:
            with tempfile.NamedTemporaryFile("w") as file:
                file.write(pem("CERTIFICATE", identity["certificate"]) + pem("PRIVATE KEY", identity["key"]))
                file.flush()
                context.load_cert_chain(file.name)
        self.socket = context.wrap_socket(tcp(address), server_hostname=f"{token.cluster[::-1].hex()}.holdfast")
        self.input = self.socket.makefile("rb")
        self.stream = -1

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.input.close()
        self.socket.close()

    def greet(self, service, version=1):
        """Greets as a release that speaks every protocol version and supports every format level."""
        release = b"\x01\x7f\x7f\x04test"
        return self.exchange(struct.pack("<4sHHIIIQ", b"HFRP", version, service, REQUEST, len(release), 0, 0) + release)

    def call(self, head, claimed_body_bytes=0):
        return self.exchange(struct.pack("<IIIQ", REQUEST, len(head), claimed_body_bytes, 1) + head)

    def exchange(self, data):
        """Returns the kind and payload of the answer."""
        self.socket.sendall(data)
        for _ in range(60):
            kind, head, body, _ = struct.unpack("<IIIQ", self.input.read(20))
            if kind != PING:
                return kind, self.input.read(head + body)
        raise AssertionError("the node sent only pings for a minute")

    def grpc(self, path, message, **metadata):
        """Makes one call. Returns the reply, which is empty after an error."""
        data, headers, settings, end_stream, end_headers = 0, 1, 4, 1, 4

        def frame(kind, flags, stream, payload):
            return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload

        fields = {":method": "POST", ":scheme": "http", ":authority": "node", ":path": path, "content-type": "application/grpc"}
        literals = b"".join(b"\0" + hpack_string(name) + hpack_string(value) for name, value in (fields | metadata).items())
        self.stream += 2
        preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(settings, 0, 0, b"") if self.stream == 1 else b""
        self.socket.sendall(preface + frame(headers, end_headers, self.stream, literals)
                            + frame(data, end_stream, self.stream, struct.pack(">BI", 0, len(message)) + message))
        reply = b""
        while True:
            length, kind, flags, _ = struct.unpack(">3sBBI", self.input.read(9))
            payload = self.input.read(int.from_bytes(length))
            if kind == data:
                reply += payload
            elif kind == headers and flags & end_stream:
                return reply[5:]


def enroll(address, token, key, format_level=127):
    """The answer to a mount's enrolment, or None if it is refused. A PKCS #8 key from Holdfast ends with its 65-byte public key."""
    assert token.id < 128, "each integer here is a one-byte protobuf varint"
    request = bytes([0x08, token.id, 0x12, 32, *token.secret, 0x1A, 65, *key[-65:], 0x20, format_level])
    with Connection(address, token, alpn="h2") as connection:
        reply = connection.grpc("/holdfast.cluster.v1.Join/Enroll", request)
    return json.loads(reply[reply.index(b'{"'):]) if reply else None
