"""Consumers of events: a webhook's receiver, a listener and the feed. All of them stay on loopback."""
import contextlib
import http.client
import http.server
import itertools
import json
import socket
import threading
import urllib.parse

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from cluster import run, wait_for
from support.loopback import cli

EVERYTHING = ("s3:LifecycleExpiration:*", "s3:ObjectCreated:*", "s3:ObjectRemoved:*")
RESPONSE_BODY = "private response"
serial = itertools.count()
PUT, DELETE, MARKER = "ObjectCreated:Put", "ObjectRemoved:Delete", "ObjectRemoved:DeleteMarkerCreated"


class Receiver(http.server.ThreadingHTTPServer):
    """`answer(message)` gives the status, and may block. `attempts` has every request, and `messages` the acknowledged bodies.

    Each response has the further `headers`.
    """

    request_queue_size = 128

    def __init__(self, tls=None):
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}/hook"
        self.attempts, self.messages = [], []
        self.answer = lambda message: 200
        self.headers = {}
        self.released = threading.Event()
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_):
        self.released.set()
        self.shutdown()
        self.server_close()

    def hang(self):
        self.answer = lambda message: self.released.wait() and 200

    def records(self):
        return [record for message in list(self.messages) for record in message.get("Records", [])]

    def wait(self, count, seconds=60):
        """The distinct records in the order of their events, once there are at least `count`."""
        def distinct():
            return {(r["s3"]["object"]["sequencer"], "ObjectCreated" in r["eventName"]): r for r in self.records()}

        wait_for(f"{count} records", lambda: len(distinct()) >= count, seconds)
        return [record for _, record in sorted(distinct().items())]


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def handle(self):
        # A sender may be killed within a request.
        with contextlib.suppress(OSError, json.JSONDecodeError):
            super().handle()

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        message = json.loads(body)
        self.server.attempts.append((self.path, dict(self.headers), body))
        status = self.server.answer(message)
        if status == 200:
            self.server.messages.append(message)
        self.send_response(status)
        self.send_header("Location", self.server.url + "/redirected")
        for name, value in self.server.headers.items():
            self.send_header(name, value)
        self.send_header("Content-Length", len(RESPONSE_BODY))
        self.end_headers()
        self.wfile.write(RESPONSE_BODY.encode())

    def log_message(self, *_):
        pass


class Listener(contextlib.AbstractContextManager):
    """MinIO's ListenBucketNotification. A refusal leaves its body in `error`."""

    def __init__(self, server, bucket, key=None, events=EVERYTHING[1:], reads=True, **options):
        query = urllib.parse.urlencode(sorted([*(("events", name) for name in events), *options.items()]), quote_via=urllib.parse.quote)
        request = AWSRequest("GET", f"{server.endpoint}/{bucket}?{query}")
        S3SigV4Auth(Credentials(*(key or server.keys)), "s3", "us-east-1").add_auth(request)
        self.connection = http.client.HTTPConnection(server.endpoint.removeprefix("http://"), timeout=120)
        self.connection.request("GET", f"/{bucket}?{query}", headers=dict(request.headers))
        self.socket = self.connection.sock
        self.response = self.connection.getresponse()
        self.status = self.response.status
        self.error = "" if self.status == 200 else self.response.read().decode()
        self.records, self.pings = [], 0
        self.ended = threading.Event()
        if reads and not self.error:
            threading.Thread(target=self.read, daemon=True).start()

    def __exit__(self, *_):
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)
        self.socket.close()

    def read(self):
        with contextlib.suppress(OSError, http.client.HTTPException):
            for line in filter(bytes.strip, self.response):
                records = json.loads(line)["Records"]
                self.records += records or []
                self.pings += not records
        self.ended.set()

    def wait(self, count):
        wait_for(f"{count} records", lambda: len(self.records) >= count)
        return summary(self.records)


def summary(records):
    return [(record["eventName"].removeprefix("s3:"), record["s3"]["object"]["key"]) for record in records]


def key_of(message):
    return message["Records"][0]["s3"]["object"]["key"]


def new_bucket(s3):
    name = f"bucket{next(serial)}"
    s3.create_bucket(Bucket=name)
    return name


def rule(webhook, events=EVERYTHING, **affixes):
    filters = [{"Name": name, "Value": value} for name, value in affixes.items()]
    arn = webhook if ":" in webhook else f"arn:aws:sqs:us-east-1:000000000000:{webhook}"
    return {"QueueArn": arn, "Events": list(events)} | ({"Filter": {"Key": {"FilterRules": filters}}} if filters else {})


def put_rules(s3, bucket, rules):
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration={"QueueConfigurations": rules})


def get_rules(s3, bucket):
    return s3.get_bucket_notification_configuration(Bucket=bucket).get("QueueConfigurations", [])


def subscribe(node, bucket, receiver):
    """Sends all events of a bucket to a new webhook with the bucket's name."""
    cli(node, "webhook", "create", bucket, "--url", receiver.url, "--bucket", bucket)
    put_rules(node.s3(), bucket, [rule(bucket)])


def webhook(node, name):
    return next(entry for entry in json.loads(cli(node, "webhook", "list", "--json").stdout) if entry["name"] == name)


def warning(node, code, subject=""):
    return next((found["text"] for found in node.status()["conditions"] if found["code"] == code and subject in found["text"]), None)


def cursor(node, bucket):
    return cli(node, "events", bucket).stdout.strip()


def feed(node, bucket, after=None):
    lines = cli(node, "events", bucket, "--json", *(["--after", after] if after else ["--all"])).stdout.splitlines()
    return [json.loads(line) for line in lines[1:]]


def gap(node, bucket, after):
    """Why the feed cannot continue, or an empty text."""
    result = cli(node, "events", bucket, "--json", "--after", after, check=False)
    why = json.loads(result.stdout.splitlines()[-1]).get("gap", "")
    assert (result.returncode, "list the bucket again" in result.stderr) == ((1, True) if why else (0, False)), result
    return why


def replay(events, listing=()):
    """The kind and the size of each path, after the events."""
    paths = dict(listing)
    for event in events:
        if gone := {"removed": event["path"], "renamed": event["from"]}.get(event["change"]):
            paths.pop(gone, None)
            if event["kind"] == "directory":
                paths = {path: entry for path, entry in paths.items() if not path.startswith(f"{gone}/")}
        if event["change"] in ("created", "renamed"):
            paths[event["path"]] = event["kind"], event["size"] or 0
    return paths


def find(root):
    kinds = {"f": "file", "d": "directory", "l": "symlink", "p": "special"}
    listing = run("find", root, "-mindepth", 1, "-printf", r"%P\t%y\t%s\n", errors="replace").stdout
    rows = (line.split("\t") for line in listing.splitlines())
    return {path: (kinds[kind], int(size) if kind == "f" else 0) for path, kind, size in rows}
