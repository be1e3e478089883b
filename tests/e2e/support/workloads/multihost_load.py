"""A light background load on mounts and S3 gateways. Every acknowledged write is read back."""
import itertools
import json
import os
import sys
import threading
import time
from pathlib import Path

from botocore.exceptions import BotoCoreError, ClientError

from cluster import wait_for
from support.workloads import multihost_writer
from support.workloads.multihost_writer import content

PATIENCE = 120


class Writer:
    def __init__(self, host):
        self.host = host
        self.prefix = f"load-{next(host.lab.serial)}-{host.name}"

    def acknowledged(self):
        return [record for record in self.records() if not record["error"]]

    def errors(self):
        return [f"{self.prefix}/{record['number']}: {record['error']}" for record in self.records() if record["error"]]


class MountWriter(Writer):
    """Runs as a process, so that the test has no file open on a stalled mount."""

    def __init__(self, mount, pause):
        super().__init__(mount)
        os.mkdir(mount.path(self.prefix))
        self.log = Path(mount.dir, self.prefix + ".jsonl")
        self.process = mount.lab.spawn([sys.executable, "-S", multihost_writer.__file__, mount.path(self.prefix), pause], self.log)

    def records(self):
        text = self.log.read_text()
        assert "Traceback" not in text, text
        return [json.loads(line) for line in text.split("\n")[:-1]]

    def stop(self):
        self.process.terminate()

    def join(self):
        assert self.process.wait(PATIENCE) == 0, self.log.read_text()


class GatewayWriter(Writer):
    def __init__(self, node, bucket, pause):
        super().__init__(node)
        self.results, self.stopped = [], threading.Event()
        self.thread = threading.Thread(target=self._write, args=(node.s3(), bucket, pause), daemon=True)
        self.thread.start()

    def _write(self, s3, bucket, pause):
        for number in itertools.count():
            error = None
            try:
                s3.put_object(Bucket=bucket, Key=f"{self.prefix}/{number}", Body=content(self.prefix, number))
            except (BotoCoreError, ClientError) as failure:
                error = str(failure)
            self.results.append({"number": number, "time": time.monotonic(), "error": error})
            if self.stopped.wait(pause):
                return

    def records(self):
        return list(self.results)

    def stop(self):
        self.stopped.set()

    def join(self):
        # A request to an unavailable gateway can take minutes to fail.
        if is_available(self.host):
            self.thread.join(PATIENCE)
            assert not self.thread.is_alive(), f"a PUT to {self.host} hangs"


def is_available(host):
    return host.running and not host.paused and not host.isolated


class Load:
    """Entering waits for each writer's first acknowledged write. Leaving stops the writers and verifies their data.

    An error on a mount fails the test, unless `tolerate_errors` is set. PUTs may fail, because tests kill gateways.
    """

    def __init__(self, lab, mounts, gateways, bucket=None, pause=0.3, tolerate_errors=False):
        self.lab, self.mounts, self.gateways = lab, list(mounts), list(gateways)
        self.bucket = bucket or (self.mounts[0].bucket if self.mounts else "shared")
        self.pause, self.tolerate_errors = pause, tolerate_errors
        self.writers = []

    def __enter__(self):
        try:
            self.writers.extend(MountWriter(mount, self.pause) for mount in self.mounts)
            self.writers.extend(GatewayWriter(node, self.bucket, self.pause) for node in self.gateways)
            self.progress(1)
        except BaseException:
            self.__exit__(*sys.exc_info())
            raise
        return self

    def __exit__(self, kind, error, traceback):
        for writer in self.writers:
            writer.stop()
        if kind:
            print("last write errors:", [error for writer in self.writers for error in writer.errors()[-3:]])
            return
        for writer in self.writers:
            writer.join()
        self._check_errors()
        self.verify()

    def _check_errors(self):
        errors = [error for writer in self.writers if isinstance(writer, MountWriter) for error in writer.errors()]
        assert self.tolerate_errors or not errors, f"programs on the mounts got errors: {errors[:10]}"

    def progress(self, count=3, hosts=None):
        """Waits for `count` more acknowledged writes on each of `hosts`. The default omits dead, paused and isolated hosts."""
        chosen = [writer for writer in self.writers if (writer.host in hosts if hosts else is_available(writer.host))]
        assert chosen, "no writer can make progress"
        for writer, goal in [(writer, len(writer.acknowledged()) + count) for writer in chosen]:
            def reached(writer=writer, goal=goal):
                self._check_errors()
                return len(writer.acknowledged()) >= goal

            wait_for(f"{count} more writes on {writer.host}", reached, PATIENCE)

    def verify(self, mounts=None, gateways=None):
        """Reads every acknowledged write through each given host, and returns the number of writes.

        By default, each write is read through one available host. Its writer, which may have cached it, is the last choice.
        """
        given = [*(mounts or []), *(gateways or [])]
        available = list(filter(is_available, [*self.mounts, *self.gateways, *self.lab.mounts]))
        verified = 0
        for writer in self.writers:
            hosts = given or sorted(available, key=lambda host, writer=writer: host is writer.host)[:1]
            assert hosts, "no host is available to read the data back"
            numbers = [record["number"] for record in writer.acknowledged()]
            for host in hosts:
                read = self._reader(host)
                for number in numbers:
                    key = f"{writer.prefix}/{number}"
                    assert read(key) == content(writer.prefix, number), f"{key} has wrong content on {host}"
            verified += len(numbers)
        return verified

    def _reader(self, host):
        if host in self.lab.mounts:
            return lambda key: Path(host.path(key)).read_bytes()
        s3 = host.s3()
        return lambda key: s3.get_object(Bucket=self.bucket, Key=key)["Body"].read()
